import { useParams } from "wouter";

import { ApiError, useCan, useRead } from "@/api";
import { page } from "@/app/route";
import { ObjectKind } from "@/gen/berth/v1/history_pb";
import { type Vm, VmService } from "@/gen/berth/v1/vm_pb";
import { bytes, plural } from "@/lib/format";
import { vmPath } from "@/lib/paths";
import { Button, ErrorState, Loaded, Menu, Page } from "@/ui";

import { useVmActions } from "./actions";
import { Disks } from "./Disks";
import { Events } from "./Events";
import { Hardware } from "./Hardware";
import { History } from "./History";
import { Nics } from "./Nics";
import { VmBadge } from "./phase";
import { Placement } from "./Placement";
import { Snapshots } from "./Snapshots";
import { Summary } from "./Summary";
import { refOf } from "./vm";

const CRUMBS = [{ label: "Virtual machines", href: "/vms" }];

const TABS = [
  { key: "", label: "Overview", Content: Summary },
  {
    key: "console",
    label: "Serial console",
    right: "vm.console",
    fill: true,
    Content: page(() => import("@/pages/consoles/SerialConsole")),
  },
  {
    key: "screen",
    label: "Screen",
    right: "vm.screen",
    fill: true,
    Content: page(() => import("@/pages/consoles/Screen")),
  },
  { key: "usage", label: "Usage", Content: page(() => import("./Usage")) },
  { key: "hardware", label: "Hardware", Content: Hardware },
  { key: "disks", label: "Disks", Content: Disks },
  { key: "nics", label: "NICs", Content: Nics },
  { key: "snapshots", label: "Snapshots", right: "volume.read", Content: Snapshots },
  { key: "placement", label: "Placement", Content: Placement },
  { key: "events", label: "Events", Content: Events },
  { key: "history", label: "History", right: "history.read", Content: History },
];

export default function VmPage() {
  const { project = "", name = "", tab = "" } = useParams();
  const kinds = [ObjectKind.VM, ObjectKind.HOST, ObjectKind.MIGRATION, ObjectKind.VOLUME, ObjectKind.JOB];
  const query = useRead(VmService.method.getVm, { project, name }, { kinds });
  const vm = query.error && !query.error.isTransient ? undefined : query.data?.vm;
  if (vm) return <Detail key={vm.meta?.uid} vm={vm} tab={tab} />;
  return (
    <Page title={name} crumbs={CRUMBS}>
      <Loaded query={query}>{() => null}</Loaded>
    </Page>
  );
}

function Detail({ vm, tab }: { vm: Vm; tab: string }) {
  const { project, name } = refOf(vm);
  const can = useCan();
  const allowed = TABS.filter(({ right }) => !right || can(right, project));
  const { Content = Summary, right, fill } = TABS.find(({ key }) => key === tab) ?? {};
  const { start, resume, stop, restart, migrate, ...others } = useVmActions()(vm);
  const facts = [
    project,
    plural(vm.spec?.cpus ?? 0, "CPU"),
    bytes(vm.spec?.memoryBytes ?? 0),
    vm.status?.hostName && `on ${vm.status.hostName}`,
  ];
  return (
    <Page
      title={name}
      subtitle={facts.filter(Boolean).join(" · ")}
      crumbs={CRUMBS}
      badge={<VmBadge vm={vm} />}
      fill={fill}
      tabs={allowed.map(({ key, label }) => ({ label, href: vmPath(project, name, key) }))}
      actions={
        <>
          {[start, resume, stop, restart, migrate].map(
            (action) =>
              action && (
                <Button
                  key={action.label}
                  icon={action.icon}
                  variant={action === start || action === resume ? "primary" : undefined}
                  onClick={() => void action.onSelect()}
                >
                  {action.label}
                </Button>
              ),
          )}
          <Menu label="More actions" items={Object.values(others)} />
        </>
      }
    >
      {right && !can(right, project) ? <ErrorState error={ApiError.lacksRight(right)} /> : <Content vm={vm} />}
    </Page>
  );
}
