import { useRead } from "@/api";
import { PlacementService } from "@/gen/berth/v1/placement_pb";
import { plural, roundSizes, sentence } from "@/lib/format";
import { Dialog, Loaded, Notice, Properties } from "@/ui";

import type { Closable } from "../shared/Change";
import { useFirstProject } from "../shared/fields";
import { someOf } from "../shared/Listing";

export function Capacity({ instanceType, onClose }: Closable & { instanceType: string }) {
  const request = { project: useFirstProject("vm.create"), spec: { instanceType } };
  const query = useRead(PlacementService.method.getCapacity, request, { watch: false, forget: true });
  return (
    <Dialog title={`Room for ${instanceType}`} onClose={onClose}>
      <Loaded query={query}>
        {({ count, atLeast, hosts, refusals }) => (
          <>
            <Notice tone={count ? "good" : "warn"} title={`${atLeast ? "At least " : ""}${plural(count, "more VM")}`}>
              {someOf(
                hosts.map((room) => `${room.count} on ${room.host}`),
                12,
              )}
            </Notice>
            {refusals.length > 0 && (
              <Properties items={refusals.map(({ host, why }) => [host, sentence(roundSizes(why))])} />
            )}
            <p className="muted">With the default performance. Disks and quotas are not counted.</p>
          </>
        )}
      </Loaded>
    </Dialog>
  );
}
