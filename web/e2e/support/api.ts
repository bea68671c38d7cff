// Calls the controllers with a certificate, as the command line does, but without a process for each call.
import { readFileSync } from "node:fs";
import { type ClientHttp2Session, connect, type IncomingHttpHeaders } from "node:http2";

import {
  create,
  type DescMessage,
  type DescMethodUnary,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";

import { ApiError } from "../../src/api/error";
import { newRequestId, withRetries } from "../../src/api/retry";

/** A gRPC message starts with a flag and its length. */
const PREFIX_BYTES = 5;

export function frame(message: Uint8Array): Buffer {
  const prefix = Buffer.alloc(PREFIX_BYTES);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

/** The first message of a body. */
export function unframe(body: Buffer): Buffer {
  return body.subarray(PREFIX_BYTES, PREFIX_BYTES + body.readUInt32BE(1));
}

export class Api {
  readonly #sessions = new Map<string, ClientHttp2Session>();
  #current = 0;

  constructor(
    readonly origins: readonly string[],
    readonly files: { ca: string; cert: string; key: string },
  ) {}

  /** Like every client, it goes to the next controller during an election or after a loss, with the same request ID. */
  call<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    input: MessageInitShape<I>,
  ): Promise<MessageShape<O>> {
    const write = "write" in method.input.field && { write: { requestId: newRequestId(Date.now()) } };
    const message = toBinary(method.input, create(method.input, { ...write, ...input }));
    return withRetries("change", async () => {
      const used = this.#current;
      try {
        const path = `/${method.parent.typeName}/${method.name}`;
        return fromBinary(method.output, await this.#send(this.origins[used] ?? "", path, message));
      } catch (error) {
        if (ApiError.from(error).isTransient) this.#current = (used + 1) % this.origins.length;
        throw error;
      }
    });
  }

  close(): void {
    for (const session of this.#sessions.values()) session.destroy();
  }

  #send(origin: string, path: string, message: Uint8Array): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      const headers = { ":method": "POST", ":path": path, "content-type": "application/grpc", te: "trailers" };
      const stream = this.#connect(origin).request(headers);
      const chunks: Buffer[] = [];
      let status: IncomingHttpHeaders = {};
      stream.on("response", (received) => (status = received));
      stream.on("trailers", (received: IncomingHttpHeaders) => (status = received));
      stream.on("data", (chunk: Buffer) => chunks.push(chunk));
      // The stream then closes without a status.
      stream.on("error", () => {});
      stream.on("close", () => {
        const grpcCode = Number(status["grpc-status"] ?? Code.Unavailable);
        const text = `${path}: ${decodeURIComponent(String(status["grpc-message"] ?? "no answer"))}`;
        if (grpcCode === 0) resolve(unframe(Buffer.concat(chunks)));
        else reject(new ApiError(text, { grpcCode, code: status["berth-code"]?.toString() }));
      });
      stream.end(frame(message));
    });
  }

  #connect(origin: string): ClientHttp2Session {
    const known = this.#sessions.get(origin);
    if (known && !known.closed && !known.destroyed) return known;
    const { ca, cert, key } = this.files;
    const session = connect(origin, { ca: readFileSync(ca), cert: readFileSync(cert), key: readFileSync(key) });
    // Each of its calls fails too.
    session.on("error", () => {});
    this.#sessions.set(origin, session);
    return session;
  }
}
