import { useParams } from "wouter";

import { useRead } from "@/api";
import {
  type BalancerEndpoint,
  type NetworkObject,
  NetworkObjectKind,
  NetworkObjectService,
} from "@/gen/berth/v1/network_object_pb";
import { sentence, words } from "@/lib/format";
import { Badge, Card, Empty, Grid, Loaded, Notice, Page, Properties, Table } from "@/ui";

import { ActionsMenu, HostLink, textColumn, VmLink } from "../shared/Listing";
import { balancerOf, portsOf, useBalancerActions } from "./balancers";
import { ObjectBadge } from "./objects";

function Details({ object }: { object: NetworkObject }) {
  const [spec, status] = [balancerOf(object), object.status];
  const check = spec?.healthCheck;
  return (
    <>
      {status?.message && <Notice tone="warn">{sentence(status.message)}</Notice>}
      <Grid min={380}>
        <Card title="Reached at">
          <Properties
            items={[
              [
                "Outside address",
                spec?.internal
                  ? "None, it is internal"
                  : status?.address && `${status.address}, from the pool ${status.pool}`,
              ],
              ["In its network", status?.innerAddress],
              ["DNS name", status?.dnsName],
              ["Ports", portsOf(object)],
              ["Announced by", <HostLink key="host" name={status?.host ?? ""} />],
            ]}
          />
        </Card>
        <Card title="Forwards to">
          <Properties
            items={[
              ["Network", spec?.network || "default"],
              ["VMs", spec?.vms],
              [
                "Health check",
                check
                  ? check.httpPath
                    ? `GET ${check.httpPath} on port ${check.port}${check.https ? ", over TLS" : ""}`
                    : `TCP port ${check.port}`
                  : "None",
              ],
              ["Client addresses", spec?.preservesClients ? "Preserved" : "Replaced by its own"],
            ]}
          />
        </Card>
      </Grid>
      <Card flush title="Endpoints">
        <Table<BalancerEndpoint>
          label="Endpoints"
          rows={status?.endpoints ?? []}
          rowKey={(row) => row.address}
          columns={[
            textColumn("Address", (row) => row.address),
            { key: "vm", header: "VM", cell: (row) => <VmLink project={object.meta?.project} name={row.vm} /> },
            {
              key: "state",
              header: "State",
              cell: ({ state }) => (
                <Badge tone={state === "healthy" ? "good" : state === "unhealthy" ? "bad" : "neutral"}>
                  {words(state)}
                </Badge>
              ),
            },
          ]}
          empty={<Empty title="No endpoints">No running VM in its network has the labels that it selects.</Empty>}
        />
      </Card>
    </>
  );
}

export default function BalancerPage() {
  const { project = "", name = "" } = useParams();
  const actionsOf = useBalancerActions();
  const query = useRead(NetworkObjectService.method.getNetworkObject, {
    kind: NetworkObjectKind.LOAD_BALANCER,
    project,
    name,
  });
  const object = query.data?.object;
  return (
    <Page
      title={name}
      subtitle={`Project ${project}`}
      crumbs={[{ label: "Load balancers", href: "/load-balancers" }]}
      badge={object && <ObjectBadge object={object} />}
      actions={object && <ActionsMenu items={actionsOf(object)} />}
    >
      <Loaded query={query}>{() => object && <Details object={object} />}</Loaded>
    </Page>
  );
}
