import { type Vm, VmService } from "@/gen/berth/v1/vm_pb";
import { Card, TextArea, useFields } from "@/ui";

import { ChangeForm } from "../shared/Change";
import * as read from "../shared/read";
import type { VmDialogProps } from "./actions";
import { EditButton } from "./EditButton";
import { targetOf } from "./vm";

export const NOTES = "berth.dev/notes";

export function Notes({ vm }: { vm: Vm }) {
  const notes = vm.meta?.annotations[NOTES];
  return (
    <Card title="Notes" actions={<EditButton vm={vm} what="notes" form={NotesDialog} />}>
      {notes ? <p className="vm-notes">{notes}</p> : <p className="muted">None yet.</p>}
    </Card>
  );
}

function NotesDialog({ vm, onClose }: VmDialogProps) {
  const before = vm.meta?.annotations[NOTES] ?? "";
  const { values, bind } = useFields({ notes: before });
  return (
    <ChangeForm
      title={`Notes on ${vm.meta?.name}`}
      submit="Save"
      method={VmService.method.setNotes}
      request={() => ({ ...targetOf(vm), notes: read.need(read.changed(before, values.notes)) })}
      onClose={onClose}
    >
      <TextArea
        label="Notes"
        mono={false}
        rows={8}
        hint="Plain text, at most 4 KiB. Whoever sees the VM can read it."
        {...bind("notes")}
      />
    </ChangeForm>
  );
}
