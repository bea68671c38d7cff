import { Dialog as Base } from "@base-ui/react/dialog";
import { X } from "lucide-react";
import { Fragment, type ReactNode, useId, useRef } from "react";

import { useSubmit } from "@/api/hooks";
import { createStore, useStore } from "@/lib/store";

import { Button, IconButton } from "./Button";
import { Equivalent, type EquivalentSteps } from "./Equivalent";
import { TextField, useFields } from "./fields";
import "./overlays.css";
import { ErrorNotice } from "./states";
import { Notice } from "./status";
import { toast } from "./toast";

const current = createStore<{ id: number; content: ReactNode } | undefined>(undefined);
let lastId = 0;

export const dialogs = {
  /** Shows a dialog in place of any other. It outlives the row or menu that opened it. */
  open(render: (close: () => void) => ReactNode): void {
    lastId += 1;
    const id = lastId;
    const close = () => {
      if (current.get()?.id === id) current.set(undefined);
    };
    current.set({ id, content: render(close) });
  },
  close: (): void => current.set(undefined),
};

export function useDialog(): typeof dialogs {
  return dialogs;
}

export function DialogHost() {
  const dialog = useStore(current);
  return dialog && <Fragment key={dialog.id}>{dialog.content}</Fragment>;
}

interface DialogProps {
  title: string;
  onClose: () => void;
  wide?: boolean | undefined;
  footer?: ReactNode;
  children?: ReactNode;
}

/** A modal dialog, which is open while it is mounted. A click beside it does not discard what was typed. */
export function Dialog({ title, onClose, wide, footer, children }: DialogProps) {
  const popup = useRef<HTMLDivElement>(null);
  const firstField = () =>
    popup.current?.querySelector<HTMLElement>(":is(input, select, textarea):enabled:not([hidden])") ?? true;
  return (
    <Base.Root open disablePointerDismissal onOpenChange={(open) => open || onClose()}>
      <Base.Portal>
        <Base.Backdrop className="scrim" />
        <Base.Popup ref={popup} className="dialog" data-wide={wide || undefined} initialFocus={firstField}>
          <div className="dialog-head">
            <Base.Title>{title}</Base.Title>
            <IconButton small icon={X} label="Close" onClick={onClose} />
          </div>
          <div className="dialog-body">{children}</div>
          {footer && <div className="dialog-foot">{footer}</div>}
        </Base.Popup>
      </Base.Portal>
    </Base.Root>
  );
}

interface FormDialogProps extends Omit<DialogProps, "footer"> {
  /** Text of the button. */
  submit: string;
  onSubmit: () => Promise<unknown>;
  /** Text of the toast after success. */
  done?: string | undefined;
  /** The caller shows what follows, instead of the dialog closing after success. */
  staysOpen?: boolean | undefined;
  invalid?: boolean | undefined;
  danger?: boolean | undefined;
  equivalent?: EquivalentSteps | undefined;
}

export function FormDialog({
  submit,
  onSubmit,
  done,
  staysOpen,
  invalid,
  danger,
  equivalent,
  children,
  ...dialog
}: FormDialogProps) {
  const id = useId();
  const { run, busy, error, formRef } = useSubmit(async () => {
    await onSubmit();
    if (done) toast.success(done);
    if (!staysOpen) dialog.onClose();
  });
  const footer = (
    <>
      {error && <ErrorNotice error={error} />}
      <Button onClick={dialog.onClose}>{busy ? "Close" : "Cancel"}</Button>
      <Button type="submit" form={id} variant={danger ? "danger" : "primary"} busy={busy} disabled={invalid}>
        {submit}
      </Button>
    </>
  );
  return (
    <Dialog {...dialog} footer={footer}>
      <form
        id={id}
        ref={formRef}
        className="form"
        onSubmit={(event) => {
          event.preventDefault();
          event.stopPropagation();
          if (!invalid) run();
        }}
      >
        {children}
      </form>
      {equivalent && <Equivalent steps={invalid && !danger ? [] : equivalent} />}
    </Dialog>
  );
}

interface ConfirmProps extends Pick<
  FormDialogProps,
  "title" | "onClose" | "done" | "staysOpen" | "danger" | "invalid" | "equivalent" | "children"
> {
  /** Text of the button. */
  action: string;
  /** What cannot be brought back afterwards. */
  loses?: readonly (string | false | undefined)[] | undefined;
  /** Text that must be typed before the button works. */
  typeName?: string | undefined;
  onConfirm: () => Promise<unknown>;
}

export function Confirm({
  action,
  loses = [],
  typeName,
  onConfirm,
  danger = true,
  invalid,
  children,
  ...dialog
}: ConfirmProps) {
  const form = useFields({ typed: "" });
  const lost = loses.filter((text) => typeof text === "string");
  const unconfirmed = typeName !== undefined && form.values.typed.trim() !== typeName;
  return (
    <FormDialog {...dialog} submit={action} danger={danger} onSubmit={onConfirm} invalid={invalid || unconfirmed}>
      {typeof children === "string" || Array.isArray(children) ? <div className="prose">{children}</div> : children}
      {lost.length > 0 && (
        <Notice tone="bad" title="What is lost">
          <ul>
            {lost.map((text) => (
              <li key={text}>{text}</li>
            ))}
          </ul>
        </Notice>
      )}
      {typeName !== undefined && <TextField mono label={`Type “${typeName}” to confirm`} {...form.bind("typed")} />}
    </FormDialog>
  );
}
