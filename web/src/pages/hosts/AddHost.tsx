import { IdentityRole } from "@/gen/berth/v1/credential_pb";
import { nameError, parseCount } from "@/lib/format";
import { FieldRow, SelectField, useFields } from "@/ui";

import { JOIN_SPANS, joinCommand, ShownOnce, useNewToken } from "../access/credentials";
import { ConfirmedForm } from "../login/ConfirmedForm";
import type { Closable } from "../shared/Change";
import { CountField, NameField } from "../shared/fields";

export function AddHost({ onClose }: Closable) {
  const { values, bind } = useFields({ name: "", hosts: "1", seconds: 900 });
  const { token, create } = useNewToken();
  const { name, seconds } = values;
  const hosts = name ? 1 : parseCount(values.hosts);
  if (token) {
    return (
      <ShownOnce
        title="Add a host"
        label="Command"
        text={joinCommand("berth-hostd", name || "NAME", token)}
        onClose={onClose}
      >
        Run this as root on {name || "each new machine, with its name instead of NAME"}. The host then appears in the
        list by itself.
      </ShownOnce>
    );
  }
  const purpose = { case: "join", value: { role: IdentityRole.HOST, name } } as const;
  return (
    <ConfirmedForm
      staysOpen
      title="Add a host"
      submit="Show the command"
      invalid={!hosts || !!nameError(name)}
      onSubmit={(confirmation) =>
        create({ confirmation, about: name ? `host-${name}` : "host", purpose, seconds, hosts })
      }
      onClose={onClose}
    >
      <p>A machine on which Berth is installed joins with one command.</p>
      <NameField
        required={false}
        hint="Leave it empty to choose the name on the machine, or to add several."
        {...bind("name")}
      />
      <FieldRow>
        <SelectField label="Valid for" options={JOIN_SPANS} {...bind("seconds")} />
        {!name && <CountField required label="Number of hosts" {...bind("hosts")} />}
      </FieldRow>
    </ConfirmedForm>
  );
}
