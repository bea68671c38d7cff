import { call } from "@/api";
import { Severity } from "@/gen/berth/v1/problem_pb";
import { type Receiver, SettingsService } from "@/gen/berth/v1/settings_pb";
import { duration, nameError } from "@/lib/format";
import { FieldRow, FormDialog, SelectField, TextArea, TextField, useFields } from "@/ui";

import type { Closable } from "../shared/Change";
import { NameField } from "../shared/fields";
import * as read from "../shared/read";
import { useTypedSecret } from "../shared/typedSecret";

export const SEVERITIES = [
  { value: Severity.CRITICAL, label: "Only critical problems" },
  { value: Severity.WARNING, label: "Warnings and critical ones" },
  { value: Severity.INFO, label: "All problems" },
];
const SCHEMES = [
  { value: "smtp", label: "STARTTLS (port 587)" },
  { value: "smtps", label: "TLS (port 465)" },
  { value: "smtp+plain", label: "None (port 25)" },
];
const SIGN_OF_LIFE_SECONDS = [0, 300, 3600, 86_400, 604_800];

interface Props extends Closable {
  isMail: boolean;
  receiver?: Receiver;
  /** The API would replace a receiver of the same name without a word. */
  taken?: readonly string[];
}

export function ReceiverForm({ isMail, receiver, taken = [], onClose }: Props) {
  const {
    url = "",
    from = "",
    to = [],
    user = "",
    ca = "",
    minSeverity,
    signOfLifeSeconds = 0n,
  } = receiver?.spec ?? {};
  const [scheme, server = ""] = url.split("://");
  const { values, bind } = useFields({
    name: receiver?.name ?? "",
    url,
    scheme: scheme || "smtp",
    server,
    from,
    to: to.join(", "),
    user,
    ca,
    minSeverity: (minSeverity || Severity.WARNING) as Severity,
    signOfLife: Number(signOfLifeSeconds),
  });
  const secret = useTypedSecret(`receiver-${values.name}`, receiver?.spec?.secret);
  const isTaken = taken.includes(values.name);
  const mail = () => ({
    url: `${values.scheme}://${read.text(values.server)}`,
    from: read.text(values.from),
    to: read
      .text(values.to)
      .split(/\s*,\s*/)
      .filter(Boolean),
    user: values.user.trim(),
  });
  const request = read.attempt(() => ({
    name: read.name(values.name),
    spec: {
      ...(isMail ? mail() : { url: read.text(values.url) }),
      secret: secret.reference,
      ca: values.ca,
      minSeverity: values.minSeverity,
      signOfLifeSeconds: BigInt(values.signOfLife),
    },
  }));
  const save = async () => {
    // Settings that are refused must not replace a secret.
    await call(SettingsService.method.putReceiver, { ...request, dryRun: true });
    await secret.store();
    await call(SettingsService.method.putReceiver, read.need(request));
  };
  const intervals = [...new Set([...SIGN_OF_LIFE_SECONDS, Number(signOfLifeSeconds)])].map((value) => ({
    value,
    label: value ? `Every ${duration(value * 1000)}` : "Never",
  }));
  return (
    <FormDialog
      title={receiver ? `Change ${receiver.name}` : `Send problems ${isMail ? "by mail" : "to a webhook"}`}
      submit="Save"
      done={`Saved the receiver ${values.name}`}
      invalid={!request || isTaken}
      onSubmit={save}
      onClose={onClose}
    >
      {!receiver && (
        <NameField error={isTaken ? "A receiver has this name." : nameError(values.name)} {...bind("name")} />
      )}
      {isMail ? (
        <>
          <FieldRow>
            <TextField required mono label="Mail server" placeholder="HOST or HOST:PORT" {...bind("server")} />
            <SelectField label="Encryption" options={SCHEMES} {...bind("scheme")} />
          </FieldRow>
          <FieldRow>
            <TextField required label="Sender" placeholder="berth@example.com" {...bind("from")} />
            <TextField required label="Recipients" hint="Separated by commas." {...bind("to")} />
          </FieldRow>
          <TextField label="User" {...bind("user")} />
          {secret.field("Password", "Only with a user.")}
        </>
      ) : (
        <>
          <TextField required mono label="URL" placeholder="https://" {...bind("url")} />
          {secret.field(
            "Signing key",
            "As in Standard Webhooks: whsec_ and Base64. Without one, messages are not signed.",
          )}
        </>
      )}
      <FieldRow>
        <SelectField label="Send" options={SEVERITIES} {...bind("minSeverity")} />
        <SelectField
          label="Sign of life"
          hint="A cluster that is down sends nothing."
          options={intervals}
          {...bind("signOfLife")}
        />
      </FieldRow>
      <TextArea
        rows={2}
        label="Certificate authorities"
        hint="In PEM. Empty means those of the controllers' machines."
        {...bind("ca")}
      />
    </FormDialog>
  );
}
