import { writeTo } from "@/api";
import { PoolService, type StoragePool } from "@/gen/berth/v1/pool_pb";
import { sizeInput } from "@/lib/format";
import { TextField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange } from "../shared/Change";
import { SizeField } from "../shared/fields";
import * as read from "../shared/read";
import { intervalText, parseInterval } from "./scheduleForm";

type Props = Closable & { pool: StoragePool };

export function EditCopy({ pool: { meta, spec }, onClose }: Props) {
  const { source = "", keepDeletedMs = 0n, bandwidthBytes = 0n } = spec?.copy ?? {};
  const { values, bind } = useFields({
    keeps: intervalText(keepDeletedMs),
    bandwidth: bandwidthBytes ? sizeInput(bandwidthBytes) : "",
  });
  const keeps = parseInterval(values.keeps);
  const request = () => {
    if (!keeps) throw new read.Incomplete();
    const copy = { source, keepDeletedMs: keeps, bandwidthBytes: read.optional(read.size, values.bandwidth) ?? 0n };
    return { write: writeTo(meta), name: meta?.name ?? "", copy };
  };
  return (
    <ChangeForm
      title={`Change how ${meta?.name} follows ${source}`}
      submit="Save"
      done={`Changed the pool ${meta?.name}`}
      method={PoolService.method.updatePool}
      request={request}
      onClose={onClose}
    >
      <TextField
        label="Keep deleted backups for"
        required
        error={!keeps && "Use a time such as 12h or 7d."}
        {...bind("keeps")}
      />
      <SizeField label="Bandwidth per second" placeholder="No limit" {...bind("bandwidth")} />
    </ChangeForm>
  );
}

export function StopCopying({ pool: { meta, spec }, onClose }: Props) {
  return (
    <ConfirmChange
      title={`Stop copying into ${meta?.name}?`}
      action="Stop copying"
      done={`${meta?.name} is an ordinary pool now`}
      method={PoolService.method.updatePool}
      request={() => ({ write: writeTo(meta), name: meta?.name ?? "", copy: {} })}
      loses={[`No data. It gets no further backups of ${spec?.copy?.source}, and those that it has can be restored.`]}
      onClose={onClose}
    />
  );
}
