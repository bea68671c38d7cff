import { CircleAlert, CircleCheck, Info, LoaderCircle, type LucideIcon, TriangleAlert } from "lucide-react";
import type { ReactNode } from "react";

import { percent } from "@/lib/format";

import "./status.css";

export type Tone = "good" | "warn" | "bad" | "info" | "neutral";

export const TONE_ICONS: Record<Tone, LucideIcon> = {
  good: CircleCheck,
  warn: TriangleAlert,
  bad: CircleAlert,
  info: Info,
  neutral: Info,
};

interface BadgeProps {
  tone?: Tone | undefined;
  /** The state is about to change by itself. */
  busy?: boolean | undefined;
  title?: string | undefined;
  children: ReactNode;
}

export function Badge({ tone = "neutral", busy, title, children }: BadgeProps) {
  return (
    <span className="badge" data-tone={tone} title={title}>
      {busy ? <LoaderCircle className="spin" /> : <span className="badge-dot" />}
      {children}
    </span>
  );
}

interface NoticeProps {
  tone?: Tone | undefined;
  title?: ReactNode;
  action?: ReactNode;
  children?: ReactNode;
}

export function Notice({ tone = "info", title, action, children }: NoticeProps) {
  const Icon = TONE_ICONS[tone];
  return (
    <div className="notice" data-tone={tone} role={tone === "bad" ? "alert" : undefined}>
      <Icon />
      <div className="notice-text">
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
      {action}
    </div>
  );
}

interface MeterProps {
  label: string;
  value: number | bigint;
  max: number | bigint;
  text?: ReactNode;
  /** By default a meter warns from 85 % and above 100 %. */
  tone?: Tone | undefined;
}

/** How much of something is used. In a table, the column names it and the label is only read aloud. */
export function Meter({ label, value, max, text, tone }: MeterProps) {
  const share = max > 0 ? Number(value) / Number(max) : 0;
  const level = share > 1 ? "bad" : share >= 0.85 ? "warn" : undefined;
  return <Bar kind="meter" label={label} share={share} text={text ?? percent(value, max)} tone={tone ?? level} />;
}

/** How far something has come, from 0 to 1; without a value, only that it is under way. */
export function Progress({ label, value, text }: { label: string; value?: number | undefined; text?: ReactNode }) {
  const share = value !== undefined && Number.isFinite(value) ? value : undefined;
  return (
    <Bar kind="progressbar" label={label} share={share} text={text ?? (share !== undefined && percent(share, 1))} />
  );
}

interface BarProps {
  kind: "meter" | "progressbar";
  label: string;
  share: number | undefined;
  text: ReactNode;
  tone?: Tone | undefined;
}

function Bar({ kind, label, share, text, tone }: BarProps) {
  const filled = share === undefined ? undefined : Math.min(Math.max(share, 0), 1) * 100;
  return (
    <div className="bar">
      <span className="bar-label" aria-hidden>
        {label}
      </span>
      <span className="bar-text">{text}</span>
      <div className="bar-track" role={kind} aria-label={label} aria-valuenow={filled && Math.round(filled)}>
        <div data-tone={tone} data-unknown={filled === undefined || undefined} style={{ width: `${filled ?? 30}%` }} />
      </div>
    </div>
  );
}
