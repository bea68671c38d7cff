import { useParams } from "wouter";

import { useCan, useRead } from "@/api";
import { type Network, type NetworkHost, NetworkService } from "@/gen/berth/v1/network_pb";
import { count, sentence } from "@/lib/format";
import { path } from "@/lib/paths";
import { Badge, Card, Empty, Grid, Labels, Loaded, Notice, Page, Properties, Table, Time } from "@/ui";

import { ActionsMenu, HostLink, numberColumn, textColumn } from "../shared/Listing";
import { VmTable } from "../vms/VmTable";
import { kindOf, useNetworkActions } from "./networkDialogs";

function Details({ network }: { network: Network }) {
  const { meta, spec } = network;
  const provider = spec?.provider;
  return (
    <>
      {network.problem && <Notice tone="bad">{sentence(network.problem)}</Notice>}
      <Grid min={380}>
        <Card title="Network">
          <Properties
            items={[
              ["Kind", kindOf(network)],
              ["NICs", `${count(network.cards)} of ${count(network.capacity)}`],
              ["MTU", spec?.mtu || 1500],
              ["Labels", <Labels key="labels" labels={meta?.labels} />],
              ["Created", <Time key="created" ms={meta?.createdAtMs} />],
            ]}
          />
        </Card>
        <Card title="Addresses">
          <Properties
            items={[
              provider && provider.addressing !== "range"
                ? ["IPv4", provider.addressing === "dhcp" ? "From an outside DHCP server" : "Set by the guests"]
                : ["IPv4", `${spec?.v4}, gateway ${network.gatewayV4}`],
              provider?.range && ["Range", provider.range],
              !provider && ["IPv6", spec?.v6],
              ["DNS servers", spec?.dns?.upstreams.join(", ") || "Those of the hosts"],
              ["Search domains", spec?.dns?.search.join(", ")],
            ]}
          />
        </Card>
      </Grid>
      <Card flush title="Hosts that carry it">
        <Table<NetworkHost>
          label="Hosts"
          rows={network.hosts}
          rowKey={(host) => host.name}
          columns={[
            { key: "host", header: "Host", cell: (host) => <HostLink name={host.name} />, sort: (host) => host.name },
            {
              key: "state",
              header: "State",
              grow: 3,
              cell: (host) =>
                host.problem ? (
                  <>
                    <Badge tone="warn">Problem</Badge> {sentence(host.problem)}
                  </>
                ) : (
                  <Badge tone="good">No known problem</Badge>
                ),
              sort: (host) => host.problem,
            },
            textColumn("Announces", (host) => host.loadBalancers.join(", ")),
            numberColumn("NICs", (host) => host.nics),
          ]}
          empty={<Empty title="No host carries it">A host sets it up for its first VM in this network.</Empty>}
        />
      </Card>
    </>
  );
}

export default function NetworkPage() {
  const { project = "", name = "", tab } = useParams();
  const [can, actionsOf] = [useCan(), useNetworkActions()];
  const query = useRead(NetworkService.method.getNetwork, { project, name });
  const network = query.data?.network;
  return (
    <Page
      fill={tab === "vms"}
      title={name}
      subtitle={`Project ${project}`}
      crumbs={[{ label: "Networks", href: "/networks" }]}
      actions={network && <ActionsMenu items={actionsOf(network)} />}
      tabs={[
        { label: "Overview", href: path("networks", project, name) },
        can("vm.read", project) && { label: "VMs", href: path("networks", project, name, "vms") },
      ]}
    >
      <Loaded query={query}>
        {() =>
          network &&
          (tab === "vms" ? <VmTable fill filter={{ project, network: name }} /> : <Details network={network} />)
        }
      </Loaded>
    </Page>
  );
}
