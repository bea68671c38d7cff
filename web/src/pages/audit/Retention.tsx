import { call, useRead } from "@/api";
import { type SettingsAnswer, SettingsService } from "@/gen/berth/v1/settings_pb";
import { dateTime } from "@/lib/format";
import { Button, Properties, TextField, useFields } from "@/ui";

import { ConfirmedForm } from "../login/ConfirmedForm";
import { type Closable, useOpener } from "../shared/Change";
import * as read from "../shared/read";

const { configureAudit, getSettings } = SettingsService.method;
const DAY_MS = 86_400_000n;

function Configure({ settings, onClose }: Closable & { settings: SettingsAnswer }) {
  const { values, bind } = useFields({ days: String(settings.auditRetentionMs / DAY_MS) });
  const retentionMs = read.attempt(() => read.bigCount(values.days) * DAY_MS);
  return (
    <ConfirmedForm
      title="Retention of the audit log"
      submit="Save"
      done="Saved the retention"
      invalid={!retentionMs}
      onSubmit={(confirmation) => call(configureAudit, { confirmation, retentionMs })}
      onClose={onClose}
    >
      <TextField
        required
        label="Days"
        hint="From 30 to 3660. Older changes by accounts are deleted for good."
        {...bind("days")}
      />
      <Properties
        items={[
          ["Oldest change", settings.auditBeginsAtMs ? dateTime(settings.auditBeginsAtMs) : "None"],
          ["Space used", `${settings.auditUsedPercent} %`],
        ]}
      />
    </ConfirmedForm>
  );
}

export function RetentionButton() {
  const opener = useOpener();
  const settings = useRead(getSettings, {}).data;
  return settings && <Button onClick={opener(Configure, { settings })}>Retention…</Button>;
}
