// Calls of the API. They work for every method, from its generated description.
import {
  create,
  type DescMessage,
  type DescMethod,
  type DescMethodServerStreaming,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
  toJsonString,
} from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";

import { type Meta, type Write, WriteSchema } from "@/gen/berth/v1/common_pb";

import { clusterNow, currentOrigin, noteDate, noteFailure, token, transportTo } from "./connection";
import { ApiError } from "./error";
import { refreshAfterChange } from "./refresh";
import { type RequestKind, UnconfirmedChanges, withRetries } from "./retry";
import { showWarnings } from "./warnings";

const ATTEMPT_MS = 15_000;
const SLOW_ATTEMPT_MS: Record<string, number> = {
  // A part of an upload may take long on a slow line, and a test message waits for another server.
  UploadImage: 120_000,
  TestReceiver: 120_000,
  // The controller ends these after ten minutes, and says so.
  ApplyManifests: 630_000,
  RenderManifests: 630_000,
};

const READS =
  /^(Get|List|Search|Browse|Explain|Plan|Trace|Verify|Describe|Render|DryRun|WhoAmI|StartSingleSignOn|StartPasskey)/;
/** Changes that need no request ID, because a repetition has no further effect. */
const IDEMPOTENT = new Set(["UploadImage", "OpenSession"]);

const unconfirmed = new UnconfirmedChanges();

export interface CallOptions {
  signal?: AbortSignal | undefined;
  /** Replaces the token of the present session; an empty one sends none. */
  token?: string | undefined;
}

/** The precondition that a change reaches this object, and not a later one with its name. */
export function writeTo(meta: Pick<Meta, "uid"> | undefined): { expectedUid?: string } {
  return meta?.uid ? { expectedUid: meta.uid } : {};
}

export function methodName(method: DescMethod): string {
  return `${method.parent.name}/${method.name}`;
}

/** Sends a request until a controller answers it. A change keeps its request ID, so it is executed at most once. */
export async function call<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  input: MessageInitShape<I>,
  options: CallOptions = {},
): Promise<MessageShape<O>> {
  const request = create(method.input, input) as MessageShape<I> & { write?: Write; dryRun?: boolean };
  if (request.dryRun || READS.test(method.name)) return send("read", method, request, options);
  if (!("write" in method.input.field)) {
    const answer = await send(IDEMPOTENT.has(method.name) ? "change" : "once", method, request, options);
    if (!IDEMPOTENT.has(method.name)) refreshAfterChange();
    showWarnings(answer);
    return answer;
  }

  const name = methodName(method);
  const body = toJsonString(method.input, request);
  const requestId = request.write?.requestId || unconfirmed.idFor(name, body, clusterNow());
  const write = { ...(request.write ?? create(WriteSchema)), requestId };
  try {
    const answer = await send("change", method, { ...request, write }, options);
    unconfirmed.answered(name, body);
    refreshAfterChange();
    showWarnings(answer);
    return answer;
  } catch (cause) {
    const error = ApiError.from(cause);
    if (error.outcomeUnknown) unconfirmed.remember(name, body, requestId, clusterNow());
    else if (!error.isTransient) unconfirmed.answered(name, body);
    throw error;
  }
}

export function send<I extends DescMessage, O extends DescMessage>(
  kind: RequestKind,
  method: DescMethodUnary<I, O>,
  request: MessageInitShape<I>,
  { signal, token: given }: CallOptions,
): Promise<MessageShape<O>> {
  const waitMs = "waitMs" in request ? Number(request.waitMs) : 0;
  const attemptMs = waitMs + (SLOW_ATTEMPT_MS[method.name] ?? ATTEMPT_MS);
  // A retry after somebody else has logged in must not act in their name.
  const sessionToken = given ?? token.get();
  const attempt = async () => {
    const used = { origin: currentOrigin(), token: sessionToken };
    const timeout = AbortSignal.timeout(attemptMs);
    try {
      const either = signal ? AbortSignal.any([signal, timeout]) : timeout;
      const response = await transportTo(used.origin).unary(method, either, undefined, headers(used.token), request);
      noteDate(response.header);
      return response.message;
    } catch (cause) {
      throw failed(cause, used, signal);
    }
  };
  return withRetries(kind, attempt, signal);
}

/** The messages of a stream. It is not repeated, because only the caller knows where to continue. */
export async function* stream<I extends DescMessage, O extends DescMessage>(
  method: DescMethodServerStreaming<I, O>,
  input: MessageInitShape<I>,
  { signal }: CallOptions = {},
): AsyncGenerator<MessageShape<O>> {
  const used = { origin: currentOrigin(), token: token.get() };
  async function* request() {
    yield input;
  }
  try {
    const response = await transportTo(used.origin).stream(method, signal, undefined, headers(used.token), request());
    yield* response.message;
  } catch (cause) {
    throw failed(cause, used, signal);
  }
}

function headers(sessionToken: string): HeadersInit {
  return sessionToken ? { authorization: `Bearer ${sessionToken}` } : {};
}

function failed(cause: unknown, used: { origin: string; token: string }, signal: AbortSignal | undefined): ApiError {
  const error = ApiError.from(ConnectError.from(cause, Code.Unknown));
  const cancelled =
    signal?.aborted && !(signal.reason instanceof DOMException && signal.reason.name === "TimeoutError");
  if (!cancelled) noteFailure(error, used);
  return error;
}
