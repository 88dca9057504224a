// Failover, retries and the cluster check.

import { exchange, MAY_RESEND } from "#exchange";
import { abandonable, afterAbandoned, type Attempt } from "./attempt.js";
import { batchRequest, Combiner, type Combinable, type Result } from "./combiner.js";
import { DunlinError, errorOf, OutcomeUnknownError, UnavailableError, WrongClusterError } from "./errors.js";
import type { Problem } from "./errors.js";
import { isOk, NotSent, textOf, type Dispatcher, type Message, type Reply } from "./http.js";
import { parseResponse } from "./json.js";
import type { Nodes } from "./nodes.js";
import type { NamespaceList } from "./strong-keys.js";
import { abortable, pause, type Semaphore } from "./waiting.js";

const DEFAULT_TIMEOUT_MS = 2000;
const DEFAULT_RETRY_FOR_MS = 10_000;
/** How much longer than the node's own timeout the client waits for a response. */
const GRACE_MS = 2000;
/** The slowest upload that does not time out. */
const MIN_UPLOAD_BYTES_PER_MS = 100;
/** The node of a request that may take this much longer than a get is probed meanwhile. */
const MAX_UNPROBED_EXTRA_MS = 100;
/** How long the client relies on an idempotency key. The cluster remembers it for at least twice as long. */
const MAX_REPEAT_MS = 300_000;
/** Starts the idempotency keys that the client generates. It saves the node a check for reuse. */
const AUTOMATIC = "auto:";
const INITIAL_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 1000;
/** The longest `Retry-After` that the client honors. */
const MAX_RETRY_AFTER_MS = 60_000;
/** With an idempotency key, these errors are the outcome of all attempts. */
const OUTCOMES = [
  "precondition_failed",
  "not_found",
  "patch_failed",
  "test_failed",
  "not_incrementable",
  "values_skipped",
  "key_is_lock",
];
/** The statuses with which a proxy refuses to forward a request. */
const PROXY_REFUSALS = [400, 401, 403, 405, 407, 413, 414, 421, 431];
/** The statuses with which a proxy or a node withholds the list of namespaces. */
const WITHHELD = [401, 403, 404, 405];

export interface ClientOptions {
  /** A bearer token or a scoped token, or a function that returns the current one. */
  token?: string | (() => string | Promise<string>);
  /** The id in `Dunlin-Cluster`. By default, the first request determines it from the URLs. */
  clusterId?: string;
  /** The node's timeout for each attempt, in milliseconds. The default is 2,000, and the maximum is 60,000. */
  timeout?: number;
  /** For how many milliseconds a failed request is retried. The default is 10,000. */
  retryFor?: number;
  /** A dispatcher of undici, for a proxy or a client certificate. Only in Node.js, where the default is the global one. */
  dispatcher?: Dispatcher;
}

export interface Request<T> {
  method: string;
  path: string;
  query?: Record<string, string | string[] | undefined>;
  headers?: Record<string, string | undefined>;
  body?: string | Uint8Array;
  /** `none` changes no key, `idempotent` is a write that the node applies once, and `write` is any other write. */
  effect: "none" | "idempotent" | "write";
  /** `automatic` sends a random idempotency key, unless the node refuses it. */
  idempotency?: "automatic";
  idempotencyKey?: string;
  /** Whether a second copy would have a further effect, as with an increment. In a browser, it gets a key if possible. */
  accumulates?: boolean;
  /** Whether the request is a write of the key in `path`, which gets an automatic idempotency key if that is strong. */
  isOfKey?: boolean;
  /** The same request as an operation of a batch, which it may share with concurrent calls. */
  combined?: Combinable<T>;
  /** Statuses that `read` takes from any server. */
  accepts?: number[];
  /** How many timeouts the node may need in sequence. */
  rounds?: number;
  /** How many milliseconds the node waits on purpose. */
  wait?: number;
  /** The only node to try. */
  url?: string;
  /** Replaces the client's limit on concurrent requests. `null` means none. */
  limit?: Semaphore | null;
  /** Whether a success has a `stream` instead of `bytes`. */
  isStream?: boolean;
  /** Overrides the client's options. With a `timeout` of `null`, the route's default applies. */
  timeout?: number | null;
  retryFor?: number;
  /** Whether the request fails only after it has tried each node, however short `retryFor` is. */
  triesEachNode?: boolean;
  signal?: AbortSignal;
  /** Converts a successful response. Its failures count as failures of the attempt. */
  read(reply: Reply): T;
}

type HeaderMap = Record<string, string>;

export function readJson<T>(reply: Reply): T {
  return parseResponse<T>(textOf(reply));
}

/** The failure of a request that may have reached a node, and has no known result. */
class NoResponse extends UnavailableError {}

export class Transport {
  readonly #reads: Combiner;
  readonly #writes: Combiner;
  #namespaces?: Promise<void>;

  constructor(
    readonly nodes: Nodes,
    readonly options: ClientOptions & Pick<Request<unknown>, "triesEachNode">,
  ) {
    this.#reads = new Combiner("reads", nodes, this.#timeout);
    this.#writes = new Combiner("writes", nodes, this.#timeout);
  }

  get retryFor(): number {
    return this.options.retryFor ?? DEFAULT_RETRY_FOR_MS;
  }

  get #timeout(): number {
    return this.options.timeout ?? DEFAULT_TIMEOUT_MS;
  }

  /** Returns whether the key with this path is strong. Concurrent calls share the request for the namespaces. */
  async isStrong(path: string, signal?: AbortSignal): Promise<boolean> {
    const { strongKeys } = this.nodes;
    const known = strongKeys.includes(path);
    if (known !== undefined) return known;
    signal?.throwIfAborted();
    const read = (reply: Reply): void => {
      // The write reports an invalid token itself.
      if (reply.status !== 401) strongKeys.update(isOk(reply) ? readJson<NamespaceList>(reply) : { namespaces: [] });
    };
    const request = { method: "GET", path: "/cluster/namespaces", effect: "none", timeout: null, read } as const;
    const fetched = (this.#namespaces ??= this.send({ ...request, accepts: WITHHELD, triesEachNode: true }));
    try {
      await abortable(fetched, signal);
    } finally {
      if (signal?.aborted && this.#namespaces === fetched) this.nodes.suspect(this.nodes.current);
      if (this.#namespaces === fetched) this.#namespaces = undefined;
    }
    return strongKeys.includes(path) ?? false;
  }

  /** Tries the nodes in turn. A write is repeated only if it had no effect, or if the node applies it only once. */
  async send<T>(request: Request<T>): Promise<T> {
    const { signal, effect, triesEachNode = this.options.triesEachNode } = request;
    const { nodes } = this;
    const retryFor = request.retryFor ?? this.retryFor;
    const startedAt = performance.now();
    let lastStart = startedAt + retryFor;
    const isAutomatic = request.idempotencyKey === undefined;
    const needsKey = MAY_RESEND && request.accumulates;
    let key = request.idempotencyKey ?? (request.idempotency === "automatic" ? automaticKey() : undefined);
    if (needsKey) key ??= randomKey();
    if (key === undefined && request.isOfKey) {
      if (nodes.strongKeys.includes(request.path) ?? (await this.isStrong(request.path, signal))) key = automaticKey();
    }
    const { limit = nodes.requests } = request;
    let firstSentAt = 0;
    let doubt: DunlinError | undefined;
    let lastOfNode: UnavailableError | undefined;
    let backoff = INITIAL_BACKOFF_MS;
    let retryAfter = 0;
    let failures = 0;
    let wrongClusters = 0;
    while (true) {
      const attempt: Attempt = { signal };
      let failure: unknown;
      let hasPermit = false;
      let outage: unknown;
      try {
        signal?.throwIfAborted();
        const headers = headersOf(request);
        if (nodes.clusterId === undefined) await abortable(nodes.discover(), signal);
        const { token } = this.options;
        const common = this.#commonHeaders(typeof token === "function" ? await callToken(token, signal) : token);
        if (limit && !limit.tryAcquire()) lastStart += await limit.wait(signal);
        hasPermit = true;
        if (lastStart > startedAt + retryFor && (outage = this.outageSince(startedAt, [], retryFor))) throw outage;
        signal?.throwIfAborted();
        // Unlike `performance.now`, this clock also advances while the machine is suspended.
        if (!doubt) firstSentAt = Date.now();
        else if (Math.abs(Date.now() - firstSentAt) > MAX_REPEAT_MS) throw new Error("it is too late for a repeat");
        if (key !== undefined) addHeader(headers, "idempotency-key", key);
        Object.assign(headers, common);
        // A batch has only one idempotency key, so a write with its own could not be repeated without the others.
        const isCombined = request.combined !== undefined && key === undefined && failures === 0;
        const start = (): Promise<T> =>
          isCombined ? this.#combine(attempt, request, headers, common) : this.#sendAlone(attempt, request, headers);
        const lost = (): Error => failureOf(attempt.url!, signal?.reason);
        const result = await (effect === "none" ? start() : abandonable(attempt, start, lost));
        nodes.served();
        return result;
      } catch (error) {
        failure = error;
      } finally {
        if (hasPermit) afterAbandoned(signal, () => limit?.release());
      }
      const { url } = attempt;
      const isRepeatable = effect !== "write" || key !== undefined;
      if (failure instanceof DunlinError) {
        const status = failure.problem?.status ?? 0;
        if (key !== undefined && OUTCOMES.includes(failure.code)) throw failure;
        if (isAutomatic && key !== undefined && !doubt && failure.problem?.parameter === "Idempotency-Key") {
          // A counter takes only a key without the prefix, because the key makes it need a majority.
          key = needsKey && key.startsWith(AUTOMATIC) ? randomKey() : undefined;
          continue;
        }
        // The namespace may let the write succeed without a majority, which only the key needs.
        if (isAutomatic && key?.startsWith(AUTOMATIC) === false && !doubt && failure.code === "too_few_replicas") {
          key = undefined;
          continue;
        }
        const isUnknown = failure instanceof NoResponse || isOutcomeUnknown(status);
        if (isUnknown && effect !== "none") doubt = failure;
      }
      if (signal?.aborted) {
        if (url !== undefined) nodes.suspect(url);
        throw finalError(signal.reason, doubt);
      }
      if (outage) throw finalError(failure, doubt);
      failures += 1;
      wrongClusters = failure instanceof WrongClusterError ? wrongClusters + 1 : 0;
      const isTransient = failure instanceof UnavailableError || failure instanceof WrongClusterError;
      if (isTransient && url !== undefined) nodes.failed(url);
      if (!isTransient && (failure as DunlinError).problem) nodes.served();
      const isLate = performance.now() >= lastStart && !(triesEachNode && failures < nodes.urls.length);
      const isExhausted = isLate || wrongClusters >= nodes.urls.length;
      if (failure instanceof UnavailableError) {
        nodes.notServed(url, failure);
        if (failure.problem) lastOfNode = failure;
        // The error of a node explains more than a failed connection to another node.
        if (isExhausted && failure.code === "unreachable") failure = lastOfNode ?? failure;
      }
      if (!isTransient || isExhausted || (doubt && !isRepeatable)) throw finalError(failure, doubt);
      if (failure instanceof UnavailableError) retryAfter = Math.max(retryAfter, failure.retryAfter);
      if (failures % nodes.urls.length === 0) {
        const delay = Math.max(backoff, Math.min(retryAfter, MAX_RETRY_AFTER_MS)) * (1 + Math.random() / 2);
        await pause(Math.min(delay, lastStart - performance.now()), signal);
        retryAfter = 0;
        backoff = Math.min(2 * backoff, MAX_BACKOFF_MS);
      }
    }
  }

  /**
   * The time behind other calls does not count, unless those show that the call would fail too: the whole cluster is
   * unavailable, or a node has refused the calls before it on its key, which have ended with `failures`.
   */
  outageSince(since: number, failures: unknown[], retryFor = this.retryFor): unknown {
    const patience = Math.max(retryFor, this.#timeout + GRACE_MS);
    if (performance.now() < since + patience) return undefined;
    return failures.find((error) => error instanceof UnavailableError && error.problem) ?? this.nodes.outage(patience);
  }

  #commonHeaders(token?: string): Record<string, string> {
    // Without this header, a 401 opens the browser's login dialog.
    const headers = { "x-requested-with": "dunlin" };
    addHeader(headers, "dunlin-cluster", this.nodes.clusterId!);
    if (token) addHeader(headers, "authorization", `Bearer ${token}`);
    return headers;
  }

  #combine<T>(attempt: Attempt, request: Request<T>, headers: HeaderMap, common: HeaderMap): Promise<T> {
    const { key, operation, read } = request.combined!;
    return (request.effect === "none" ? this.#reads : this.#writes).send({
      key,
      operation,
      read,
      attempt,
      credentials: common.authorization,
      sendAlone: () => this.#sendAlone(attempt, request, headers),
      sendBatch: (url, operations, signal) => this.#sendBatch({ url, signal }, operations, request.effect, common),
    });
  }

  async #sendAlone<T>(attempt: Attempt, request: Request<T>, headers: HeaderMap): Promise<T> {
    const url = (attempt.url = request.url ?? this.nodes.current);
    // A browser cannot tell a refused connection from a lost response, and no client can detect a frozen node.
    const isPlain = request.effect === "write" && !headers["idempotency-key"];
    if (isPlain && this.nodes.isSilent(url)) await abortable(this.nodes.probe(url), attempt.signal);
    attempt.signal?.throwIfAborted();
    try {
      if (MAY_RESEND && isPlain && request.isOfKey) return await this.#exchange(attempt, request, withKey(headers));
    } catch (error) {
      if (!needsNoKey((error as DunlinError).problem)) throw error;
    }
    return await this.#exchange(attempt, request, headers);
  }

  /** Returns no results if the batch has been refused for a reason that its operations may not share. */
  async #sendBatch(attempt: Attempt, operations: string[], effect: Request<unknown>["effect"], common: HeaderMap) {
    const read = (reply: Reply): Result[] => {
      const { results } = readJson<{ results: Result[] }>(reply);
      if (results.length !== operations.length) throw new Error("the response lacks some results");
      return results;
    };
    const headers = MAY_RESEND && effect === "write" ? withKey(common) : common;
    try {
      return await this.#exchange(attempt, { effect, read, ...batchRequest(operations) }, headers);
    } catch (error) {
      const { problem } = error as DunlinError;
      if (!needsNoKey(problem) && (error instanceof UnavailableError || (problem?.status ?? 0) >= 500)) throw error;
      return [];
    }
  }

  async #exchange<T>(attempt: Attempt, request: Request<T>, headers: HeaderMap): Promise<T> {
    const { url, signal } = attempt as Attempt & { url: string };
    const { method, body } = request;
    const timeout = request.timeout ?? this.#timeout;
    const pairs = queryString(request.query);
    const query = request.timeout === null ? pairs.slice(0, -1) : `${pairs}timeout=${Number(timeout)}ms`;
    const uploading = Math.floor((body?.length ?? 0) / MIN_UPLOAD_BYTES_PER_MS);
    const message: Message = {
      url,
      path: `${request.path}?${query}`,
      method,
      headers,
      body,
      timeout: timeout * (request.rounds ?? 1) + GRACE_MS + uploading + (request.wait ?? 0),
      signal,
      dispatcher: this.nodes.dispatcher,
      isWrite: request.effect !== "none",
      onBreak: request.isStream ? () => this.nodes.failed(url) : undefined,
      onSend: () => (attempt.isSent = true),
    };
    if (method === "GET" || message.timeout > this.#timeout + GRACE_MS + MAX_UNPROBED_EXTRA_MS) {
      message.isFrozen = () => this.nodes.isFrozen(url, this.#timeout);
    }
    try {
      const reply = await exchange(message);
      if (!request.accepts?.includes(reply.status)) this.#check(url, reply);
      if (request.isOfKey) this.nodes.strongKeys.observe(request.path, reply.header("dunlin-consistency") === "strong");
      return request.read(reply);
    } catch (cause) {
      if (cause instanceof DunlinError && cause.code !== "unreachable" && cause !== signal?.reason) throw cause;
      // The calls that wait for this request must not follow it to its node.
      if (!signal?.aborted) this.nodes.failed(url);
      throw failureOf(url, cause);
    }
  }

  /** Throws unless `reply` is a success from the client's cluster. */
  #check(url: string, reply: Reply): void {
    const { status } = reply;
    const isFromCluster = reply.header("dunlin-cluster") === this.nodes.clusterId;
    if (isFromCluster) {
      this.nodes.responded(url);
      if (isOk(reply) || status === 304) return;
    }
    reply.stream?.cancel().catch(() => {});
    if (reply.header("content-type")?.startsWith("application/problem+json")) {
      const problem = readJson<Problem>(reply);
      // The shipped proxies, and a node at its connection limit, send a 503 without the cluster id.
      const isRefusal =
        problem.code === "wrong_cluster" || (problem.status === 503 && /^urn:dunlin:/.test(problem.type));
      if (isFromCluster || isRefusal) throw withRetryAfter(errorOf(problem), reply);
    }
    const remedy = status === 413 ? "raise the proxy's limit on the request body" : "check any proxy";
    const message = `the response of ${url} (status ${status}) is not from the cluster: ${remedy}`;
    if (status === 429) throw withRetryAfter(new UnavailableError("too_many_requests", message), reply);
    if (PROXY_REFUSALS.includes(status)) throw new DunlinError("misdirected", message);
    throw withRetryAfter(new NoResponse("misdirected", message), reply);
  }
}

function failureOf(url: string, cause: unknown): UnavailableError {
  const Failure = cause instanceof NotSent ? UnavailableError : NoResponse;
  const reason = cause instanceof NotSent ? cause.message : cause;
  return new Failure("unreachable", `the request to ${url} has failed: ${reason}`, undefined, { cause });
}

function headersOf(request: Request<unknown>): Record<string, string> {
  const headers: Record<string, string> = {};
  for (const name in request.headers) {
    const text = request.headers[name];
    if (text !== undefined) addHeader(headers, name.toLowerCase(), text);
  }
  return headers;
}

function addHeader(headers: Record<string, string>, name: string, text: string): void {
  if (!/^[-\w!#$%&'*+.^`|~]+$/.test(name)) throw new TypeError(`${name} is not a valid header name`);
  if (typeof text !== "string") throw new TypeError(`the header ${name} must be a string`);
  if (!/^[\t -~]*$/.test(text) || text !== text.trim()) {
    throw new TypeError(`the header ${name} must be printable ASCII without surrounding spaces`);
  }
  headers[name] = text;
}

/** The function usually asks a backend, so its failure is retried like that of a node. */
async function callToken(token: () => string | Promise<string>, signal?: AbortSignal): Promise<string> {
  try {
    return await abortable(Promise.resolve(token()), signal);
  } catch (cause) {
    throw new UnavailableError("unreachable", `cannot get a token: ${cause}`, undefined, { cause });
  }
}

/** Returns whether a write that has failed with this status may have been applied. */
export function isOutcomeUnknown(status: number): boolean {
  return status >= 500 && status !== 503 && status !== 507;
}

/** Copies a `Retry-After` in seconds to the error. Nodes never send a date. */
function withRetryAfter(error: DunlinError, reply: Reply): DunlinError {
  const seconds = Number(reply.header("retry-after"));
  if (error instanceof UnavailableError && seconds > 0) error.retryAfter = 1000 * seconds;
  return error;
}

/** After an attempt with an unknown outcome, a later refusal does not mean that nothing was written. */
function finalError(cause: unknown, doubt?: DunlinError): unknown {
  if (!doubt) return cause;
  const message = `the write may have been applied: ${doubt.message}`;
  return new OutcomeUnknownError("outcome_unknown", message, doubt.problem, { cause });
}

/** The key only keeps `fetch` from resending a plain write over a later one. The client itself does not repeat it. */
function withKey(headers: HeaderMap): HeaderMap {
  return { ...headers, "idempotency-key": automaticKey() };
}

/** Returns whether such a write may succeed without that key, which needs a majority and has a quota. */
export function needsNoKey(problem?: Problem): boolean {
  return MAY_RESEND && (problem?.parameter === "Idempotency-Key" || problem?.code === "too_few_replicas");
}

function automaticKey(): string {
  return AUTOMATIC + randomKey();
}

/** `crypto.randomUUID` is absent on pages without HTTPS. */
function randomKey(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Ends each pair with `&`. */
function queryString(query: Request<unknown>["query"]): string {
  let pairs = "";
  for (const name in query) {
    const texts = query[name];
    if (texts === undefined) continue;
    for (const text of Array.isArray(texts) ? texts : [texts]) pairs += `${name}=${encodeURIComponent(text)}&`;
  }
  return pairs;
}
