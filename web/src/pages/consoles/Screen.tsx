import Rfb from "@novnc/novnc";
import { useEffect, useRef, useState } from "react";

import { ApiError } from "@/api";
import { pause } from "@/api/retry";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { count } from "@/lib/format";
import { createSavedStore, useStore } from "@/lib/store";
import { isUp, refOf } from "@/pages/vms/vm";
import { FormDialog, Progress, SelectField, TextArea, useDialog } from "@/ui";

import { Attachment, type Link } from "./attach";
import { ConsoleFrame, readClipboard } from "./ConsoleFrame";
import { chordsFor, CONTROL, type Key, LAYOUT_NAMES, SPECIAL_KEYS } from "./keys";

/** The keyboard of a guest has a small buffer, and drops what comes faster. */
const KEY_INTERVAL_MS = 25;
const MAX_TYPED = 10_000;

const savedLayout = createSavedStore("berth.guest-layout");

/** Looks like a WebSocket to noVNC, and carries its bytes through an attachment. */
function createChannel(attachment: Attachment) {
  return {
    binaryType: "arraybuffer",
    protocol: "",
    readyState: WebSocket.OPEN as number,
    onopen: null,
    onerror: null,
    onmessage: null as ((event: { data: ArrayBufferLike }) => void) | null,
    onclose: null as ((event: { code: number }) => void) | null,
    send: (data: Uint8Array) => void attachment.send(data),
    close() {
      // noVNC gives up on its own only when it does not understand the other side.
      if (this.readyState === WebSocket.OPEN) attachment.reconnect("the screen sent something unexpected");
    },
  };
}

function press(rfb: Rfb, chord: readonly Key[]): void {
  for (const { keysym, code } of chord) rfb.sendKey(keysym, code, true);
  for (const { keysym, code } of chord.toReversed()) rfb.sendKey(keysym, code, false);
}

export default function Screen({ vm }: { vm: Vm }) {
  const { project, name, uid } = refOf(vm);
  const running = isUp(vm);
  const dialog = useDialog();
  const view = useRef<HTMLDivElement>(null);
  /** Only while keys reach the guest. */
  const client = useRef<Rfb>(undefined);
  const [link, setLink] = useState<Link>({ state: "connecting" });

  useEffect(() => {
    const element = view.current;
    if (!element || !running) return undefined;
    let channel: ReturnType<typeof createChannel> | undefined;
    let host = "";
    let isFirst = true;
    const attachment: Attachment = new Attachment({
      target: () => ({ project, name, expectedUid: uid, door: { door: { case: "vnc", value: {} } } }),
      // The screen is usable only after the handshake of VNC.
      link: (state) => state.state === "open" || setLink(state),
      opened(opened) {
        host = opened.host;
        channel = createChannel(attachment);
        const rfb = new Rfb(element, channel);
        rfb.background = "transparent";
        rfb.scaleViewport = true;
        rfb.showDotCursor = true;
        // noVNC leaves its canvas to the pointer: after Ctrl+], Tab could not reach it again.
        const canvas = element.querySelector("canvas");
        if (canvas) Object.assign(canvas, { tabIndex: 0, role: "application", ariaLabel: `Screen of ${name}` });
        rfb.addEventListener("connect", () => {
          client.current = rfb;
          setLink({ state: "open", host });
          if (isFirst || document.activeElement === document.body) rfb.focus({ preventScroll: true });
          isFirst = false;
        });
      },
      data: (data) => channel?.onmessage?.({ data: data.slice().buffer }),
      closed() {
        client.current = undefined;
        if (!channel) return;
        channel.readyState = WebSocket.CLOSED;
        channel.onclose?.({ code: 1000 });
      },
    });
    return () => attachment.close();
  }, [project, name, uid, running]);

  const type = async (chords: readonly Key[][], report: (typed: number) => void, signal: AbortSignal) => {
    const rfb = client.current;
    for (const [index, chord] of chords.entries()) {
      if (signal.aborted) return;
      if (!rfb || rfb !== client.current)
        throw new ApiError(`the connection broke after about ${count(index)} characters`);
      press(rfb, chord);
      report(index + 1);
      await pause(KEY_INTERVAL_MS);
    }
  };
  const keys = Object.entries(SPECIAL_KEYS).map(([label, chord]) => ({
    label,
    onSelect: () => client.current && press(client.current, chord),
  }));
  return (
    <ConsoleFrame
      label="Screen"
      link={link}
      idle={!running && "Not running"}
      writable={running && link.state === "open"}
      keys={keys}
      onPaste={() => dialog.open((close) => <TypeDialog type={type} onClose={close} />)}
      onLeave={() => client.current?.sendKey(CONTROL.keysym, CONTROL.code, false)}
      viewRef={view}
      overlay={!running && "The screen appears when the VM runs."}
    />
  );
}

interface TypeDialogProps {
  type: (chords: readonly Key[][], report: (typed: number) => void, signal: AbortSignal) => Promise<void>;
  onClose: () => void;
}

function TypeDialog({ type, onClose }: TypeDialogProps) {
  const [text, setText] = useState("");
  const [typed, setTyped] = useState<number>();
  const saved = useStore(savedLayout);
  const layout = LAYOUT_NAMES.find(({ value }) => value === saved)?.value ?? "us";
  const [closed] = useState(() => new AbortController());
  useEffect(() => {
    void readClipboard().then((copied) => setText((entered) => entered || (copied ?? "")));
    return () => closed.abort();
  }, [closed]);

  const tooLong = text.length > MAX_TYPED;
  const { chords, missing } = chordsFor(tooLong ? "" : text, layout);
  const error = tooLong
    ? `At most ${count(MAX_TYPED)} characters can be typed.`
    : missing.length > 0 &&
      `This layout has no key for ${missing
        .slice(0, 10)
        .map((character) => JSON.stringify(character))
        .join(" ")}.`;
  return (
    <FormDialog
      title="Type text into the guest"
      submit="Type"
      invalid={chords.length === 0 || error !== false}
      onSubmit={() => type(chords, setTyped, closed.signal)}
      onClose={onClose}
    >
      <TextArea
        label="Text"
        hint="It is typed key by key, so the guest needs no agent. A line break presses Enter."
        error={error}
        value={text}
        onChange={setText}
      />
      <SelectField
        label="Keyboard layout of the guest"
        hint={
          (layout === "de" || layout === "fr") &&
          /[~`^]/.test(text) &&
          "A dead key is followed by a space. A guest in which that key is not dead shows the space."
        }
        options={LAYOUT_NAMES}
        value={layout}
        onChange={savedLayout.set}
      />
      {typed !== undefined && <Progress label="Typing" value={typed / chords.length} />}
    </FormDialog>
  );
}
