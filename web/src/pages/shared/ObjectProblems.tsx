import { sentence } from "@/lib/format";
import { Notice } from "@/ui";

import { causeOf, severityTone, titleOf, useProblems } from "./problems";

/** What is wrong with one object, if anything. `object` is `NAME` or `PROJECT/NAME`. */
export function ObjectProblems({ kind, object }: { kind: string; object: string }) {
  return useProblems({ objectKind: kind, object }).data?.problems.map((problem) => (
    <Notice
      key={problem.key}
      tone={severityTone(problem.severity)}
      title={titleOf(problem) + (problem.silenced ? " (silenced)" : "")}
    >
      <p>{causeOf(problem)}</p>
      <p className="muted">{sentence(problem.remedy)}</p>
    </Notice>
  ));
}
