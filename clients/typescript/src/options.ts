import type { Schemas } from "./errors.js";

export interface Abortable {
  /** Ends the call with the signal's reason, or with `OutcomeUnknownError` if a write has been sent. */
  signal?: AbortSignal;
}

export interface Repeatable extends Abortable {
  /** Identifies a write, so that a later call with the same key writes nothing. Only plain writes of eventual keys get no random one. */
  idempotencyKey?: string;
}

export interface Conditions {
  /** Writes only if the key still has this context token. `"*"` requires any value, and `null` requires none. */
  ifMatch?: string | null;
  /** Supersedes only the values that this context token covers. Other values remain as siblings. */
  context?: string;
}

export interface Expiry {
  /** Milliseconds until the value expires. `"none"` overrides the namespace's default. */
  ttl?: number | "keep" | "none";
}

export interface Attributes extends Expiry {
  contentType?: string;
  /** Names and values in printable ASCII. */
  metadata?: Record<string, string>;
  /** `content-encoding`, `content-disposition`, `content-language` and `cache-control`. */
  headers?: Record<string, string>;
}

export interface UpdateOptions<T> extends Abortable, Expiry {
  /** Combines siblings, newest first, into the current value. Without it, siblings cause a `SiblingsError`. */
  merge?: (values: T[]) => T | Promise<T>;
}

export interface ListOptions extends Abortable {
  prefix?: string;
  /** The inclusive lower bound of the keys. */
  start?: string;
  /** The exclusive upper bound of the keys. */
  end?: string;
  reverse?: boolean;
  /** The maximum number of keys in all pages. */
  limit?: number;
}

type Bounds = "lt" | "le" | "gt" | "ge";

/** A condition on the value, or on the field that the JSON Pointer `field` names. */
export type Where = Omit<Schemas["QueryCondition"], Bounds> & { [Name in Bounds]?: number | bigint | string };

export interface QueryOptions extends ListOptions {
  where?: Where[];
  /** The JSON Pointer of an indexed field. */
  orderBy?: string;
  /** Receives the number of values that a page could not examine. Without it, such a page throws `values_skipped`. */
  onSkipped?: (count: number) => void;
}

/** A number of replicas. */
export type Quorum = number | "one" | "quorum" | "local_quorum" | "all";

/** The quorums apply to each operation, and default to those of the namespace. Strong keys refuse them. */
export interface BatchOptions extends Abortable {
  r?: Quorum;
  w?: Quorum;
}

export interface WatchOptions extends Abortable {
  /** Whether the watch starts with a `put` for each existing key. The default is `true`. */
  initial?: boolean;
  /** The `cursor` of the event after which the watch resumes. */
  after?: string;
}

/** Starts the context that `siblings` returns for an absent key, for which `If-Match` is false whatever its tag. */
export const ABSENT = "absent:";

/** Returns the request headers for the conditions and the attributes of a write. */
export function headersOf(options: Conditions & Attributes): Record<string, string | undefined> {
  const { ifMatch } = options;
  const context = options.context?.replace(ABSENT, "");
  // `siblings` needs a token for each large value, and only `If-Match` takes several.
  if (context?.includes(",")) throw new TypeError("this context covers large siblings: pass it as ifMatch instead");
  if (ifMatch === "") throw new TypeError("ifMatch is empty: pass the context of a read, or null for an absent key");
  const headers: Record<string, string | undefined> = { ...options.headers, "dunlin-context": context };
  if (ifMatch === null || ifMatch?.startsWith(ABSENT)) headers["if-none-match"] = "*";
  else if (ifMatch !== undefined) headers["if-match"] = ifMatch === "*" ? "*" : `"${ifMatch.replaceAll(",", '", "')}"`;
  for (const [name, text] of Object.entries(options.metadata ?? {})) headers[`dunlin-meta-${name}`] = text;
  return headers;
}
