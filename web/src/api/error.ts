import { Code, ConnectError } from "@connectrpc/connect";

import { remedy } from "../lib/advice";

interface Details {
  grpcCode?: Code | undefined;
  code?: string | undefined;
  hint?: string | undefined;
  outcomeUnknown?: boolean | undefined;
}

/** The controller reports these before it has proposed anything. */
const NOT_EXECUTED = new Set(["BE-5001", "BE-5003", "BE-5031"]);
/** The controller does not know whether the change was committed. */
const MAYBE_EXECUTED = new Set(["BE-5002", "BE-5004"]);
/** Without a code of Berth, these come from a connection that broke. */
const BROKEN = new Set([Code.Unavailable, Code.Unknown, Code.Canceled, Code.DeadlineExceeded, Code.Internal]);

/** An error of the API, or of the way to it. */
export class ApiError extends Error {
  readonly grpcCode: Code | undefined;
  /** "BE-NNNN"; absent if no controller created the error. */
  readonly code: string | undefined;
  readonly hint: string | undefined;
  /** The change may have been executed nevertheless. */
  readonly outcomeUnknown: boolean;

  constructor(message: string, { grpcCode, code, hint, outcomeUnknown = false }: Details = {}) {
    super(message);
    this.grpcCode = grpcCode;
    this.code = code;
    this.hint = hint && remedy(code, hint);
    this.outcomeUnknown = outcomeUnknown;
  }

  static from(cause: unknown): ApiError {
    if (cause instanceof ApiError) return cause;
    if (!(cause instanceof ConnectError)) return new ApiError(cause instanceof Error ? cause.message : String(cause));
    const code = cause.metadata.get("berth-code") ?? undefined;
    const hint = cause.metadata.get("berth-hint");
    return new ApiError(cause.rawMessage, {
      grpcCode: cause.code,
      code,
      hint: hint === null ? undefined : percentDecode(hint),
    });
  }

  /** For a page that the console does not offer, but whose address was opened. */
  static lacksRight(right: string): ApiError {
    return new ApiError(`this page needs the right ${right}`, { grpcCode: Code.PermissionDenied });
  }

  get endsSession(): boolean {
    return this.grpcCode === Code.Unauthenticated;
  }

  get isForbidden(): boolean {
    return this.grpcCode === Code.PermissionDenied;
  }

  get isNotFound(): boolean {
    return this.grpcCode === Code.NotFound;
  }

  /** The connection broke or was never made. */
  get isUnanswered(): boolean {
    return this.code === undefined && this.grpcCode !== undefined && BROKEN.has(this.grpcCode);
  }

  /** Another controller may answer, or the same one later. The command line decides by the same rules. */
  get isTransient(): boolean {
    return this.mayHaveArrived || NOT_EXECUTED.has(this.code ?? "") || this.code === "BE-5008";
  }

  /** A browser does not tell a refused connection from one that broke after the request was sent. */
  get mayHaveArrived(): boolean {
    return this.isUnanswered || MAYBE_EXECUTED.has(this.code ?? "");
  }
}

function percentDecode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
