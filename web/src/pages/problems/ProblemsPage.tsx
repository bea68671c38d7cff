import { BellOff, CircleCheck } from "lucide-react";
import { Link, useParams } from "wouter";

import { useCan, useProject } from "@/api";
import { type ListProblemsResponse, type Problem, Severity } from "@/gen/berth/v1/problem_pb";
import { count, enumLabel, sentence } from "@/lib/format";
import { Badge, Button, Empty, Loaded, Page, SearchInput, Table, Toolbar, useSearchParam } from "@/ui";

import { useOpener } from "../shared/Change";
import { matches, NoMatch, textColumn } from "../shared/Listing";
import { causeOf, concerns, problemPath, severityTone, titleOf, useProblems } from "../shared/problems";
import { Receivers } from "./Receivers";
import { SilenceForm, Silences } from "./Silences";

function Problems({ answer: { problems, counts } }: { answer: ListProblemsResponse }) {
  const [can, opener, project] = [useCan(), useOpener(), useProject()];
  const [search, setSearch] = useSearchParam("q");
  const rows = problems.filter(
    (row) => concerns(row, project) && matches(`${row.kind} ${row.object} ${row.title} ${row.cause}`, search),
  );
  const total = counts.reduce((sum, kind) => sum + kind.count + kind.silenced, 0);
  return (
    <>
      <Toolbar>
        <SearchInput label="Search problems" value={search} onChange={setSearch} />
        <span className="muted listing-count">
          {count(rows.length)} of {count(total)}
          {total > problems.length && "; only the first of each kind are listed"}
        </span>
      </Toolbar>
      <Table<Problem>
        fill
        wrap
        label="Problems"
        rows={rows}
        rowKey={({ key }) => key}
        columns={[
          {
            key: "severity",
            header: "Severity",
            width: 116,
            cell: ({ severity, silenced }) =>
              silenced ? (
                <Badge>Silenced</Badge>
              ) : (
                <Badge tone={severityTone(severity)}>{enumLabel(Severity, severity)}</Badge>
              ),
          },
          textColumn("Problem", titleOf, {
            grow: 1.4,
            cell: (row) => <Link href={problemPath(row)}>{titleOf(row)}</Link>,
          }),
          textColumn("Cause", causeOf, { grow: 2 }),
          {
            key: "remedy",
            header: "What to do",
            grow: 2,
            cell: ({ remedy, runbook }) => (
              <div>
                {sentence(remedy)}
                <p className="muted">{runbook}</p>
              </div>
            ),
          },
        ]}
        rowActions={(problem) => [
          can("host.update", "") && { label: "Silence…", onSelect: opener(SilenceForm, { problem }) },
        ]}
        empty={search ? <NoMatch onClear={() => setSearch("")} /> : <Empty icon={CircleCheck} title="No problems" />}
      />
    </>
  );
}

export default function ProblemsPage() {
  const { tab } = useParams();
  const [can, opener, query] = [useCan(), useOpener(), useProblems()];
  return (
    <Page
      fill
      title="Problems"
      subtitle="What is wrong, and who is notified."
      actions={
        tab === "silences" &&
        can("host.update", "") && (
          <Button variant="primary" icon={BellOff} onClick={opener(SilenceForm, {})}>
            Create silence
          </Button>
        )
      }
      tabs={[
        { label: "Problems", href: "/problems" },
        can("host.read", "") && {
          label: "Silences",
          href: "/problems/silences",
          count: query.data?.silences.length || undefined,
        },
        can("cluster.update", "") && { label: "Receivers", href: "/problems/receivers" },
      ]}
    >
      {tab === "receivers" ? (
        <Receivers />
      ) : (
        <Loaded query={query}>
          {(answer) => (tab === "silences" ? <Silences silences={answer.silences} /> : <Problems answer={answer} />)}
        </Loaded>
      )}
    </Page>
  );
}
