// Calls a controller with a certificate, as the command line does, but without a process for each call.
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

/** A gRPC message starts with a flag and its length. */
const PREFIX_BYTES = 5;

export class Api {
  #session: ClientHttp2Session | undefined;

  constructor(
    readonly origin: string,
    readonly files: { ca: string; cert: string; key: string },
  ) {}

  call<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    input: MessageInitShape<I>,
  ): Promise<MessageShape<O>> {
    const message = toBinary(method.input, create(method.input, input));
    const prefix = Buffer.alloc(PREFIX_BYTES);
    prefix.writeUInt32BE(message.length, 1);
    const path = `/${method.parent.typeName}/${method.name}`;
    return new Promise((resolve, reject) => {
      const stream = this.#connect().request({ ":method": "POST", ":path": path, "content-type": "application/grpc", te: "trailers" });
      const chunks: Buffer[] = [];
      let status: IncomingHttpHeaders = {};
      stream.on("response", (headers) => (status = headers));
      stream.on("trailers", (headers: IncomingHttpHeaders) => (status = headers));
      stream.on("data", (chunk: Buffer) => chunks.push(chunk));
      stream.on("error", reject);
      stream.on("close", () => {
        if (status["grpc-status"] === "0") resolve(fromBinary(method.output, Buffer.concat(chunks).subarray(PREFIX_BYTES)));
        else reject(new Error(`${method.name}: ${decodeURIComponent(String(status["grpc-message"] ?? "no answer"))}`));
      });
      stream.end(Buffer.concat([prefix, message]));
    });
  }

  close(): void {
    this.#session?.destroy();
  }

  #connect(): ClientHttp2Session {
    if (!this.#session || this.#session.closed || this.#session.destroyed) {
      const { ca, cert, key } = this.files;
      this.#session = connect(this.origin, { ca: readFileSync(ca), cert: readFileSync(cert), key: readFileSync(key) });
      // Each of its calls fails with the same error.
      this.#session.on("error", () => {});
    }
    return this.#session;
  }
}
