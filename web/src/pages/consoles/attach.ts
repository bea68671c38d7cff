// A connection to the serial console or the screen of a VM, which comes back by itself.
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";

import { currentOrigin, noteFailure, token } from "@/api/connection";
import { ApiError } from "@/api/error";
import { backoffMs } from "@/api/retry";
import {
  AttachEndReason,
  AttachInputSchema,
  type AttachOpened,
  AttachOutputSchema,
  type AttachTargetSchema,
} from "@/gen/berth/v1/access_pb";

const MAX_MESSAGE_BYTES = 64 * 1024;
const OPEN_WITHIN_MS = 15_000;
/** A connection that lasted this long was sound, so the next attempt need not wait. */
const SOUND_AFTER_MS = 5000;
export const IN_USE = "BE-6020";

export type Link =
  | { state: "connecting"; reason?: string }
  | { state: "open"; host: string }
  | { state: "done" }
  | { state: "refused"; error: ApiError };

export interface Listener {
  /** Asked before each attempt. */
  target: () => MessageInitShape<typeof AttachTargetSchema>;
  link: (link: Link) => void;
  opened: (opened: AttachOpened) => void;
  data: (data: Uint8Array) => void;
  lost?: (bytes: bigint) => void;
  closed?: () => void;
}

const FINAL = [Code.PermissionDenied, Code.Unauthenticated, Code.NotFound, Code.InvalidArgument, Code.Unimplemented];

export class Attachment {
  readonly #listener: Listener;
  #socket: WebSocket | undefined;
  #openedAtMs: number | undefined;
  #failures = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(listener: Listener) {
    this.#listener = listener;
    listener.link({ state: "connecting" });
    this.#connect();
  }

  /** Input without a connection is dropped: keys must not arrive long after they were typed. */
  send(data: Uint8Array): boolean {
    if (this.#openedAtMs === undefined) return false;
    for (let at = 0; at < data.length; at += MAX_MESSAGE_BYTES) {
      this.#send({ case: "data", value: data.subarray(at, at + MAX_MESSAGE_BYTES) });
    }
    return true;
  }

  close(): void {
    clearTimeout(this.#timer);
    const wasOpen = this.#openedAtMs !== undefined;
    this.#openedAtMs = undefined;
    this.#socket?.close();
    this.#socket = undefined;
    if (wasOpen) this.#listener.closed?.();
  }

  reconnect(reason: string): void {
    const wasSound = this.#openedAtMs !== undefined && performance.now() - this.#openedAtMs > SOUND_AFTER_MS;
    this.#failures = wasSound ? 0 : this.#failures + 1;
    this.#end({ state: "connecting", reason });
    this.#timer = setTimeout(() => this.#connect(), backoffMs(this.#failures));
  }

  #end(link: Link): void {
    this.close();
    this.#listener.link(link);
  }

  #send(input: MessageInitShape<typeof AttachInputSchema>["input"]): void {
    this.#socket?.send(toBinary(AttachInputSchema, create(AttachInputSchema, { input })));
  }

  #connect(): void {
    const used = { origin: currentOrigin(), token: token.get() };
    const socket = new WebSocket(`${used.origin.replace(/^http/, "ws")}/attach`);
    this.#socket = socket;
    this.#timer = setTimeout(() => this.reconnect("the controller does not answer"), OPEN_WITHIN_MS);
    socket.binaryType = "arraybuffer";
    socket.addEventListener("open", () => {
      socket.send(used.token);
      this.#send({ case: "target", value: this.#listener.target() });
    });
    socket.addEventListener("close", () => {
      if (socket === this.#socket) this.reconnect("the connection broke");
    });
    socket.addEventListener("message", ({ data }: MessageEvent<string | ArrayBuffer>) => {
      if (socket !== this.#socket) return;
      if (typeof data === "string") this.#refused(data, used);
      else this.#receive(new Uint8Array(data), used.origin);
    });
  }

  #refused(json: string, used: { origin: string; token: string }): void {
    const { message, ...details } = JSON.parse(json) as {
      message: string;
      grpcCode: Code;
      code?: string;
      hint?: string;
    };
    const error = new ApiError(message, details);
    if (error.endsSession) noteFailure(error, used);
    if (error.code === IN_USE || FINAL.includes(details.grpcCode)) this.#end({ state: "refused", error });
    else this.reconnect(message);
  }

  #receive(bytes: Uint8Array, origin: string): void {
    const { output } = fromBinary(AttachOutputSchema, bytes);
    switch (output.case) {
      case "opened":
        clearTimeout(this.#timer);
        this.#openedAtMs = performance.now();
        this.#followCalls(origin);
        this.#listener.opened(output.value);
        this.#listener.link({ state: "open", host: output.value.host });
        break;
      case "data":
        this.#listener.data(output.value);
        break;
      case "lost":
        this.#listener.lost?.(output.value);
        break;
      case "finished":
        // QEMU has ended, as after a migration. The host sends no "end" while the page could still write.
        if (this.#listener.target().door?.door?.case === "vnc") this.reconnect("the screen was closed");
        break;
      case "end": {
        const { reason, message } = output.value;
        const target = this.#listener.target().door?.door;
        if (reason === AttachEndReason.TAKEN_OVER)
          this.#end({ state: "refused", error: new ApiError(message, { code: IN_USE }) });
        else if (reason === AttachEndReason.DONE && target?.case === "console" && target.value.log)
          this.#end({ state: "done" });
        else this.reconnect(message);
        break;
      }
      default:
    }
  }

  /** A controller that lost its power closes nothing. The watch notices that, and chooses another. */
  #followCalls(origin: string): void {
    this.#timer = setTimeout(
      () => (origin === currentOrigin() ? this.#followCalls(origin) : this.reconnect("changing the controller")),
      1000,
    );
  }
}
