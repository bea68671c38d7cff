import { CircleAlert, Inbox, LoaderCircle, Lock, type LucideIcon, SearchX } from "lucide-react";
import type { ReactNode } from "react";

import { ApiError } from "@/api/error";
import { sentence } from "@/lib/format";

import { Button, LinkButton } from "./Button";
import "./states.css";
import { Notice } from "./status";
import { Code } from "./values";

interface EmptyProps {
  icon?: LucideIcon | undefined;
  title: string;
  action?: ReactNode;
  /** A command that does the same as the action. */
  command?: string | undefined;
  children?: ReactNode;
}

export function Empty({ icon: Icon = Inbox, title, action, command, children }: EmptyProps) {
  return (
    <div className="empty">
      <span className="empty-icon">
        <Icon />
      </span>
      <strong>{title}</strong>
      {children && <div className="empty-text">{children}</div>}
      {action && <div className="empty-action">{action}</div>}
      {command && <Code text={command} label="Command" />}
    </div>
  );
}

export function Loading({ text = "Loading…" }: { text?: string }) {
  return (
    <output className="loading">
      <LoaderCircle className="spin" />
      {text}
    </output>
  );
}

export function ErrorNotice({ error: cause }: { error: unknown }) {
  if (!cause) return null;
  const error = ApiError.from(cause);
  return (
    <Notice tone={error.outcomeUnknown ? "warn" : "bad"}>
      <p>
        {sentence(error.message)} {error.code && <span className="muted nowrap">{error.code}</span>}
      </p>
      {error.hint && <p className="muted">{sentence(error.hint)}</p>}
    </Notice>
  );
}

export function ErrorState({ error: cause, retry }: { error: unknown; retry?: (() => unknown) | undefined }) {
  const error = ApiError.from(cause);
  if (error.isForbidden) {
    return (
      <Empty icon={Lock} title="Your account may not see this">
        {sentence(error.message)} Choose another project, or ask an administrator for a role with this right.
      </Empty>
    );
  }
  if (error.isNotFound) {
    return (
      <Empty icon={SearchX} title="Not found" action={<LinkButton href="/">Go to the overview</LinkButton>}>
        {sentence(error.message)} It may have been deleted or renamed.
      </Empty>
    );
  }
  return (
    <Empty
      icon={CircleAlert}
      title="This could not be loaded"
      action={retry && <Button onClick={() => retry()}>Try again</Button>}
    >
      {sentence(error.message)} {error.hint && sentence(error.hint)} {error.code && `(${error.code})`}
    </Empty>
  );
}

interface LoadedProps<T> {
  query: { data: T | undefined; error: unknown; refetch: () => unknown };
  children: (data: T) => ReactNode;
}

/**
 * Shows the data of a query, or why there is none. While the cluster cannot be reached, the last data stays and the
 * frame says so; what was deleted or is no longer allowed disappears.
 */
export function Loaded<T>({ query: { data, error, refetch }, children }: LoadedProps<T>) {
  // A form within must outlive its session.
  const mayPass = ({ isTransient, endsSession }: ApiError) => isTransient || endsSession;
  if (error && (data === undefined || !mayPass(ApiError.from(error))))
    return <ErrorState error={error} retry={refetch} />;
  return data === undefined ? <Loading /> : children(data);
}
