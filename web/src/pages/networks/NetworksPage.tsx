import { Network as NetworkIcon, Plus } from "lucide-react";

import { useCan, useProject, useReadAll } from "@/api";
import { type Network, NetworkService } from "@/gen/berth/v1/network_pb";
import { count } from "@/lib/format";
import { objectPath } from "@/lib/paths";
import { Button, Empty, Meter, Page } from "@/ui";

import { useOpener } from "../shared/Change";
import { CREATED, Listing, nameColumn, textColumn, useProjectColumn } from "../shared/Listing";
import { CreateNetwork, kindOf, useNetworkActions } from "./networkDialogs";

const subnetOf = ({ spec }: Network) =>
  spec?.provider && spec.provider.addressing !== "range" ? "" : (spec?.v4 ?? "");

export default function NetworksPage() {
  const [can, opener, projectColumn, actionsOf] = [useCan(), useOpener(), useProjectColumn(), useNetworkActions()];
  const query = useReadAll(NetworkService.method.listNetworks, { project: useProject() }, (page) => page.networks);
  const create = can("network.create") && (
    <Button variant="primary" icon={Plus} onClick={opener(CreateNetwork, {})}>
      Create network
    </Button>
  );
  return (
    <Page fill title="Networks" subtitle="Guests cannot reach the networks of other projects." actions={create}>
      <Listing
        label="Networks"
        query={query}
        keywords={(row) => `${subnetOf(row)} ${kindOf(row)}`}
        columns={[
          nameColumn((row: Network) => objectPath("networks", row.meta)),
          projectColumn,
          textColumn("Kind", kindOf, { grow: 1.3 }),
          textColumn("Subnet", subnetOf, { grow: 1.3 }),
          {
            key: "nics",
            header: "NICs",
            grow: 1.5,
            cell: (row) => (
              <Meter
                label="NICs"
                value={row.cards}
                max={row.capacity}
                text={`${count(row.cards)} of ${count(row.capacity)}`}
              />
            ),
            sort: (row) => row.cards,
          },
          CREATED,
        ]}
        rowActions={actionsOf}
        empty={
          <Empty icon={NetworkIcon} title="No networks" action={create}>
            The network “default” appears with the first VM of a project. Create others to keep VMs apart, or to join a
            VLAN.
          </Empty>
        }
      />
    </Page>
  );
}
