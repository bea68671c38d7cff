import { ArrowDown, ArrowUp } from "lucide-react";
import { type ReactNode, useEffect, useLayoutEffect, useMemo, useRef, useState } from "react";

import { compare, visibleRange } from "@/lib/rows";
import { useMedia } from "@/lib/hooks";

import { Menu, type MenuItem } from "./Menu";
import { Empty } from "./states";
import "./Table.css";

const ROW_HEIGHT = 42;

export interface Column<T> {
  key: string;
  header: ReactNode;
  cell: (row: T) => ReactNode;
  /** Fixed width in pixels. Other columns share the rest, in proportion to `grow`. */
  width?: number | undefined;
  grow?: number | boolean | undefined;
  align?: "end" | undefined;
  /** The value by which a `Table` sorts. */
  sort?: ((row: T) => string | number | bigint) | undefined;
  /** Whether the server sorts a `VirtualTable` by this column. */
  sortable?: boolean | undefined;
  /** Hidden at tablet width. */
  optional?: boolean | undefined;
}

export interface Order {
  key: string;
  descending: boolean;
}

interface SharedProps<T> {
  label: string;
  columns: readonly (Column<T> | false | undefined)[];
  rowKey: (row: T) => string;
  empty?: ReactNode;
  /** Takes the remaining height of a `Page` with `fill`. */
  fill?: boolean | undefined;
  /** Lets long texts wrap. Rows then differ in height and are all rendered, so use it only for bounded lists. */
  wrap?: boolean | undefined;
  rowActions?: ((row: T) => readonly MenuItem[]) | undefined;
  isSelected?: ((row: T) => boolean) | undefined;
}

/** A table of rows that are all in memory. */
export function Table<T>({ rows, ...shared }: SharedProps<T> & { rows: readonly T[] }) {
  const [order, setOrder] = useState<Order>();
  const value = shared.columns.filter((column) => !!column).find((column) => column.key === order?.key)?.sort;
  const sorted = useMemo(
    () => (value ? rows.toSorted((a, b) => compare(value(a), value(b)) * (order?.descending ? -1 : 1)) : rows),
    [rows, value, order],
  );
  return (
    <VirtualTable {...shared} count={sorted.length} rowAt={(index) => sorted[index]} order={order} onOrder={setOrder} />
  );
}

interface VirtualProps<T> extends SharedProps<T> {
  count: number;
  /** Undefined while the row is being loaded. */
  rowAt: (index: number) => T | undefined;
  /** Reports the rows that are rendered, `end` exclusive. */
  onRange?: ((start: number, end: number) => void) | undefined;
  order?: Order | undefined;
  onOrder?: ((order: Order) => void) | undefined;
  /** The table scrolls to its top when this changes. */
  resetKey?: string | undefined;
}

/** A table that renders only the rows in view, so its cost does not depend on their number. */
export function VirtualTable<T>(props: VirtualProps<T>) {
  const { label, count, rowAt, rowKey, rowActions, isSelected, onRange, order, onOrder, fill, wrap, resetKey } = props;
  const narrow = useMedia("(width < 1100px)");
  const columns = props.columns.filter((column) => !!column).filter((column) => !(narrow && column.optional));
  const scroller = useRef<HTMLDivElement>(null);
  const [firstVisible, setFirstVisible] = useState(0);
  const [height, setHeight] = useState(window.innerHeight);

  const isEmpty = count === 0;
  useLayoutEffect(() => {
    const element = scroller.current;
    if (!element) return undefined;
    element.scrollTop = 0;
    setFirstVisible(0);
    const observer = new ResizeObserver(() => setHeight(element.clientHeight));
    observer.observe(element);
    return () => observer.disconnect();
  }, [isEmpty, resetKey]);

  const [start, end] = wrap ? [0, count] : visibleRange(firstVisible, Math.ceil(height / ROW_HEIGHT), count);
  useEffect(() => onRange?.(start, end), [onRange, start, end]);

  if (isEmpty) {
    return (
      <div className="table" data-fill={fill || undefined} data-empty>
        {typeof props.empty === "object" ? (
          props.empty
        ) : (
          <Empty title={props.empty ? String(props.empty) : "Nothing here yet"} />
        )}
      </div>
    );
  }

  const tracks = columns.map(({ width, grow }) =>
    width ? `${width}px` : `minmax(96px, ${grow === true ? 2 : grow || 1}fr)`,
  );
  const layout = {
    gridTemplateColumns: [...tracks, ...(rowActions ? ["44px"] : [])].join(" "),
    minWidth: columns.reduce((sum, { width }) => sum + (width ?? 96), rowActions ? 60 : 16),
  };
  const rowStyle = { ...layout, [wrap ? "minHeight" : "height"]: ROW_HEIGHT };
  const seen = new Set<string>();

  const renderRow = (index: number) => {
    const row = rowAt(index);
    // Rows keep their key when they move, so that an open menu stays with its object.
    const own = row === undefined ? undefined : rowKey(row);
    const key = own === undefined || seen.has(own) ? `#${index}` : own;
    seen.add(key);
    return (
      <div
        key={key}
        role="row"
        aria-rowindex={index + 2}
        data-selected={(row !== undefined && isSelected?.(row)) || undefined}
        style={rowStyle}
      >
        {columns.map((column) => (
          <div key={column.key} role="cell" className="cell" data-align={column.align} onPointerEnter={revealClipped}>
            {row === undefined ? <span className="skeleton" /> : column.cell(row)}
          </div>
        ))}
        {rowActions && (
          <div role="cell" className="cell-actions">
            {row !== undefined && <Menu small label="Actions" items={rowActions(row)} />}
          </div>
        )}
      </div>
    );
  };

  return (
    <div
      ref={scroller}
      className="table"
      role="table"
      aria-label={label}
      aria-rowcount={count + 1}
      tabIndex={0}
      data-fill={fill || undefined}
      data-wrap={wrap || undefined}
      onScroll={(event) => setFirstVisible(Math.floor(event.currentTarget.scrollTop / ROW_HEIGHT))}
    >
      <div role="rowgroup" className="table-head" style={{ minWidth: layout.minWidth }}>
        <div role="row" aria-rowindex={1} style={layout}>
          {columns.map((column) => (
            <Header key={column.key} column={column} order={order} onOrder={onOrder} />
          ))}
          {rowActions && (
            <div role="columnheader">
              <span className="sr-only">Actions</span>
            </div>
          )}
        </div>
      </div>
      <div role="rowgroup" style={{ paddingTop: start * ROW_HEIGHT, paddingBottom: (count - end) * ROW_HEIGHT }}>
        {Array.from({ length: end - start }, (_, offset) => renderRow(start + offset))}
      </div>
    </div>
  );
}

/** Text that does not fit into its cell becomes a tooltip. */
function revealClipped({ currentTarget: cell }: { currentTarget: HTMLElement }): void {
  cell.title = cell.scrollWidth > cell.clientWidth ? cell.innerText : "";
}

function Header<T>({ column, order, onOrder }: { column: Column<T> } & Pick<VirtualProps<T>, "order" | "onOrder">) {
  const active = order?.key === column.key ? order : undefined;
  return (
    <div
      role="columnheader"
      className="cell"
      data-align={column.align}
      aria-sort={active && (active.descending ? "descending" : "ascending")}
    >
      {column.sort || column.sortable ? (
        <button type="button" onClick={() => onOrder?.({ key: column.key, descending: active?.descending === false })}>
          {column.header}
          {active && (active.descending ? <ArrowDown /> : <ArrowUp />)}
        </button>
      ) : (
        column.header || <span className="sr-only">{column.key}</span>
      )}
    </div>
  );
}
