import { Archive } from "lucide-react";

import { useProject } from "@/api";
import type { VmBackups } from "@/gen/berth/v1/snapshot_pb";
import { sentence } from "@/lib/format";
import { Empty, Loaded, Page, SearchInput, Table, Toolbar, useSearchParam } from "@/ui";

import { matches, NoMatch, numberColumn, textColumn, timeColumn, VmLink } from "../shared/Listing";
import { BACKUP_TABS, BackupBadge, stateOf, useVmBackups } from "./backupStatus";

export default function BackupStatusPage() {
  const project = useProject();
  const query = useVmBackups(project);
  const [search, setSearch] = useSearchParam("q");
  const isFound = (row: VmBackups) =>
    matches(`${row.project}/${row.vm} ${stateOf(row).text} ${row.schedules.join(" ")}`, search);
  return (
    <Page
      fill
      title="Backups"
      subtitle="When each VM was backed up, and when it is next. The page of a backup pool has its schedules."
      tabs={BACKUP_TABS}
    >
      <Toolbar>
        <SearchInput label="Search by VM, state or schedule" value={search} onChange={setSearch} />
      </Toolbar>
      <Loaded query={query}>
        {(all) => (
          <Table<VmBackups>
            fill
            label="Backups by VM"
            rows={all.filter(isFound).toSorted((a, b) => stateOf(a).rank - stateOf(b).rank)}
            rowKey={(row) => `${row.project}/${row.vm}`}
            columns={[
              {
                key: "vm",
                header: "VM",
                grow: 1.4,
                sort: ({ vm }) => vm,
                cell: (row) => <VmLink project={row.project} name={row.vm} qualified={!project} />,
              },
              {
                key: "state",
                header: "State",
                grow: 1.6,
                sort: (row) => stateOf(row).rank,
                cell: (row) => (
                  <>
                    <BackupBadge backups={row} /> {sentence(row.waitsFor)}
                  </>
                ),
              },
              textColumn("Schedules", ({ schedules }) => schedules.join(", "), { optional: true }),
              numberColumn("Backups", ({ good }) => good),
              timeColumn("Last", ({ backedUpAtMs }) => backedUpAtMs),
              timeColumn("Next", ({ nextAtMs }) => nextAtMs),
              timeColumn("Verified", ({ verifiedAtMs }) => verifiedAtMs, { optional: true }),
            ]}
            empty={search ? <NoMatch onClear={() => setSearch("")} /> : <Empty icon={Archive} title="No VMs" />}
          />
        )}
      </Loaded>
    </Page>
  );
}
