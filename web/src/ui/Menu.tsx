import { Menu as Base } from "@base-ui/react/menu";
import { Ellipsis, type LucideIcon } from "lucide-react";
import type { ReactElement } from "react";

import { IconButton } from "./Button";
import "./overlays.css";

/** An entry of a menu. Falsy ones are left out, so that `can(...) && {...}` works. */
export type MenuItem =
  | {
      label: string;
      onSelect: () => unknown;
      icon?: LucideIcon | undefined;
      danger?: boolean | undefined;
      disabled?: boolean | undefined;
    }
  | false
  | null
  | undefined;

interface MenuProps {
  label: string;
  items: readonly MenuItem[];
  /** A button that opens the menu; by default three dots. */
  trigger?: ReactElement | undefined;
  small?: boolean | undefined;
  /** What gets the focus when the menu closes; by default its button. */
  finalFocus?: (() => HTMLElement | null) | undefined;
}

export function Menu({ label, items, trigger, small, finalFocus }: MenuProps) {
  const shown = items.filter((item) => !!item);
  if (shown.length === 0) return null;
  return (
    <Base.Root modal={false}>
      <Base.Trigger render={trigger ?? <IconButton icon={Ellipsis} label={label} small={small} />} />
      <Base.Portal>
        <Base.Positioner align="end" sideOffset={4} className="menu-positioner">
          <Base.Popup className="menu" aria-label={label} finalFocus={finalFocus}>
            {shown.map(({ label: text, onSelect, icon: Icon, danger, disabled }) => (
              <Base.Item
                key={text}
                className="menu-item"
                data-danger={danger || undefined}
                disabled={disabled ?? false}
                onClick={() => void onSelect()}
              >
                {Icon && <Icon />}
                {text}
              </Base.Item>
            ))}
          </Base.Popup>
        </Base.Positioner>
      </Base.Portal>
    </Base.Root>
  );
}
