// Networks and system disks of a machine that runs the system image.
import { call, useAction, useCan, useRead } from "@/api";
import { ApplianceService, type SettingsTrial } from "@/gen/berth/v1/appliance_pb";
import { sentence } from "@/lib/format";
import { Button, Card, Loaded, Notice, Properties, TextArea, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable, useOpener } from "../shared/Change";
import * as read from "../shared/read";

function Configure({ name, settings, onClose }: Closable & { name: string; settings: string }) {
  const { values, bind } = useFields({ settings });
  return (
    <ChangeForm
      title={`Settings of ${name}`}
      submit="Try"
      done={`${name} tries the settings`}
      method={ApplianceService.method.configureAppliance}
      request={() => ({ name, settings: read.text(values.settings) })}
      onClose={onClose}
    >
      <TextArea
        required
        rows={16}
        label="Settings"
        hint="Drain the host first. It undoes the change unless you keep it within two minutes."
        {...bind("settings")}
      />
    </ChangeForm>
  );
}

function ReplaceDisk({ name, onClose }: Closable & { name: string }) {
  const { values, bind } = useFields({ device: "", erase: "" });
  return (
    <ChangeForm
      title={`Replace a system disk of ${name}`}
      submit="Replace"
      done={`${name} copies its system`}
      method={ApplianceService.method.replaceSystemDisk}
      request={() => ({ name, device: read.text(values.device), erase: values.erase.trim() })}
      onClose={onClose}
    >
      <TextField mono required label="New disk" placeholder="/dev/sdb" {...bind("device")} />
      <TextField mono label="Erase" hint="Type its path again to destroy what it holds." {...bind("erase")} />
    </ChangeForm>
  );
}

function Trial({ name, trial }: { name: string; trial: SettingsTrial }) {
  const run = useAction();
  if (trial.undoneBecause) {
    return (
      <Notice tone="warn" title="The last change was undone">
        {sentence(trial.undoneBecause)}
      </Notice>
    );
  }
  const keep = async () => {
    const answer = await call(ApplianceService.method.confirmAppliance, { name, trialId: trial.id });
    if (answer.trial?.undoneBecause) throw new Error("The change was undone already.");
    if (!answer.trial?.confirmed) throw new Error("The machine does not have all its addresses yet.");
  };
  return (
    <Notice tone="warn" title="New settings are being tried">
      <Button disabled={!trial.applied} onClick={() => void run(`${name} keeps the settings`, keep)}>
        Keep them
      </Button>
    </Notice>
  );
}

export function Appliance({ name }: { name: string }) {
  const [can, opener] = [useCan(), useOpener()];
  const query = useRead(ApplianceService.method.getAppliance, { name }, { watch: false, everyMs: 5000 });
  const lines = (texts: string[]) => texts.map((text) => <div key={text}>{text}</div>);
  return (
    <Loaded query={query}>
      {({ settings, ports, addresses, disks, mirror, trial }) => (
        <>
          {trial && !trial.confirmed && <Trial name={name} trial={trial} />}
          <Card
            title="Network"
            actions={
              can("cluster.update", "") && <Button onClick={opener(Configure, { name, settings })}>Change</Button>
            }
          >
            <Properties
              items={[
                ["Addresses", lines(addresses)],
                [
                  "Ports",
                  lines(
                    ports.map((port) => `${port.name} (${port.mac}): ${port.connected ? "connected" : "no cable"}`),
                  ),
                ],
              ]}
            />
          </Card>
          <Card
            title="Disks"
            actions={
              can("cluster.update", "") &&
              !!mirror?.problem && <Button onClick={opener(ReplaceDisk, { name })}>Replace a disk</Button>
            }
          >
            <Properties
              items={[
                ["Disks", lines(disks)],
                ["Mirror", mirror ? sentence(mirror.problem || `complete on ${mirror.disks.join(" and ")}`) : "None"],
              ]}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}
