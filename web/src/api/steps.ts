import {
  create,
  type DescMessage,
  type DescMethodUnary,
  type Message,
  type MessageInitShape,
} from "@bufbuild/protobuf";

import { toast } from "@/ui/toast";

import { call } from "./call";

/** One request of a form. The same steps are sent, and shown as command and manifest. */
export interface Step {
  method: DescMethodUnary;
  request: Message;
}

export function step<I extends DescMessage>(method: DescMethodUnary<I>, input: MessageInitShape<I>): Step {
  return { method, request: create(method.input, input) };
}

/** Shows the warnings of an answer, if it has any. */
export function showWarnings(answer: Message & { warnings?: string[] }): void {
  for (const warning of answer.warnings ?? []) toast.warning(warning);
}

/** Sends the steps in their order, and shows the warnings of their answers. The first error ends it. */
export async function perform(steps: readonly (Step | false | undefined)[]): Promise<void> {
  for (const { method, request } of steps.filter((present) => !!present)) {
    showWarnings(await call(method, request));
  }
}
