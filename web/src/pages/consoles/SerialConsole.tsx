import "./adoptedStyle";
import "@xterm/xterm/css/xterm.css";

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { useEffect, useRef, useState } from "react";

import { ConsoleStart } from "@/gen/berth/v1/access_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { bytes, sentence } from "@/lib/format";
import { resolveColor } from "@/lib/theme";
import { isUp, refOf } from "@/pages/vms/vm";
import { Button, Notice } from "@/ui";

import { Attachment, IN_USE, type Link } from "./attach";
import { ConsoleFrame, readClipboard } from "./ConsoleFrame";

const FONT_SIZE = 13;
const FONT = '"JetBrains Mono", ui-monospace, monospace';
const ESCAPE = "\u001b";

const KEYS = {
  "Ctrl+C": "\u0003",
  "Ctrl+D": "\u0004",
  "Ctrl+W": "\u0017",
  "Ctrl+Z": "\u001a",
  "Ctrl+]": "\u001d",
  Escape: ESCAPE,
  Tab: "\t",
};

/** Stored output contains questions to a terminal. Answers to these would reach the guest as if they were typed. */
const REPLAY_MS = 1500;

function isAnswer(input: string): boolean {
  return input.startsWith(ESCAPE) && /^(\[[?>]?[\d;]*(\$y|[Rcnt])|[\]P].+)$/s.test(input.slice(1));
}

type Mode = "write" | "read" | "take over";

export default function SerialConsole({ vm }: { vm: Vm }) {
  const { project, name, uid } = refOf(vm);
  const running = isUp(vm);
  const placed = vm.assignment !== undefined;
  const view = useRef<HTMLDivElement>(null);
  const [terminal, setTerminal] = useState<Terminal>();
  const [link, setLink] = useState<Link>({ state: "connecting" });
  const [request, setRequest] = useState<{ mode: Mode; conflict?: string }>({ mode: "write" });
  const [session] = useState(() => crypto.getRandomValues(new Uint8Array(16)));
  /** Where the output continues after a new connection. */
  const next = useRef<{ host: string; position?: bigint | undefined }>({ host: "" });

  useEffect(() => {
    const element = view.current;
    if (!element) return undefined;
    const created = new Terminal({
      fontFamily: FONT,
      fontSize: FONT_SIZE,
      lineHeight: 1.15,
      scrollback: 10_000,
      theme: { background: resolveColor("--terminal"), foreground: resolveColor("--terminal-text") },
      // Guests must not put links into the page.
      linkHandler: { activate: () => undefined },
    });
    const fit = new FitAddon();
    created.loadAddon(fit);
    const observer = new ResizeObserver(() => fit.fit());
    let removed = false;
    const open = () => {
      if (removed) return;
      created.open(element);
      fit.fit();
      observer.observe(element);
      created.focus();
      setTerminal(created);
    };
    // The terminal measures its font once.
    document.fonts.load(`${FONT_SIZE}px ${FONT}`).then(open, open);
    return () => {
      removed = true;
      observer.disconnect();
      created.dispose();
    };
  }, []);

  useEffect(() => {
    if (!terminal || !placed) return undefined;
    const readOnly = !running || request.mode === "read";
    let takeOver = running && request.mode === "take over";
    let replayUntil = 0;
    const advance = (count: bigint) => {
      if (next.current.position !== undefined) next.current.position += count;
    };
    const attachment = new Attachment({
      target: () => ({
        project,
        name,
        expectedUid: uid,
        door: {
          door: {
            case: "console",
            value: { start: ConsoleStart.RUN, log: !running, readOnly, takeOver, session, ...next.current },
          },
        },
      }),
      link(state) {
        // Reading is always possible, and disturbs nobody.
        if (state.state === "refused" && state.error.code === IN_USE && !readOnly)
          setRequest({ mode: "read", conflict: state.error.message });
        else setLink(state);
      },
      opened({ host, position }) {
        takeOver = false;
        if (!next.current.host) replayUntil = performance.now() + REPLAY_MS;
        next.current = { host, position };
      },
      data(data) {
        advance(BigInt(data.length));
        terminal.write(data);
      },
      lost(count) {
        advance(count);
        terminal.write(`\r\n[${bytes(count)} of output were skipped]\r\n`);
      },
    });
    const inputs = [
      terminal.onData((input) => {
        if (!readOnly && !(performance.now() < replayUntil && isAnswer(input)))
          attachment.send(new TextEncoder().encode(input));
      }),
      terminal.onBinary((input) => readOnly || attachment.send(Uint8Array.from(input, (byte) => byte.charCodeAt(0)))),
    ];
    return () => {
      for (const input of inputs) input.dispose();
      attachment.close();
    };
  }, [terminal, project, name, uid, running, placed, request, session]);

  const paste = async () => {
    const text = await readClipboard(
      "The browser keeps the clipboard from this page. Press Ctrl+Shift+V in the console instead.",
    );
    if (text) terminal?.paste(text);
    terminal?.focus();
  };
  const takeOver = (
    <Button small onClick={() => setRequest({ mode: "take over" })}>
      Take over
    </Button>
  );
  return (
    <ConsoleFrame
      label="Serial console"
      link={link}
      idle={!running && (placed ? "Not running: the output of its last run" : "Waiting for a host")}
      writable={running && link.state === "open" && request.mode !== "read"}
      keys={Object.entries(KEYS).map(([label, input]) => ({ label, onSelect: () => terminal?.input(input) }))}
      onPaste={() => void paste()}
      viewRef={view}
      notice={
        running &&
        request.conflict && (
          <Notice tone="warn" action={takeOver}>
            {sentence(request.conflict)} You can only read.
          </Notice>
        )
      }
    />
  );
}
