// What the serial console and the screen share: state, tool bar and full screen.
import { ClipboardPaste, Keyboard, Maximize, Minimize } from "lucide-react";
import { type KeyboardEvent, type ReactNode, type RefObject, useEffect, useRef, useState } from "react";

import { sentence } from "@/lib/format";
import { Badge, Button, ErrorNotice, Menu, type MenuItem, Row, toast } from "@/ui";

import type { Link } from "./attach";
import "./consoles.css";

interface ConsoleFrameProps {
  label: string;
  link: Link;
  /** Replaces the state of the link, such as "Not running". */
  idle?: string | false | undefined;
  /** Whether input reaches the guest. */
  writable: boolean;
  keys: readonly MenuItem[];
  onPaste: () => void;
  /** Called when Ctrl+] has taken the focus from the guest. */
  onLeave?: () => void;
  viewRef: RefObject<HTMLDivElement | null>;
  notice?: ReactNode;
  overlay?: ReactNode;
}

/** Chromium can pass Escape and its own shortcuts to a page in full screen. */
const keyboard = (navigator as { keyboard?: { lock: () => Promise<void>; unlock: () => void } }).keyboard;

export function ConsoleFrame({
  label,
  link,
  idle,
  writable,
  keys,
  onPaste,
  onLeave,
  viewRef,
  notice,
  overlay,
}: ConsoleFrameProps) {
  const [full, setFull] = useState(false);
  const fullButton = useRef<HTMLButtonElement>(null);

  // The whole document goes to full screen, because menus and dialogs are outside this element.
  useEffect(() => {
    if (!full) return undefined;
    const follow = () => setFull(document.fullscreenElement !== null);
    document.addEventListener("fullscreenchange", follow);
    // Where the browser refuses, the console still fills the window.
    document.documentElement
      .requestFullscreen?.()
      .then(() => keyboard?.lock())
      .catch(() => undefined);
    return () => {
      document.removeEventListener("fullscreenchange", follow);
      keyboard?.unlock();
      if (document.fullscreenElement) void document.exitFullscreen();
    };
  }, [full]);

  // What is typed after Ctrl+Alt+Del, or in full screen, is meant for the guest and not for the button.
  const guestInput = () => viewRef.current?.querySelector<HTMLElement>("textarea, canvas") ?? null;
  const toggleFull = () => {
    setFull(!full);
    guestInput()?.focus();
  };

  const leave = (event: KeyboardEvent) => {
    if (!event.ctrlKey || event.altKey || (event.key !== "]" && event.code !== "BracketRight")) return;
    event.preventDefault();
    event.stopPropagation();
    onLeave?.();
    fullButton.current?.focus();
  };

  return (
    <section className="console" aria-label={label} data-full={full || undefined}>
      <div className="console-bar">
        <output>
          <LinkState link={link} idle={idle} />
        </output>
        <Row gap={1}>
          <Button small variant="ghost" icon={ClipboardPaste} disabled={!writable} onClick={onPaste}>
            Paste
          </Button>
          <Menu
            label="Send keys"
            items={keys}
            finalFocus={guestInput}
            trigger={
              <Button small variant="ghost" icon={Keyboard} disabled={!writable}>
                Send keys
              </Button>
            }
          />
          <Button ref={fullButton} small variant="ghost" icon={full ? Minimize : Maximize} onClick={toggleFull}>
            {full ? "Leave full screen" : "Full screen"}
          </Button>
        </Row>
      </div>
      {(notice || link.state === "refused") && (
        <div className="console-notice">
          {notice || (link.state === "refused" && <ErrorNotice error={link.error} />)}
        </div>
      )}
      <div className="console-view" onKeyDownCapture={leave}>
        <div ref={viewRef} className="console-guest" />
        {overlay && <div className="console-overlay">{overlay}</div>}
      </div>
    </section>
  );
}

function LinkState({ link, idle }: Pick<ConsoleFrameProps, "link" | "idle">) {
  if (idle) return <Badge>{idle}</Badge>;
  if (link.state === "open") {
    return (
      <>
        <Badge tone="good">Connected</Badge>
        <span className="muted">On {link.host}. Ctrl+] releases the keyboard.</span>
      </>
    );
  }
  if (link.state !== "connecting") return <Badge>Disconnected</Badge>;
  return (
    <>
      <Badge tone="info" busy>
        {link.reason === undefined ? "Connecting" : "Reconnecting"}
      </Badge>
      <span className="muted" title={link.reason}>
        {sentence(link.reason ?? "")}
      </span>
    </>
  );
}

/** The text in the clipboard, or undefined if the browser does not give it to pages. */
export async function readClipboard(advice?: string): Promise<string | undefined> {
  try {
    return await navigator.clipboard.readText();
  } catch {
    if (advice) toast.warning(advice);
    return undefined;
  }
}
