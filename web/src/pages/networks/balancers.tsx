import { useCan } from "@/api";
import { type LoadBalancerSpec, type NetworkObject, NetworkObjectKind } from "@/gen/berth/v1/network_object_pb";
import { CheckField, FieldRow, type MenuItem, SelectField, TextField, useFields } from "@/ui";

import { type Closable, useOpener } from "../shared/Change";
import { CountField, NameField, ProjectField, Repeated, useFirstProject } from "../shared/fields";
import * as read from "../shared/read";
import { NetworkField } from "./networkDialogs";
import { DeleteObject, ObjectForm, PROTOCOLS } from "./objects";

const BLANK_PORT = { protocol: "tcp", port: "", target: "" };

export function balancerOf(object: NetworkObject | undefined): LoadBalancerSpec | undefined {
  return object?.spec?.kind.case === "loadBalancer" ? object.spec.kind.value : undefined;
}

export function portsOf(object: NetworkObject): string {
  const ports = balancerOf(object)?.ports ?? [];
  return ports
    .map(
      ({ protocol, port, targetPort }) =>
        `${protocol || "tcp"}/${port}${targetPort && targetPort !== port ? ` → ${targetPort}` : ""}`,
    )
    .join(", ");
}

export function BalancerForm({ object, onClose }: Closable & { object?: NetworkObject }) {
  const [first, before] = [useFirstProject("network.use"), balancerOf(object)];
  const { values, bind } = useFields({
    name: object?.meta?.name ?? "",
    project: object?.meta?.project ?? first,
    network: before?.network ?? "",
    vms: before?.vms ?? "",
    endpoints: before?.endpoints.join(", ") ?? "",
    ports: before?.ports.map((port) => ({
      protocol: port.protocol || "tcp",
      port: String(port.port),
      target: String(port.targetPort || ""),
    })) ?? [BLANK_PORT],
    internal: before?.internal ?? false,
    pool: "",
    address: "",
    checkPort: String(before?.healthCheck?.port ?? ""),
    checkPath: before?.healthCheck?.httpPath ?? "",
    checkHttps: before?.healthCheck?.https ?? false,
    preservesClients: before?.preservesClients ?? false,
  });
  const httpPath = values.checkPath.trim();
  const spec = () => {
    read.text(values.vms + values.endpoints);
    read.need(values.ports[0]);
    const value = {
      network: values.network,
      vms: values.vms.trim(),
      endpoints: read.list(values.endpoints),
      ports: values.ports.map(({ protocol, port, target }) => ({
        protocol,
        port: read.count(port),
        targetPort: read.optional(read.count, target) ?? 0,
      })),
      internal: values.internal,
      address:
        before || values.internal
          ? before?.address
          : { pool: values.pool.trim(), address: values.address.trim(), ipv6: values.address.includes(":") },
      healthCheck:
        values.checkPort.trim() || httpPath
          ? { port: read.count(values.checkPort), httpPath, https: httpPath !== "" && values.checkHttps }
          : undefined,
      preservesClients: values.preservesClients,
    };
    return { kind: { case: "loadBalancer" as const, value } };
  };
  return (
    <ObjectForm
      wide
      noun="load balancer"
      object={object}
      project={values.project}
      name={values.name}
      spec={spec}
      onClose={onClose}
    >
      {!object && (
        <FieldRow>
          <NameField {...bind("name")} />
          <ProjectField right="network.use" {...bind("project")} />
          <NetworkField project={values.project} unset="The default" {...bind("network")} />
        </FieldRow>
      )}
      <FieldRow>
        <TextField label="To VMs with these labels" mono placeholder="app=web" {...bind("vms")} />
        <TextField label="And to these addresses" mono {...bind("endpoints")} />
      </FieldRow>
      <Repeated label="Ports" noun="port" blank={BLANK_PORT} {...bind("ports")}>
        {(port, change) => (
          <FieldRow>
            <SelectField
              label="Protocol"
              options={PROTOCOLS}
              value={port.protocol}
              onChange={(protocol) => change({ protocol })}
            />
            <CountField label="Port" required value={port.port} onChange={(text) => change({ port: text })} />
            <CountField
              label="Port of the VMs"
              placeholder="The same"
              value={port.target}
              onChange={(target) => change({ target })}
            />
          </FieldRow>
        )}
      </Repeated>
      <FieldRow>
        <CountField
          label="Health check on TCP port"
          placeholder="No check"
          required={httpPath !== ""}
          {...bind("checkPort")}
        />
        <TextField label="With a GET of this path" mono placeholder="Only connect" {...bind("checkPath")} />
      </FieldRow>
      {httpPath && <CheckField label="Send the GET over TLS" {...bind("checkHttps")} />}
      {!object && (
        <CheckField
          label="Internal"
          hint="It takes no outside address, and answers only in its network."
          {...bind("internal")}
        />
      )}
      {!object && !values.internal && (
        <FieldRow>
          <TextField label="Address pool" mono placeholder="The first" {...bind("pool")} />
          <TextField label="Address" mono placeholder="The first free one" {...bind("address")} />
        </FieldRow>
      )}
      <CheckField
        label="VMs see the addresses of clients"
        hint="Then only the VMs on the announcing host get connections."
        {...bind("preservesClients")}
      />
    </ObjectForm>
  );
}

export function useBalancerActions(): (object: NetworkObject) => MenuItem[] {
  const [can, opener] = [useCan(), useOpener()];
  return (object) => {
    if (!can("network.use", object.meta?.project)) return [];
    const loses = `Its address ${object.status?.address || object.status?.innerAddress}, which another object may then get, and all connections through it.`;
    return [
      { label: "Change…", onSelect: opener(BalancerForm, { object }) },
      {
        label: "Delete…",
        danger: true,
        onSelect: opener(DeleteObject, {
          object,
          kind: NetworkObjectKind.LOAD_BALANCER,
          noun: "load balancer",
          list: "/load-balancers",
          loses,
        }),
      },
    ];
  };
}
