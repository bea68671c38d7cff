// What policies, load balancers and addresses share.
import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ReactNode } from "react";
import { useLocation } from "wouter";

import { useProject, useReadAll, writeTo } from "@/api";
import {
  type NetworkObject,
  type NetworkObjectKind,
  NetworkObjectService,
  type NetworkObjectSpecSchema,
} from "@/gen/berth/v1/network_object_pb";
import { sentence } from "@/lib/format";
import { Badge, type Column } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange } from "../shared/Change";
import * as read from "../shared/read";

export const PROTOCOLS = ["tcp", "udp", "sctp"].map((value) => ({ value, label: value.toUpperCase() }));

export function useObjects(kind: NetworkObjectKind) {
  return useReadAll(
    NetworkObjectService.method.listNetworkObjects,
    { kind, project: useProject() },
    (page) => page.objects,
  );
}

export function ObjectBadge({ object: { status } }: { object: NetworkObject }) {
  const title = sentence(status?.message ?? "");
  if (!status?.ready)
    return (
      <Badge tone="info" busy title={title}>
        Waiting
      </Badge>
    );
  if (status.serving === false)
    return (
      <Badge tone="warn" title={title}>
        Not serving
      </Badge>
    );
  return (
    <Badge tone="good" title={title}>
      {status.serving ? "Serving" : "Ready"}
    </Badge>
  );
}

export const STATE: Column<NetworkObject> = {
  key: "state",
  header: "State",
  width: 130,
  cell: (object) => <ObjectBadge object={object} />,
};

interface ObjectFormProps extends Closable {
  noun: string;
  /** Missing for a new one. */
  object: NetworkObject | undefined;
  project: string;
  name: string;
  spec: () => MessageInitShape<typeof NetworkObjectSpecSchema>;
  wide?: boolean;
  children: ReactNode;
}

export function ObjectForm({ noun, object, project, name, spec, ...props }: ObjectFormProps) {
  const { createNetworkObject, updateNetworkObject } = NetworkObjectService.method;
  return (
    <ChangeForm
      {...props}
      title={object ? `Change the ${noun} ${name}` : `Create ${/^[aeiou]/.test(noun) ? "an" : "a"} ${noun}`}
      submit={object ? "Save" : "Create"}
      done={`${object ? "Changed" : "Created"} the ${noun} ${name}`}
      method={object ? updateNetworkObject : createNetworkObject}
      request={() => ({ write: object && writeTo(object.meta), project, name: read.name(name), spec: spec() })}
    />
  );
}

interface DeleteProps extends Closable {
  object: NetworkObject;
  kind: NetworkObjectKind;
  noun: string;
  loses: string;
  /** The list to show afterwards. */
  list: string;
}

export function DeleteObject({ object: { meta }, kind, noun, loses, list, onClose }: DeleteProps) {
  const [, navigate] = useLocation();
  return (
    <ConfirmChange
      title={`Delete the ${noun} ${meta?.name}?`}
      action="Delete"
      done={`Deleted the ${noun} ${meta?.name}`}
      method={NetworkObjectService.method.deleteNetworkObject}
      request={() => ({ write: writeTo(meta), kind, project: meta?.project ?? "", name: meta?.name ?? "" })}
      after={() => navigate(list + location.search)}
      loses={[loses]}
      onClose={onClose}
    />
  );
}
