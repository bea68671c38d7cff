import { useState } from "react";

import { call, useSession } from "@/api";
import { ManifestService } from "@/gen/berth/v1/manifest_pb";
import { download } from "@/lib/download";
import { Button, Dialog, FieldRow, FormDialog, Notice, SelectField, useFields } from "@/ui";

import type { Closable } from "../shared/Change";
import { named } from "../shared/fields";
import { ALL_KINDS, PROJECT_KINDS } from "./kinds";
import { Report } from "./Report";
import { sizeError } from "./text";

export function Export({ onClose }: Closable) {
  const session = useSession();
  const { values, bind } = useFields({ project: session.project, kind: "" });
  const [messages, setMessages] = useState("");
  const [saved, setSaved] = useState<{ name: string; isLarge: boolean }>();
  const { project } = values;
  const kinds = project ? PROJECT_KINDS : ALL_KINDS;
  const kind = kinds.includes(values.kind) ? values.kind : "";
  const dialog = { title: "Export manifests", onClose };
  if (saved) {
    return (
      <Dialog {...dialog} footer={<Button onClick={onClose}>Done</Button>}>
        <Notice tone="good">Downloaded {saved.name}.</Notice>
        {saved.isLarge && <Notice tone="warn">To apply it here, split it into parts of less than 2 MiB.</Notice>}
        {messages && <Report messages={messages} />}
      </Dialog>
    );
  }
  const save = async () => {
    setMessages("");
    const answer = await call(ManifestService.method.renderManifests, { project, kind });
    if (answer.failed || answer.output) setMessages(answer.messages);
    if (answer.failed) throw new Error("the export has failed, so nothing was downloaded");
    if (!answer.output) throw new Error("there are no such objects to export");
    const name = `${project || "cluster"}${kind && `-${kind}`}.yaml`;
    download(name, [answer.output]);
    setSaved({ name, isLarge: !!sizeError(answer.output) });
  };
  const cluster = session.seesAllProjects ? [{ value: "", label: "The whole cluster" }] : [];
  return (
    <FormDialog {...dialog} staysOpen submit="Download" onSubmit={save}>
      <p>An export is no backup: it lacks the data of disks and secrets, user data and logins.</p>
      <FieldRow>
        <SelectField label="Project" options={[...cluster, ...named(session.projects)]} {...bind("project")} />
        <SelectField
          label="Kind"
          options={[{ value: "", label: "All kinds" }, ...named(kinds)]}
          {...bind("kind")}
          value={kind}
        />
      </FieldRow>
      {messages && <Report messages={messages} />}
    </FormDialog>
  );
}
