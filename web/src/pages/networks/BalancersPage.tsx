import { Plus, Split } from "lucide-react";

import { useCan } from "@/api";
import { type NetworkObject, NetworkObjectKind } from "@/gen/berth/v1/network_object_pb";
import { objectPath } from "@/lib/paths";
import { Button, Empty, Page } from "@/ui";

import { useOpener } from "../shared/Change";
import { HostLink, Listing, nameColumn, textColumn, useProjectColumn } from "../shared/Listing";
import { BalancerForm, balancerOf, portsOf, useBalancerActions } from "./balancers";
import { STATE, useObjects } from "./objects";

const addressOf = ({ status }: NetworkObject) => status?.address || status?.innerAddress || "";

export default function BalancersPage() {
  const [can, opener, projectColumn] = [useCan(), useOpener(), useProjectColumn()];
  const create = can("network.use") && (
    <Button variant="primary" icon={Plus} onClick={opener(BalancerForm, {})}>
      Create load balancer
    </Button>
  );
  return (
    <Page fill title="Load balancers" subtitle="Each spreads the connections to one address over VMs." actions={create}>
      <Listing
        label="Load balancers"
        query={useObjects(NetworkObjectKind.LOAD_BALANCER)}
        keywords={addressOf}
        columns={[
          nameColumn((row: NetworkObject) => objectPath("load-balancers", row.meta)),
          projectColumn,
          STATE,
          textColumn("Address", addressOf, { grow: 1.3 }),
          textColumn("Ports", portsOf, { grow: 1.5 }),
          textColumn("VMs", (row: NetworkObject) => balancerOf(row)?.vms ?? "", { optional: true }),
          {
            key: "host",
            header: "Announced by",
            optional: true,
            cell: (row) => <HostLink name={row.status?.host ?? ""} />,
          },
        ]}
        rowActions={useBalancerActions()}
        empty={
          <Empty icon={Split} title="No load balancers" action={create}>
            One that is reached from outside needs an address pool, which an operator creates under Addresses.
          </Empty>
        }
      />
    </Page>
  );
}
