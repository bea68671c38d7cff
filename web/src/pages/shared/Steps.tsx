import { Check, Ellipsis, X } from "lucide-react";

import "./Steps.css";

const STATES = {
  done: { tone: "good", Icon: Check, text: "Passed" },
  waits: { tone: "info", Icon: Ellipsis, text: "Not yet" },
  failed: { tone: "bad", Icon: X, text: "Failed" },
};

/** Steps that follow each other, each with its outcome. */
export function Steps({ steps }: { steps: readonly { name: string; state: keyof typeof STATES; message: string }[] }) {
  return (
    <ol className="steps">
      {steps.map(({ name, state, message }) => {
        const { tone, Icon, text } = STATES[state];
        return (
          <li key={name + message} data-tone={tone}>
            <span className="steps-mark">
              <Icon />
              <span className="sr-only">{text}</span>
            </span>
            <strong>{name}</strong>
            <span>{message}</span>
          </li>
        );
      })}
    </ol>
  );
}
