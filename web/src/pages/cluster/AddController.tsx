import { call } from "@/api";
import { ClusterService, type Member } from "@/gen/berth/v1/cluster_pb";
import { IdentityRole } from "@/gen/berth/v1/credential_pb";
import { FieldRow, SelectField, TextField, useFields } from "@/ui";

import { JOIN_SPANS, joinCommand, ShownOnce, useNewToken } from "../access/credentials";
import { ConfirmedForm } from "../login/ConfirmedForm";
import type { Closable } from "../shared/Change";
import { NameField } from "../shared/fields";
import * as read from "../shared/read";

export function AddController({
  members,
  replaces,
  onClose,
}: Closable & { members: readonly Member[]; replaces?: Member }) {
  const { values, bind } = useFields({ name: "", api: "", raft: "", domain: "", seconds: 900 });
  const { token, create } = useNewToken();
  const { name, seconds } = values;
  const dialog = { title: replaces ? `Replace the controller ${replaces.name}` : "Add a controller", onClose };
  if (token) {
    const controllers = token.controllers.filter((address) => address !== values.api.trim());
    return (
      <ShownOnce {...dialog} label="Command" text={joinCommand("berth-controller", name, { ...token, controllers })}>
        Run this as root on {name}.{" "}
        {replaces
          ? `It takes the place of ${replaces.name} when it has caught up.`
          : "When the list shows it as healthy, give it a vote there."}
      </ShownOnce>
    );
  }
  const member = read.attempt(() => ({
    name: read.name(name),
    apiAddress: read.text(values.api),
    raftAddress: read.text(values.raft),
    domain: values.domain.trim(),
  }));
  const add = async (confirmation: string) => {
    if (replaces) await call(ClusterService.method.replaceMember, { dead: replaces.id, with: read.need(member) });
    else await call(ClusterService.method.addMember, read.need(member));
    await create({
      confirmation,
      about: `controller-${name}`,
      seconds,
      purpose: { case: "join", value: { role: IdentityRole.CONTROLLER, name } },
    });
  };
  return (
    <ConfirmedForm {...dialog} staysOpen submit={replaces ? "Replace" : "Add"} invalid={!member} onSubmit={add}>
      <p>
        {replaces
          ? `Describe the new controller. When it has caught up, it gets the vote of ${replaces.name}, which is removed for good.`
          : "Three controllers survive the loss of one, and five the loss of two."}
      </p>
      <NameField {...bind("name")} />
      <FieldRow>
        <TextField required mono label="Address of its API" hint={`Like ${members[0]?.apiAddress}.`} {...bind("api")} />
        <TextField
          required
          mono
          label="Address for controllers"
          hint={`Like ${members[0]?.raftAddress}.`}
          {...bind("raft")}
        />
      </FieldRow>
      <FieldRow>
        <TextField label="Failure domain" hint="Such as its rack or room." {...bind("domain")} />
        <SelectField label="Command valid for" options={JOIN_SPANS} {...bind("seconds")} />
      </FieldRow>
    </ConfirmedForm>
  );
}
