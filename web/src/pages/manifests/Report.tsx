import { memo } from "react";

import { sentence } from "@/lib/format";
import { Code, Notice, Stack } from "@/ui";

import { readMessages } from "./messages";

/** More of one tone become one text that scrolls. */
const MAX_NOTICES = 5;
const TONES = [
  ["info", "Notes"],
  ["bad", "Errors"],
  ["warn", "Warnings"],
] as const;

/** What a run has printed. */
export const Report = memo(function Report({ messages, output }: { messages: string; output?: string }) {
  const byTone = Map.groupBy(readMessages(messages), ({ tone }) => tone);
  return (
    <Stack gap={3}>
      {TONES.map(([tone, label]) => {
        const all = byTone.get(tone) ?? [];
        if (all.length > MAX_NOTICES) {
          const lines = all.map(({ text, details, code = "" }) =>
            [...[text, ...details].map(sentence), code].join(" "),
          );
          return (
            <Notice key={tone} tone={tone} title={label}>
              <Code label={label} text={lines.join("\n")} />
            </Notice>
          );
        }
        return all.map(({ code, text, details }, index) => (
          <Notice key={index} tone={tone}>
            <p>
              {sentence(text)} {code && <span className="muted nowrap">{code}</span>}
            </p>
            {details.length > 0 && <p className="muted">{details.map(sentence).join(" ")}</p>}
          </Notice>
        ));
      })}
      {output && <Code label="Objects" text={output} />}
    </Stack>
  );
});
