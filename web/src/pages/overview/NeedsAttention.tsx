import { CircleCheck } from "lucide-react";
import { Link } from "wouter";

import { useProject } from "@/api";
import { type ListProblemsResponse, Severity } from "@/gen/berth/v1/problem_pb";
import { count, enumLabel, plural, words } from "@/lib/format";
import { Card, Empty, LinkButton, Loaded, TONE_ICONS } from "@/ui";

import { groupBy } from "../shared/groupBy";
import { causeOf, concerns, problemPath, severityTone, titleOf, useProblems } from "../shared/problems";

const SHOWN_OF_A_KIND = 3;

function Kinds({ answer: { problems, counts } }: { answer: ListProblemsResponse }) {
  const project = useProject();
  const open = problems.filter((problem) => !problem.silenced && concerns(problem, project));
  const total = (of: typeof counts) => of.reduce((sum, kind) => sum + kind.count, 0);
  if (open.length === 0) {
    const others = counts.reduce((sum, { silenced }) => sum + silenced, total(counts));
    return (
      <Empty icon={CircleCheck} title={others > 0 ? "Nothing to show here" : "All is well"}>
        {others > 0
          ? `Silenced, or elsewhere in the cluster: ${plural(others, "problem")}.`
          : "Lost hosts, failing VMs and full pools would appear here."}
      </Empty>
    );
  }
  return groupBy(open, ({ kind }) => kind).map(([kind, members]) => {
    const severity = members[0]?.severity ?? Severity.WARNING;
    const Icon = TONE_ICONS[severityTone(severity)];
    const more = (project ? members.length : total(counts.filter((other) => other.kind === kind))) - SHOWN_OF_A_KIND;
    return (
      <div key={kind} className="attention" data-tone={severityTone(severity)}>
        <Icon role="img" aria-label={enumLabel(Severity, severity)} />
        <div>
          <h3>{words(kind)}</h3>
          {members.slice(0, SHOWN_OF_A_KIND).map((problem) => (
            <p key={problem.key}>
              <Link href={problemPath(problem)}>{titleOf(problem)}</Link>. {causeOf(problem)}
            </p>
          ))}
          {more > 0 && <p>and {count(more)} more</p>}
        </div>
        <LinkButton small href={`/problems?q=${encodeURIComponent(kind)}`}>
          What to do
        </LinkButton>
      </div>
    );
  });
}

export function NeedsAttention() {
  return (
    <Card flush title="Needs attention">
      <Loaded query={useProblems()}>{(answer) => <Kinds answer={answer} />}</Loaded>
    </Card>
  );
}
