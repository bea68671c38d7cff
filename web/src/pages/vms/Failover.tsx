import { useRead } from "@/api";
import { FailoverService, FenceProof, type WorstCase } from "@/gen/berth/v1/failover_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { duration, roundSizes, sentence } from "@/lib/format";
import { Card, Loaded, Properties, type Property } from "@/ui";

import { refOf } from "./vm";

function worstCase({ proof, obstacle, totalMs, terms }: WorstCase): Property {
  return [
    proof === FenceProof.BMC ? "By BMC" : "By lease",
    sentence(obstacle) || (
      <>
        Within {duration(totalMs)}
        <p className="muted">{terms.map((term) => `${duration(term.durationMs)}: ${term.description}`).join("; ")}</p>
      </>
    ),
  ];
}

export function Failover({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  // The answer needs the planner, so it follows the clock instead of each change.
  const query = useRead(FailoverService.method.explainFailover, { project, name }, { watch: false, everyMs: 15_000 });
  return (
    <Card title="If its host died now">
      <Loaded query={query}>
        {({ obstacle, target, worstCases }) => (
          <Properties
            items={
              obstacle
                ? [["It would not fail over", sentence(roundSizes(obstacle))]]
                : [["It would start on", target], ...worstCases.map(worstCase)]
            }
          />
        )}
      </Loaded>
    </Card>
  );
}
