import type { ReactNode } from "react";

import { type Condition, ConditionStatus } from "@/gen/berth/v1/common_pb";
import { ago, dateTime, sentence, words } from "@/lib/format";
import { createStore, useStore } from "@/lib/store";

import { CopyButton } from "./Button";
import "./values.css";

export type Property = readonly [name: string, value: ReactNode] | false | "" | 0 | 0n | null | undefined;

export function None() {
  return <span className="muted">–</span>;
}

export function Properties({ items }: { items: readonly Property[] }) {
  return (
    <dl className="properties">
      {items
        .filter((item) => typeof item === "object" && item !== null)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value === "" || value === undefined || value === null || value === false ? <None /> : value}</dd>
          </div>
        ))}
    </dl>
  );
}

export function Labels({ labels = {} }: { labels: Record<string, string> | undefined }) {
  const entries = Object.entries(labels).toSorted(([a], [b]) => a.localeCompare(b));
  if (entries.length === 0) return <None />;
  return (
    <span className="labels">
      {entries.map(([key, value]) => (
        <span key={key} title={`${key}=${value}`}>
          <span className="muted">{key}=</span>
          {value}
        </span>
      ))}
    </span>
  );
}

/** One timer for all relative times. */
const clock = createStore(0);
setInterval(() => clock.set(clock.get() + 1), 15_000);

export function Time({ ms }: { ms: number | bigint | undefined }) {
  useStore(clock);
  if (!ms) return <None />;
  return (
    <time className="nowrap" dateTime={new Date(Number(ms)).toJSON()} title={dateTime(ms)}>
      {ago(ms)}
    </time>
  );
}

const ANSWERS: Partial<Record<ConditionStatus, string>> = {
  [ConditionStatus.TRUE]: "Yes",
  [ConditionStatus.FALSE]: "No",
};

/** Conditions have no colour, because "true" is good for some and bad for others. */
export function Conditions({ conditions }: { conditions: readonly Condition[] }) {
  if (conditions.length === 0) return <None />;
  return (
    <Properties
      items={conditions.map(({ kind, status, message, sinceMs }) => [
        words(kind),
        <>
          {ANSWERS[status] ?? "Unknown"}
          {sinceMs > 0 && (
            <span className="muted">
              {" · "}
              <Time ms={sinceMs} />
            </span>
          )}
          {message && <p className="muted">{sentence(message)}</p>}
        </>,
      ])}
    />
  );
}

export function Code({ text, label = "Text" }: { text: string; label?: string | undefined }) {
  return (
    <div className="code">
      <pre tabIndex={0} role="group" aria-label={label}>
        {/* A line must not break after the hyphens of an option. */}
        {text.split(/(--[\w-]+)/).map((part, index) =>
          index % 2 === 0 ? (
            part
          ) : (
            <span key={index} className="nowrap">
              {part}
            </span>
          ),
        )}
      </pre>
      <CopyButton text={text} label={`Copy ${label.toLowerCase()}`} />
    </div>
  );
}
