import type { components } from "./schemas.js";

export type Schemas = components["schemas"];

/** The body of an error response (RFC 9457). */
export type Problem = Schemas["Problem"];

/** The code of an error response, or of a failure that the client has detected. */
export type ErrorCode = Schemas["Code"] | "unreachable" | "misdirected" | "unreadable";

/** The base class of the client's errors. Unless it is an `OutcomeUnknownError`, the request has written nothing. */
export class DunlinError extends Error {
  override readonly name: string = "DunlinError";

  constructor(
    readonly code: ErrorCode,
    message: string,
    readonly problem?: Problem,
    options?: ErrorOptions,
  ) {
    super(message, options);
  }
}

/** The write may have been applied, or may still be applied. `cause` is the last failure. */
export class OutcomeUnknownError extends DunlinError {
  override readonly name = "OutcomeUnknownError";
}

/** No node could serve the request in time. The request is safe to repeat. */
export class UnavailableError extends DunlinError {
  override readonly name = "UnavailableError";
  /** The `Retry-After` of the response, in milliseconds. It is 0 if there was none. */
  retryAfter = 0;
}

/** The condition of a write is false. */
export class PreconditionFailedError extends DunlinError {
  override readonly name = "PreconditionFailedError";
}

/** The key has several values. */
export class SiblingsError extends DunlinError {
  override readonly name = "SiblingsError";
}

/** The history no longer has all changes after the cursor or the start time. A retry cannot help. */
export class HistoryGoneError extends DunlinError {
  override readonly name = "HistoryGoneError";
}

/** A URL leads to another cluster. */
export class WrongClusterError extends DunlinError {
  override readonly name = "WrongClusterError";
}

export function errorOf(problem: Problem): DunlinError {
  const { code, detail, status } = problem;
  if (code === "precondition_failed") return new PreconditionFailedError(code, detail, problem);
  if (code === "siblings") return new SiblingsError(code, detail, problem);
  if (code === "history_gone") return new HistoryGoneError(code, detail, problem);
  if (code === "wrong_cluster") return new WrongClusterError(code, detail, problem);
  if ([408, 429, 503, 504].includes(status)) return new UnavailableError(code, detail, problem);
  return new DunlinError(code, detail, problem);
}
