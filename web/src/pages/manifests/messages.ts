// Reads what the command line has printed beside its output, and words it for a browser.
import { remedy, withoutFlags } from "@/lib/advice";

export interface Message {
  tone: "bad" | "warn" | "info";
  code: string | undefined;
  text: string;
  details: string[];
}

const PHRASES: readonly (readonly [RegExp, string])[] = [
  [/\bstandard input:(\d+):(\d+)/, "line $1, column $2"],
  [/\bstandard input\b/, "the text"],
  [/repeat the command/, "apply the text again"],
  [/^hint: add --restart/, "hint: tick “Restart VMs if a change needs it”"],
  [/^hint: log in again to confirm it/, "hint: take it out of the text, and change it on its own page"],
  [/move it with 'berth volume move [^']*'/, "move it on its own page"],
  [/let it join with 'berth host add [^']*'/, "add it on the page Hosts"],
  [/ and see 'berth pool show .*/, ", or delete the pool"],
  [/: see 'berth kubeconfig[^']*'/, ""],
];

export function readMessages(printed: string): Message[] {
  const messages: Message[] = [];
  // The page has a lower limit, and its own warning.
  const lines = printed.split("\n").filter((line) => line.trim() && !line.startsWith("warning: a manifest may have"));
  for (const line of lines) {
    const worded = PHRASES.reduce((text, [phrase, other]) => text.replace(phrase, other), line);
    const [, label, code, text = ""] = /^(?:(error|warning|hint)(?:\[(BE-\d+)\])?: )?\s*(.*)/s.exec(worded) ?? [];
    const last = messages.at(-1);
    if (last && (label === "hint" || line.startsWith(" "))) {
      const detail = label ? remedy(last.code, text) : withoutFlags(text);
      if (detail) last.details.push(detail);
    } else {
      const tone = label === "error" ? "bad" : label === "warning" ? "warn" : "info";
      messages.push({ tone, code, text: withoutFlags(text), details: [] });
    }
  }
  return messages;
}
