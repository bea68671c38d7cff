import { useRead } from "@/api";
import { BrowseService, type GetOutageResponse } from "@/gen/berth/v1/browse_pb";
import { count, plural, roundSizes, sentence } from "@/lib/format";
import { Badge, Loaded, Notice, Properties, Stack, type Tone } from "@/ui";

import { groupBy } from "../shared/groupBy";
import { VmLink } from "../shared/Listing";

/** An empty zone or rack means the hosts without one; a missing one means any. */
export interface Domain {
  zone?: string;
  rack?: string;
  host?: string;
}

/** The answer places every VM of the domain once, which is too costly to repeat after each change. */
function useOutage(domain: Domain) {
  return useRead(BrowseService.method.getOutage, domain, { watch: false, everyMs: 30_000 });
}

function verdictOf({ vms, stranded, keepsMajority }: GetOutageResponse): { tone: Tone; short: string; title: string } {
  if (!keepsMajority)
    return { tone: "bad", short: "Holds the majority", title: "The controllers would lose their majority" };
  if (stranded > 0)
    return {
      tone: "warn",
      short: `Would strand ${count(stranded)}`,
      title: `${plural(stranded, "VM")} would find no other host`,
    };
  return {
    tone: "good",
    short: "Can be lost",
    title: vms > 0 ? "Other hosts could take all VMs" : "No VM would be affected",
  };
}

export function OutageBadge({ of }: { of: Domain }) {
  const { data } = useOutage(of);
  const verdict = data && verdictOf(data);
  return (
    verdict && (
      <Badge tone={verdict.tone} title={verdict.title}>
        {verdict.short}
      </Badge>
    )
  );
}

function Report({ outage }: { outage: GetOutageResponse }) {
  const { tone, title } = verdictOf(outage);
  const { vms, stranded, first, controllers } = outage;
  return (
    <Stack>
      <Notice tone={tone} title={title}>
        {!outage.keepsMajority && "VMs elsewhere would keep running, but nothing could be changed or started again."}
      </Notice>
      <Properties
        items={[
          ["VMs that stop", count(vms)],
          vms > 0 && ["Protected by failover", count(outage.protected)],
          vms > 0 && ["Without another host", count(stranded)],
          ["Controllers lost", controllers.join(", ") || "None"],
        ]}
      />
      {groupBy(first, (vm) => vm.message).map(([message, same]) => (
        <p key={message}>
          {same.map((vm, index) => (
            <span key={`${vm.project}/${vm.name}`}>
              {index > 0 && ", "}
              <VmLink qualified project={vm.project} name={vm.name} />
            </span>
          ))}
          <br />
          <span className="muted">{sentence(roundSizes(message))}</span>
        </p>
      ))}
      {stranded > first.length && <p className="muted">And {count(stranded - first.length)} more.</p>}
    </Stack>
  );
}

export function Outage({ of }: { of: Domain }) {
  return <Loaded query={useOutage(of)}>{(outage) => <Report outage={outage} />}</Loaded>;
}
