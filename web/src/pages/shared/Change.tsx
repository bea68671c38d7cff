// Dialogs that send one request. The command and manifest that they show are made from that same request.
import type { DescMessage, DescMethodUnary, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import type { ComponentProps, ComponentType } from "react";

import { call, step } from "@/api";
import { Confirm, FormDialog, useDialog } from "@/ui";

import { attempt } from "./read";

export interface Closable {
  onClose: () => void;
}

interface Request<I extends DescMessage, O extends DescMessage> {
  method: DescMethodUnary<I, O>;
  /** May throw `Incomplete`, which disables the button. */
  request: () => NoInfer<MessageInitShape<I>>;
  after?: ((answer: NoInfer<MessageShape<O>>) => void) | undefined;
}

function prepare<I extends DescMessage, O extends DescMessage>({ method, request, after }: Request<I, O>) {
  const input = attempt(request);
  return {
    invalid: input === undefined,
    equivalent: [input && step(method, input)],
    send: async () => {
      const answer = await call(method, request());
      after?.(answer);
    },
  };
}

type FormProps = Omit<ComponentProps<typeof FormDialog>, "onSubmit" | "invalid" | "equivalent">;

export function ChangeForm<I extends DescMessage, O extends DescMessage>({
  method,
  request,
  after,
  ...props
}: FormProps & Request<I, O>) {
  const { send, ...state } = prepare({ method, request, after });
  return <FormDialog {...props} {...state} onSubmit={send} />;
}

type ConfirmProps = Omit<ComponentProps<typeof Confirm>, "onConfirm" | "invalid" | "equivalent">;

export function ConfirmChange<I extends DescMessage, O extends DescMessage>({
  method,
  request,
  after,
  ...props
}: ConfirmProps & Request<I, O>) {
  const { send, ...state } = prepare({ method, request, after });
  return <Confirm {...props} {...state} onConfirm={send} />;
}

/** `onClick={opener(CreateVolume, {})}` */
export function useOpener() {
  const dialog = useDialog();
  return <P extends Closable>(Content: ComponentType<P>, props: NoInfer<Omit<P, "onClose">>) =>
    () =>
      dialog.open((onClose) => <Content {...({ ...props, onClose } as P)} />);
}
