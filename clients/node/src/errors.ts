// The error of all operations, and the warnings about unsafe calls.

export type Outcome = "not_applied" | "applied" | "unknown";

/** A failed operation. */
export class RingwoodError extends Error {
  override readonly name = "RingwoodError";
  /**
   * An error code of the server, or one of the client: `UNREACHABLE`, `CONNECTION_LOST`,
   * `TIMED_OUT`, `TLS_FAILED`, `UNEXPECTED_RESPONSE`, `SOURCE_FAILED`, `VALUE_OMITTED` or `CLOSED`.
   */
  readonly code: string;
  /** Whether any attempt took effect. A read has `not_applied`. */
  outcome: Outcome = "not_applied";
  /** Whether the cause may pass. Check `outcome` before you repeat a write. */
  retryable: boolean;
  /** The id of the last attempt in the server's log. */
  requestId: string | undefined;

  constructor(
    code: string,
    detail: string,
    options: { retryable?: boolean; cause?: unknown } = {},
  ) {
    super(`${code}: ${detail}`, options);
    this.code = code;
    this.retryable = options.retryable ?? false;
  }
}

export interface Problem {
  code: string;
  detail: string;
  retryable: boolean;
  outcome?: string;
  request_id?: string;
}

export function fromProblem({
  code,
  detail,
  retryable,
  outcome = "not_applied",
  request_id,
}: Problem): RingwoodError {
  const error = new RingwoodError(code, detail, { retryable });
  error.outcome = outcome === "not_applied" || outcome === "applied" ? outcome : "unknown";
  error.requestId = request_id;
  return error;
}

export function transient(code: string, detail: string): RingwoodError {
  return new RingwoodError(code, detail, { retryable: true });
}

export function closed(): RingwoodError {
  return new RingwoodError("CLOSED", "the client or the stream has been closed");
}

/** Copies an error that several requests share, because each records its own outcome in it. */
export function copyOf({ code, message, retryable, cause }: RingwoodError): RingwoodError {
  return new RingwoodError(code, message.replace(`${code}: `, ""), { retryable, cause });
}

const warned = new Set<string>();

/** Emits a `RingwoodWarning`, once for each message. */
export function warn(code: string, message: string): void {
  if (warned.has(message)) return;
  warned.add(message);
  process.emitWarning(message, { type: "RingwoodWarning", code });
}

/** Returns a caught error of an operation, and throws any other. */
export function expected(error: unknown): RingwoodError {
  if (error instanceof RingwoodError) return error;
  throw error;
}

/** After these errors, requests avoid the node until it passes a probe. */
export function isNodeFailure({ code }: RingwoodError): boolean {
  return ["UNREACHABLE", "CONNECTION_LOST", "TIMED_OUT", "TLS_FAILED", "UNAVAILABLE"].includes(
    code,
  );
}
