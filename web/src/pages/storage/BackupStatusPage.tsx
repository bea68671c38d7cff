import { Archive } from "lucide-react";

import { useProject } from "@/api";
import { SnapshotService, type VmBackups } from "@/gen/berth/v1/snapshot_pb";
import { sentence } from "@/lib/format";
import { Empty, Loaded, Page, SearchInput, Select, Table, Toolbar, useSearchParam } from "@/ui";

import { NoMatch, numberColumn, textColumn, timeColumn, VmLink } from "../shared/Listing";
import { usePages } from "../shared/paging";
import { BACKUP_TABS, BackupBadge, REFRESH_MS, stateOf } from "./backupStatus";

export default function BackupStatusPage() {
  const project = useProject();
  const [[search, setSearch], [state, setState]] = [useSearchParam("q"), useSearchParam("state")];
  const input = { project, overdue: state === "overdue" };
  const { query, pager } = usePages(SnapshotService.method.listVmBackups, input, (page) => page.vms, {
    watch: false,
    everyMs: REFRESH_MS,
  });
  return (
    <Page
      fill
      title="Backups"
      subtitle="When each VM was backed up, and when it is next. The page of a backup pool has its schedules."
      tabs={BACKUP_TABS}
    >
      <Toolbar>
        <SearchInput label="Search by VM or schedule" value={search} onChange={setSearch} />
        <Select
          label="State"
          value={state}
          onChange={setState}
          options={[
            { value: "", label: "All VMs" },
            { value: "overdue", label: "Overdue" },
          ]}
        />
        <span className="listing-count" />
        {pager}
      </Toolbar>
      <Loaded query={query}>
        {(all) => (
          <Table<VmBackups>
            fill
            label="Backups by VM"
            rows={all.toSorted((a, b) => stateOf(a).rank - stateOf(b).rank)}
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
            empty={
              search ? (
                <NoMatch onClear={() => setSearch("")} />
              ) : (
                <Empty icon={Archive} title={input.overdue ? "None is overdue" : "No VMs"} />
              )
            }
          />
        )}
      </Loaded>
    </Page>
  );
}
