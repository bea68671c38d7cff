import { BellOff } from "lucide-react";

import { call, useAction, useCan } from "@/api";
import { type Problem, ProblemService, type Silence } from "@/gen/berth/v1/problem_pb";
import { duration, words } from "@/lib/format";
import { Empty, FieldRow, SelectField, Table, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable } from "../shared/Change";
import { textColumn, timeColumn } from "../shared/Listing";
import { useProblems } from "../shared/problems";

const SPANS = [1, 4, 24, 7 * 24, 30 * 24, 365 * 24].map((hours) => ({
  value: hours,
  label: duration(hours * 3_600_000),
}));

export function SilenceForm({ problem, onClose }: Closable & { problem?: Problem }) {
  const kinds = ["", ...(useProblems().data?.kinds ?? [])].map((value) => ({ value, label: words(value) || "All" }));
  const { values, bind } = useFields({
    kind: problem?.kind ?? "",
    object: problem?.object ?? "",
    hours: 4,
    comment: "",
  });
  return (
    <ChangeForm
      title="Silence problems"
      submit="Silence"
      done="Saved the silence"
      method={ProblemService.method.putSilence}
      request={() => ({
        kind: values.kind,
        object: values.object.trim(),
        lastingSeconds: BigInt(values.hours * 3600),
        comment: values.comment.trim(),
      })}
      onClose={onClose}
    >
      <p>They stay in the list, but no message is sent when they begin.</p>
      <FieldRow>
        <SelectField label="Kind" options={kinds} {...bind("kind")} />
        <SelectField label="For" options={SPANS} {...bind("hours")} />
      </FieldRow>
      <TextField mono label="Object" hint="NAME, or PROJECT/NAME. Empty means all." {...bind("object")} />
      <TextField label="Comment" {...bind("comment")} />
    </ChangeForm>
  );
}

export function Silences({ silences }: { silences: readonly Silence[] }) {
  const [can, run] = [useCan(), useAction()];
  return (
    <Table<Silence>
      fill
      wrap
      label="Silences"
      rows={silences}
      rowKey={({ kind, object }) => `${kind} ${object}`}
      columns={[
        textColumn("Kind", ({ kind }) => words(kind) || "All"),
        textColumn("Object", ({ object }) => object || "All"),
        textColumn("Comment", ({ comment }) => comment, { grow: 2 }),
        textColumn("By", ({ author }) => author),
        timeColumn("Ends", ({ untilMs }) => untilMs),
      ]}
      rowActions={({ kind, object }) => [
        can("host.update", "") && {
          label: "End now",
          onSelect: () =>
            run("The silence has ended", () => call(ProblemService.method.deleteSilence, { kind, object })),
        },
      ]}
      empty={
        <Empty icon={BellOff} title="No silences">
          A silence stops the messages about some problems for a time, such as during maintenance.
        </Empty>
      }
    />
  );
}
