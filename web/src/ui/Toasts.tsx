import { X } from "lucide-react";
import { createPortal } from "react-dom";

import { useStore } from "@/lib/store";

import { IconButton } from "./Button";
import "./overlays.css";
import { TONE_ICONS } from "./status";
import { dismiss, toasts } from "./toast";

export function Toasts() {
  // Outside the page, so that they stay readable above the scrim of a dialog.
  return createPortal(
    <div className="toasts" aria-live="polite">
      {useStore(toasts).map(({ id, tone, text, detail }) => {
        const Icon = TONE_ICONS[tone];
        return (
          <div key={id} className="toast" data-tone={tone}>
            <Icon />
            <div>
              <p>{text}</p>
              {detail && <p className="muted">{detail}</p>}
            </div>
            <IconButton small icon={X} label="Dismiss" onClick={() => dismiss(id)} />
          </div>
        );
      })}
    </div>,
    document.body,
  );
}
