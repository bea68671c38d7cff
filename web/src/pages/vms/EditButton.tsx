import { Pencil } from "lucide-react";
import type { ComponentType } from "react";

import { useCan } from "@/api";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { Button } from "@/ui";

import { useOpener } from "../shared/Change";
import type { VmDialogProps } from "./actions";

export function EditButton({ vm, what, form }: { vm: Vm; what: string; form: ComponentType<VmDialogProps> }) {
  const [can, opener] = [useCan(), useOpener()];
  return (
    can("vm.update", vm.meta?.project) && (
      <Button small icon={Pencil} aria-label={`Edit ${what}`} onClick={opener(form, { vm })}>
        Edit
      </Button>
    )
  );
}
