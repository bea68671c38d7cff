import { PoolService } from "@/gen/berth/v1/pool_pb";
import { download } from "@/lib/download";

import { ChangeForm, type Closable } from "../shared/Change";

export function PoolKey({ name, onClose }: Closable & { name: string }) {
  return (
    <ChangeForm
      title={`Download the key of ${name}`}
      submit="Download"
      done={`Downloaded ${name}.key`}
      method={PoolService.method.exportPoolKey}
      request={() => ({ name })}
      after={({ key }) => download(`${name}.key`, [key.slice()])}
      onClose={onClose}
    >
      <p>
        If this cluster is lost, nobody can restore the pool's backups without the key. Keep it secret, outside the
        cluster and the pool. The access log records the download.
      </p>
    </ChangeForm>
  );
}
