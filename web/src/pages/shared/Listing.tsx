import { ChevronDown, SearchX } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";

import { useCan, useProject } from "@/api";
import type { Meta } from "@/gen/berth/v1/common_pb";
import { count, labelsInput } from "@/lib/format";
import { hostPath, vmPath } from "@/lib/paths";
import {
  Button,
  type Column,
  Empty,
  Loaded,
  Menu,
  type MenuItem,
  None,
  SearchInput,
  Table,
  Time,
  Toolbar,
  useSearchParam,
} from "@/ui";

import "./shared.css";

/** Up to this many rows, long texts wrap. Clipped ones have only a tooltip, which neither a finger nor a key opens. */
const MAX_WRAPPED_ROWS = 50;

export interface Stored {
  meta?: Meta | undefined;
}

interface ListingProps<T> {
  label: string;
  query: { data: readonly T[] | undefined; error: unknown; refetch: () => unknown };
  columns: readonly (Column<T> | false)[];
  empty: ReactNode;
  /** Further text by which a row is found, besides its project, name and labels. */
  keywords?: (row: T) => string;
  rowActions?: (row: T) => readonly MenuItem[];
  filters?: ReactNode;
  pager?: ReactNode;
  /** Whether the rows are what the controller has found. */
  isSearched?: boolean;
}

export function matches(text: string, search: string): boolean {
  const lower = text.toLowerCase();
  return search
    .toLowerCase()
    .split(/\s+/)
    .every((word) => lower.includes(word));
}

export function keyOf({ meta }: Stored): string {
  return `${meta?.project}/${meta?.name}`;
}

/** The search and the table of a page that lists objects. */
export function Listing<T extends Stored>({
  label,
  query,
  columns,
  empty,
  keywords,
  rowActions,
  filters,
  pager,
  isSearched,
}: ListingProps<T>) {
  const [search, setSearch] = useSearchParam("q");
  const isFound = (row: T) =>
    matches(`${keyOf(row)} ${labelsInput(row.meta?.labels)} ${keywords?.(row) ?? ""}`, search);
  return (
    <Loaded query={query}>
      {(all) => {
        const rows = search && !isSearched ? all.filter(isFound) : all;
        const hasAny = all.length > 0 || isSearched || pager;
        const scope = isSearched ? "found" : search ? `of ${count(all.length)}` : "in all";
        return (
          <>
            {(hasAny || filters) && (
              <Toolbar>
                <SearchInput label={`Search ${label.toLowerCase()}`} value={search} onChange={setSearch} />
                {filters}
                <span className="muted listing-count">{`${count(rows.length)} ${pager ? "on this page" : scope}`}</span>
                {pager}
              </Toolbar>
            )}
            <Table
              fill
              wrap={rows.length <= MAX_WRAPPED_ROWS}
              label={label}
              columns={columns}
              rows={rows}
              rowKey={keyOf}
              rowActions={rowActions}
              empty={hasAny ? <NoMatch onClear={() => setSearch("")} /> : empty}
            />
          </>
        );
      }}
    </Loaded>
  );
}

export function NoMatch({ onClear }: { onClear: () => void }) {
  return (
    <Empty icon={SearchX} title="Nothing matches" action={<Button onClick={onClear}>Clear the search</Button>}>
      Check the spelling, or use fewer words.
    </Empty>
  );
}

export function nameColumn<T extends Stored>(href?: (row: T) => string): Column<T> {
  const cell = (row: T) => (href ? <Link href={href(row)}>{row.meta?.name}</Link> : <strong>{row.meta?.name}</strong>);
  return { key: "name", header: "Name", grow: 1.5, cell, sort: (row) => row.meta?.name ?? "" };
}

/** Left out while the side bar has chosen one project. */
export function useProjectColumn(): Column<Stored> | false {
  return useProject() === "" && textColumn<Stored>("Project", (row) => row.meta?.project ?? "");
}

export function textColumn<T>(header: string, text: (row: T) => string, more?: Partial<Column<T>>): Column<T> {
  return { key: header, header, cell: (row) => text(row) || <None />, sort: text, ...more };
}

export function numberColumn<T>(
  header: string,
  value: (row: T) => number | bigint | undefined,
  format = count,
  more?: Partial<Column<T>>,
): Column<T> {
  const cell = (row: T) => {
    const amount = value(row);
    return amount === undefined ? <None /> : format(amount);
  };
  return { key: header, header, width: 104, align: "end", cell, sort: (row) => value(row) ?? -1, ...more };
}

export function timeColumn<T>(
  header: string,
  ms: (row: T) => bigint | undefined,
  more?: Partial<Column<T>>,
): Column<T> {
  return {
    key: header,
    header,
    width: 124,
    align: "end",
    cell: (row) => (
      <span className="muted">
        <Time ms={ms(row)} />
      </span>
    ),
    sort: (row) => ms(row) ?? 0n,
    ...more,
  };
}

export const CREATED = timeColumn<Stored>("Created", (row) => row.meta?.createdAtMs, { optional: true });

export function HostLink({ name }: { name: string }) {
  const can = useCan();
  if (!name) return <None />;
  return can("host.read", "") ? <Link href={hostPath(name)}>{name}</Link> : name;
}

export function VmLink({
  project = "",
  name,
  qualified,
}: {
  project: string | undefined;
  name: string;
  qualified?: boolean;
}) {
  const can = useCan();
  if (!name) return <None />;
  const text = qualified ? `${project}/${name}` : name;
  return can("vm.read", project) ? <Link href={vmPath(project, name)}>{text}</Link> : text;
}

/** "a, b, c and 4 more" */
export function someOf(names: readonly string[], shown = 5, total = names.length): string {
  const first = names.slice(0, shown);
  return first.join(", ") + (total > first.length ? ` and ${count(total - first.length)} more` : "");
}

/** The actions of a row, on the page of its object. */
export function ActionsMenu({ items }: { items: readonly MenuItem[] }) {
  return (
    <Menu
      label="Actions"
      items={items}
      trigger={
        <Button>
          Actions <ChevronDown />
        </Button>
      }
    />
  );
}
