import { toBinary, toJsonString } from "@bufbuild/protobuf";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ChevronRight } from "lucide-react";
import { useState } from "react";

import { call } from "@/api/call";
import type { Step } from "@/api/steps";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { useSettled } from "@/lib/hooks";

import "./Equivalent.css";
import { Segmented } from "./fields";
import { ErrorNotice } from "./states";
import { Code } from "./values";

export type EquivalentSteps = readonly (Step | false | undefined)[];

/** A form as the `berth` command and the manifest that do the same. The controller writes both. */
export function Equivalent({ steps, open = false }: { steps: EquivalentSteps; open?: boolean }) {
  const [isOpen, setOpen] = useState(open);
  return (
    <details className="equivalent" open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <ChevronRight />
        As command or manifest
      </summary>
      {isOpen && <Texts steps={steps.filter((present) => !!present)} />}
    </details>
  );
}

function keyOf(steps: readonly Step[]): string {
  try {
    return steps.map(({ method, request }) => method.name + toJsonString(method.input, request)).join();
  } catch {
    // A half-typed number cannot be encoded.
    return "";
  }
}

function Texts({ steps: typed }: { steps: readonly Step[] }) {
  const [chosen, choose] = useState("command");
  const steps = useSettled(typed, keyOf(typed), 200);
  const key = keyOf(steps);
  const { data, error } = useQuery({
    queryKey: ["equivalent", key],
    queryFn: ({ signal }) =>
      Promise.all(
        steps.map(({ method, request }) =>
          call(
            BrowseService.method.describeRequest,
            { method: method.name, request: toBinary(method.input, request) },
            { signal },
          ),
        ),
      ),
    enabled: key !== "",
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  if (key === "") return <p className="muted">Complete the form to see them.</p>;
  if (error) return <ErrorNotice error={error} />;
  if (!data) return <p className="muted">Loading…</p>;

  // Half of the steps would not do the same.
  const join = (texts: string[], separator: string) =>
    texts.includes("") ? "" : texts.map((text) => text.trimEnd()).join(separator);
  const commands = data.map((texts) => texts.command);
  const manifests = data.map((texts) => texts.manifest);
  const forms = [
    { value: "command", label: "Command", text: join(commands, "\n") },
    { value: "manifest", label: "Manifest", text: join(manifests, "\n---\n") },
  ].filter(({ text }) => text);
  const shown = forms.find(({ value }) => value === chosen) ?? forms[0];
  if (!shown) return <p className="muted">No single command does the same.</p>;
  return (
    <div className="equivalent-texts">
      {forms.length > 1 && <Segmented label="Show as" value={shown.value} onChange={choose} options={forms} />}
      <Code text={shown.text} label={shown.label} />
    </div>
  );
}
