import { ChevronRight } from "lucide-react";
import { type ReactNode, useEffect } from "react";
import { Link, useLocation } from "wouter";

import { count as formatCount } from "@/lib/format";

import "./layout.css";
import type { Tone } from "./status";

export interface Tab {
  label: string;
  href: string;
  count?: number | bigint | undefined;
}

interface PageProps {
  title: string;
  subtitle?: ReactNode;
  crumbs?: readonly { label: string; href: string }[] | undefined;
  badge?: ReactNode;
  actions?: ReactNode;
  tabs?: readonly (Tab | false | undefined)[] | undefined;
  /** The page does not scroll: a child with `fill` takes the remaining height. */
  fill?: boolean | undefined;
  children?: ReactNode;
}

export function useTitle(title: string): void {
  useEffect(() => {
    document.title = `${title} · Berth`;
  }, [title]);
}

export function Page({ title, subtitle, crumbs, badge, actions, tabs, fill, children }: PageProps) {
  useTitle(title);
  return (
    <div className="page" data-fill={fill || undefined}>
      <header className="page-head">
        {crumbs && (
          <nav className="crumbs" aria-label="Breadcrumb">
            {crumbs.map(({ label, href }) => (
              <span key={href}>
                <Link href={href}>{label}</Link>
                <ChevronRight />
              </span>
            ))}
          </nav>
        )}
        <div className="page-title">
          <div>
            <Row gap={3} wrap>
              <h1>{title}</h1>
              {badge}
            </Row>
            {subtitle && <div className="page-subtitle">{subtitle}</div>}
          </div>
          {actions && <Row wrap>{actions}</Row>}
        </div>
        {tabs && <Tabs tabs={tabs.filter((tab) => !!tab)} />}
      </header>
      {children}
    </div>
  );
}

/** Tabs are links, so each has a URL. The one with the longest matching path is the current one. */
function Tabs({ tabs }: { tabs: readonly Tab[] }) {
  const [location] = useLocation();
  const matching = tabs.filter(({ href }) => `${location}/`.startsWith(`${href.split("?")[0]}/`));
  const selected = matching.toSorted((a, b) => b.href.length - a.href.length)[0] ?? tabs[0];
  return (
    <nav className="tabs" aria-label="Sections">
      {tabs.map((tab) => (
        <Link key={tab.href} href={tab.href} aria-current={tab === selected ? "page" : undefined}>
          {tab.label}
          {tab.count !== undefined && <span className="tab-count">{formatCount(tab.count)}</span>}
        </Link>
      ))}
    </nav>
  );
}

interface CardProps {
  title?: ReactNode;
  description?: ReactNode;
  actions?: ReactNode;
  /** No padding, for a table or list that reaches the edges. */
  flush?: boolean | undefined;
  children?: ReactNode;
}

export function Card({ title, description, actions, flush, children }: CardProps) {
  return (
    <section className="card" data-flush={flush || undefined}>
      {(title || actions) && (
        <div className="card-head">
          <div>
            {title && <h2>{title}</h2>}
            {description && <p className="muted">{description}</p>}
          </div>
          {actions && <Row>{actions}</Row>}
        </div>
      )}
      <div className="card-body">{children}</div>
    </section>
  );
}

interface FlowProps {
  /** A step of the spacing scale, 1 to 8. */
  gap?: number | undefined;
  children?: ReactNode;
}

export function Stack({ gap = 4, children }: FlowProps) {
  return (
    <div className="stack" style={{ gap: `var(--s${gap})` }}>
      {children}
    </div>
  );
}

export function Row({ gap = 2, wrap, between, children }: FlowProps & { wrap?: boolean; between?: boolean }) {
  return (
    <div
      className="row"
      data-wrap={wrap || undefined}
      data-between={between || undefined}
      style={{ gap: `var(--s${gap})` }}
    >
      {children}
    </div>
  );
}

/** As many equal columns of at least `min` pixels as fit. */
export function Grid({ min = 320, children }: { min?: number; children?: ReactNode }) {
  return (
    <div className="grid" style={{ gridTemplateColumns: `repeat(auto-fit, minmax(min(${min}px, 100%), 1fr))` }}>
      {children}
    </div>
  );
}

export function Toolbar({ children }: { children?: ReactNode }) {
  return <div className="toolbar">{children}</div>;
}

interface StatProps {
  label: string;
  value: ReactNode;
  detail?: ReactNode;
  href?: string | undefined;
  tone?: Tone | undefined;
}

export function Stat({ label, value, detail, href, tone }: StatProps) {
  const content = (
    <>
      <span className="stat-label">{label}</span>
      <span className="stat-value" data-tone={tone}>
        {value}
      </span>
      {detail && <div className="muted">{detail}</div>}
    </>
  );
  return href ? (
    <Link href={href} className="card stat">
      {content}
    </Link>
  ) : (
    <div className="card stat">{content}</div>
  );
}
