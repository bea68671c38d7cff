import { Mail, Webhook } from "lucide-react";

import { call, useAction, useRead } from "@/api";
import { type Receiver, SettingsService } from "@/gen/berth/v1/settings_pb";
import { sentence } from "@/lib/format";
import { Button, Empty, Loaded, Table, Toolbar } from "@/ui";

import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { numberColumn, textColumn, timeColumn } from "../shared/Listing";
import { ReceiverForm, SEVERITIES } from "./ReceiverForm";

const isMail = ({ spec }: Receiver) => !!spec?.url.startsWith("smtp");

/** The path of a webhook can be a secret, so the list leaves it out. */
function destination(receiver: Receiver): string {
  const { to = [], url = "" } = receiver.spec ?? {};
  return isMail(receiver) ? to.join(", ") : `Webhook at ${URL.canParse(url) ? new URL(url).host : url}`;
}

function DeleteReceiver({ receiver: { name, spec }, onClose }: Closable & { receiver: Receiver }) {
  return (
    <ConfirmChange
      title={`Delete the receiver ${name}?`}
      action="Delete"
      done={`Deleted the receiver ${name}`}
      method={SettingsService.method.deleteReceiver}
      request={() => ({ name })}
      loses={["Its settings, and the messages that wait for it."]}
      onClose={onClose}
    >
      {spec?.secret ? `The secret ${spec.secret} stays.` : undefined}
    </ConfirmChange>
  );
}

export function Receivers() {
  const [opener, run] = [useOpener(), useAction()];
  const query = useRead(SettingsService.method.getSettings, {}, { everyMs: 10_000 });
  const taken = query.data?.receivers.map(({ name }) => name);
  const test = ({ name }: Receiver) =>
    run(`${name} has accepted the test message`, () => call(SettingsService.method.testReceiver, { name }));
  return (
    <Loaded query={query}>
      {({ receivers }) => (
        <>
          <Toolbar>
            <Button icon={Mail} onClick={opener(ReceiverForm, { isMail: true, taken })}>
              Add mail
            </Button>
            <Button icon={Webhook} onClick={opener(ReceiverForm, { isMail: false, taken })}>
              Add webhook
            </Button>
          </Toolbar>
          <Table<Receiver>
            fill
            wrap
            label="Receivers"
            rows={receivers}
            rowKey={({ name }) => name}
            columns={[
              textColumn("Name", ({ name }) => name),
              textColumn("To", destination, { grow: 2 }),
              textColumn(
                "Gets",
                ({ spec }) => SEVERITIES.find(({ value }) => value === spec?.minSeverity)?.label ?? "",
                { grow: 1.6, optional: true },
              ),
              textColumn("Failure", ({ failure }) => sentence(failure), { grow: 2 }),
              numberColumn("Waiting", ({ waiting }) => waiting),
              timeColumn("Last message", ({ deliveredAtMs }) => deliveredAtMs),
            ]}
            rowActions={(receiver) => [
              { label: "Send a test message", onSelect: () => test(receiver) },
              { label: "Change…", onSelect: opener(ReceiverForm, { isMail: isMail(receiver), receiver }) },
              { label: "Delete…", danger: true, onSelect: opener(DeleteReceiver, { receiver }) },
            ]}
            empty={
              <Empty icon={Mail} title="Nobody is notified">
                A receiver gets a message when a problem begins, and another when it ends.
              </Empty>
            }
          />
        </>
      )}
    </Loaded>
  );
}
