import {
  create,
  type DescMessage,
  type DescMethodUnary,
  type Message,
  type MessageInitShape,
} from "@bufbuild/protobuf";

import { call } from "./call";

/** One request of a form. The same steps are sent, and shown as command and manifest. */
export interface Step {
  method: DescMethodUnary;
  request: Message;
}

export function step<I extends DescMessage>(method: DescMethodUnary<I>, input: MessageInitShape<I>): Step {
  return { method, request: create(method.input, input) };
}

/** Sends the steps in their order. The first error ends it. */
export async function perform(steps: readonly (Step | false | undefined)[]): Promise<void> {
  for (const { method, request } of steps.filter((present) => !!present)) {
    await call(method, request);
  }
}
