import { Download } from "lucide-react";
import { useState } from "react";

import { ApiError, call, useProjects, useSubmit } from "@/api";
import { type ManifestsAnswer, ManifestService } from "@/gen/berth/v1/manifest_pb";
import {
  Button,
  Card,
  CheckField,
  ErrorNotice,
  FieldRow,
  FileField,
  FormDialog,
  Notice,
  Page,
  Row,
  SelectField,
  TextArea,
  toast,
  useFields,
} from "@/ui";

import { type Closable, useOpener } from "../shared/Change";
import { named, useFirstProject } from "../shared/fields";
import { Export } from "./Export";
import { Report } from "./Report";
import { readText, sizeError } from "./text";

/** A dry run with its request, which is the only one that can then be applied. */
interface Checked {
  request: { text: string; project: string; restart: boolean };
  answer: ManifestsAnswer;
}

function Differences({
  request,
  answer,
  after,
  onClose,
}: Closable & Checked & { after: (answer: ManifestsAnswer) => void }) {
  // An attempt may have changed objects, so the next one needs new differences.
  const [isOutdated, setOutdated] = useState(false);
  const apply = async () => {
    const result = await call(ManifestService.method.applyManifests, request).finally(() => setOutdated(true));
    // The user may have left the page by now.
    if (result.failed) toast.error("Not all manifests were applied.");
    else toast.success("Applied the manifests");
    after(result);
  };
  return (
    <FormDialog
      wide
      title="Apply these differences?"
      submit={answer.failed ? "Apply anyway" : "Apply"}
      danger={answer.failed}
      invalid={isOutdated}
      onSubmit={apply}
      onClose={onClose}
    >
      <Report messages={answer.messages} output={answer.output} />
      {request.restart && <Notice tone="warn">Running VMs are restarted if their change needs it.</Notice>}
      <p className="muted">
        {isOutdated
          ? "Close this, and show the differences again to see what is left."
          : "An object that fails does not stop the others. This can take ten minutes, and goes on if you leave."}
      </p>
    </FormDialog>
  );
}

const reveal = (element: HTMLElement | null) => void element?.scrollIntoView({ block: "nearest" });

export default function ManifestsPage() {
  const [opener, projects] = [useOpener(), useProjects()];
  const { values, bind, set } = useFields({ text: "", project: useFirstProject("vm.read"), restart: false });
  const [fileError, setFileError] = useState("");
  const [checked, setChecked] = useState<Checked>();
  const [result, setResult] = useState<{ title: string; answer: ManifestsAnswer }>();
  const { run, busy, error, formRef } = useSubmit(async () => {
    setResult(undefined);
    const answer = await call(ManifestService.method.applyManifests, { ...values, dryRun: true });
    if (answer.output) setChecked({ request: values, answer });
    else setResult({ title: answer.failed ? "This cannot be applied" : "No differences", answer });
  });
  const enter = (text: string, failure = "") => {
    set("text", text);
    setFileError(failure);
    // Errors stay while they are being corrected.
    setResult((shown) => (shown?.answer.failed ? shown : undefined));
  };
  const load = (file: File) => readText(file).then(enter, (cause) => enter("", ApiError.from(cause).message));
  const textError = sizeError(values.text);
  return (
    <Page
      title="Manifests"
      subtitle="Objects as YAML or JSON, to keep under version control."
      actions={
        <Button icon={Download} onClick={opener(Export, {})}>
          Export
        </Button>
      }
    >
      <Card
        title="Apply"
        description="Creates the objects that are missing, and updates those that differ. It deletes none."
      >
        <form
          ref={formRef}
          className="form"
          onSubmit={(event) => {
            event.preventDefault();
            run();
          }}
        >
          <FieldRow>
            <FileField
              rereads
              label="File"
              hint="It replaces the text below."
              error={fileError}
              disabled={busy}
              onChange={(file) => void load(file)}
            />
            <SelectField
              label="Default project"
              hint="For manifests that name none."
              options={named(projects)}
              disabled={busy}
              {...bind("project")}
            />
          </FieldRow>
          <TextArea
            label="Text"
            rows={14}
            placeholder={"apiVersion: berth/v1\nkind: Volume\nmetadata: { name: data }\nspec: { size: 10GiB }"}
            error={textError}
            disabled={busy}
            value={values.text}
            onChange={enter}
          />
          <CheckField label="Restart VMs if a change needs it" disabled={busy} {...bind("restart")} />
          <ErrorNotice error={error} />
          <Row>
            <Button type="submit" variant="primary" busy={busy} disabled={!values.text.trim() || !!textError}>
              Show differences
            </Button>
          </Row>
        </form>
      </Card>
      {result && (
        <div ref={reveal} aria-live="polite">
          <Card title={result.title}>
            <Report messages={result.answer.messages} output={result.answer.output} />
          </Card>
        </div>
      )}
      {checked && (
        <Differences
          {...checked}
          after={(answer) => setResult({ title: answer.failed ? "Not all was applied" : "Applied", answer })}
          onClose={() => setChecked(undefined)}
        />
      )}
    </Page>
  );
}
