// Failover, retries and the cluster check.

import { DunlinError, errorOf, OutcomeUnknownError, UnavailableError, WrongClusterError } from "./errors.js";
import type { Problem } from "./errors.js";
import { parse } from "./json.js";

const DEFAULT_TIMEOUT_MS = 2000;
const DEFAULT_RETRY_FOR_MS = 10_000;
/** How much longer than the node's own timeout the client waits for a response. */
const GRACE_MS = 2000;
const PROBE_TIMEOUT_MS = 2000;
/** A node that has been silent for this long is probed before a write that cannot be repeated. */
const PROBE_AFTER_MS = 1000;
/** The slowest upload that does not time out. */
const MIN_UPLOAD_BYTES_PER_MS = 100;
/** The longest pause within a response body. A watch has a heartbeat at least every 10 seconds. */
const MAX_SILENCE_MS = 15_000;
/** How long the client relies on an idempotency key. The cluster remembers it for at least twice as long. */
const MAX_REPEAT_MS = 300_000;
const INITIAL_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 1000;
/** The longest `Retry-After` that the client honors. */
const MAX_RETRY_AFTER_MS = 60_000;
/** With an idempotency key, these errors are the outcome of all attempts. */
const OUTCOMES = ["precondition_failed", "not_found", "patch_failed", "test_failed", "not_incrementable"];
/** The statuses with which a proxy refuses to forward a request. */
const PROXY_REFUSALS = [400, 401, 403, 405, 407, 413, 414, 421, 431];

export interface ClientOptions {
  /** A bearer token or a scoped token, or a function that returns the current one. */
  token?: string | (() => string | Promise<string>);
  /** The id in `Dunlin-Cluster`. By default, the first request determines it from the URLs. */
  clusterId?: string;
  /** The node's timeout for each attempt, in milliseconds. The default is 2,000, and the maximum is 60,000. */
  timeout?: number;
  /** For how many milliseconds a failed request is retried. The default is 10,000. */
  retryFor?: number;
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
  /** Overrides the client's options. With a `timeout` of `null`, the route's default applies. */
  timeout?: number | null;
  retryFor?: number;
  signal?: AbortSignal;
  /** Converts a successful response. Its failures count as failures of the attempt. */
  read(response: Response): T | Promise<T>;
}

export async function readJson<T>(response: Response): Promise<T> {
  return parse<T>(await response.text());
}

/** Waits for `ms` milliseconds, or until `signal` aborts. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", end);
  });
}

/** The failure of a request that may have reached a node, and has no known result. */
class NoResponse extends UnavailableError {}

export class Transport {
  readonly #urls: string[];
  readonly #options: ClientOptions;
  readonly #respondedAt = new Map<string, number>();
  #current = 0;
  #clusterId?: string;
  #discovery?: Promise<string>;

  constructor(urls: string[], options: ClientOptions) {
    this.#urls = [...new Set(urls.map(baseOf))];
    if (this.#urls.length === 0) throw new TypeError("at least one URL is required");
    this.#options = options;
    this.#clusterId = options.clusterId?.toLowerCase();
  }

  get retryFor(): number {
    return this.#options.retryFor ?? DEFAULT_RETRY_FOR_MS;
  }

  /** Tries the nodes in turn. A write is repeated only if it had no effect, or if the node applies it only once. */
  async send<T>(request: Request<T>): Promise<T> {
    const { signal, effect } = request;
    const lastStart = performance.now() + (request.retryFor ?? this.retryFor);
    const isAutomatic = request.idempotency === "automatic" && request.idempotencyKey === undefined;
    let key = isAutomatic ? randomId() : request.idempotencyKey;
    // Unlike `performance.now`, this clock also advances while the machine is suspended.
    const startedAt = Date.now();
    let doubt: DunlinError | undefined;
    let lastOfNode: UnavailableError | undefined;
    let backoff = INITIAL_BACKOFF_MS;
    let retryAfter = 0;
    let failures = 0;
    let wrongClusters = 0;
    while (true) {
      const isRepeatable = effect !== "write" || key !== undefined;
      let url: string | undefined;
      let failure: unknown;
      try {
        signal?.throwIfAborted();
        const headers = await this.#headers(request, key);
        url = this.#urls[this.#current];
        // A browser cannot tell a refused connection from a lost response, and no client can detect a frozen node.
        if (!isRepeatable && this.#isSilent(url)) await abortable(this.#probe(url), signal);
        signal?.throwIfAborted();
        if (doubt && Math.abs(Date.now() - startedAt) > MAX_REPEAT_MS) throw new Error("it is too late for a repeat");
        return await this.#attempt(url, request, headers);
      } catch (error) {
        failure = error;
      }
      if (failure instanceof DunlinError) {
        const status = failure.problem?.status ?? 0;
        if (key !== undefined && OUTCOMES.includes(failure.code)) throw failure;
        if (isAutomatic && key !== undefined && !doubt && failure.problem?.parameter === "Idempotency-Key") {
          key = undefined;
          continue;
        }
        const isUnknown = failure instanceof NoResponse || isOutcomeUnknown(status);
        if (isUnknown && effect !== "none") doubt = failure;
      }
      if (signal?.aborted) throw finalError(signal.reason, doubt);
      wrongClusters = failure instanceof WrongClusterError ? wrongClusters + 1 : 0;
      const isTransient = failure instanceof UnavailableError || failure instanceof WrongClusterError;
      if (isTransient && url !== undefined) this.#failed(url);
      const isExhausted = performance.now() >= lastStart || wrongClusters >= this.#urls.length;
      if (failure instanceof UnavailableError) {
        if (failure.problem) lastOfNode = failure;
        // The error of a node explains more than a failed connection to another node.
        if (isExhausted && failure.code === "unreachable") failure = lastOfNode ?? failure;
      }
      if (!isTransient || isExhausted || (doubt && !isRepeatable)) throw finalError(failure, doubt);
      failures += 1;
      if (failure instanceof UnavailableError) retryAfter = Math.max(retryAfter, failure.retryAfter);
      if (failures % this.#urls.length === 0) {
        const delay = Math.max(backoff, Math.min(retryAfter, MAX_RETRY_AFTER_MS)) * (1 + Math.random() / 2);
        await pause(Math.min(delay, lastStart - performance.now()), signal);
        retryAfter = 0;
        backoff = Math.min(2 * backoff, MAX_BACKOFF_MS);
      }
    }
  }

  #isSilent(url: string): boolean {
    return performance.now() - (this.#respondedAt.get(url) ?? -Infinity) > PROBE_AFTER_MS;
  }

  #failed(url: string): void {
    this.#respondedAt.delete(url);
    if (this.#urls[this.#current] === url) this.#current = (this.#current + 1) % this.#urls.length;
  }

  async #headers(request: Request<unknown>, idempotencyKey?: string): Promise<Headers> {
    if (this.#clusterId === undefined) {
      this.#discovery ??= this.#discover().finally(() => (this.#discovery = undefined));
      this.#clusterId = await abortable(this.#discovery, request.signal);
    }
    const secret = await abortable(this.#token(), request.signal);
    const fields = {
      ...request.headers,
      authorization: secret ? `Bearer ${secret}` : undefined,
      "dunlin-cluster": this.#clusterId,
      "idempotency-key": idempotencyKey,
      // Without this header, a 401 opens the browser's login dialog.
      "x-requested-with": "dunlin",
    };
    const headers = new Headers();
    for (const [name, text] of Object.entries(fields)) {
      if (text === undefined) continue;
      if (!/^[\t -~]*$/.test(text) || text !== text.trim()) {
        throw new TypeError(`the header ${name} must be printable ASCII without surrounding spaces`);
      }
      headers.set(name, text);
    }
    return headers;
  }

  /** The function usually asks a backend, so its failure is retried like that of a node. */
  async #token(): Promise<string | undefined> {
    const { token } = this.#options;
    try {
      return typeof token === "function" ? await token() : token;
    } catch (cause) {
      throw new UnavailableError("unreachable", `cannot get a token: ${cause}`, undefined, { cause });
    }
  }

  /** Returns the cluster of a majority of the URLs, or else that of all URLs that respond. */
  #discover(): Promise<string> {
    return new Promise((resolve, reject) => {
      const shown = new Map<string, string>();
      const probes = this.#urls.map(async (url) => {
        const id = await this.#probe(url);
        shown.set(url, id);
        const count = [...shown.values()].filter((other) => other === id).length;
        if (count > this.#urls.length / 2) resolve(id);
      });
      void Promise.allSettled(probes).then(([first]) => {
        const ids = [...new Set(shown.values())];
        const clusters = [...shown].map(([url, id]) => `${url} is in ${id}`).join(", ");
        if (ids.length === 1) resolve(ids[0]);
        else if (ids.length === 0 && first.status === "rejected") reject(first.reason);
        else reject(new WrongClusterError("wrong_cluster", `${clusters}: correct the URLs, or set clusterId`));
      });
    });
  }

  /** Returns the cluster id of the node at `url`. */
  async #probe(url: string): Promise<string> {
    try {
      const response = await fetch(`${url}/livez`, {
        cache: "no-store",
        signal: AbortSignal.timeout(PROBE_TIMEOUT_MS),
      });
      await response.arrayBuffer();
      const id = response.headers.get("dunlin-cluster");
      if (id === null || !response.ok || response.headers.has("dunlin-context")) {
        throw new Error(`the URL is not the root of a node's API (status ${response.status})`);
      }
      this.#respondedAt.set(url, performance.now());
      return id;
    } catch (cause) {
      throw new UnavailableError("unreachable", `${url} is unreachable: ${cause}`, undefined, { cause });
    }
  }

  async #attempt<T>(url: string, request: Request<T>, headers: Headers): Promise<T> {
    const { method, body, signal } = request;
    const timeout = request.timeout ?? this.#options.timeout ?? DEFAULT_TIMEOUT_MS;
    const query = { ...request.query, timeout: request.timeout === null ? undefined : `${timeout}ms` };
    const target = `${url}${request.path}?${queryString(query)}`;
    const connection = new AbortController();
    const timeOut = () => connection.abort(new Error("the node has not responded in time"));
    const timer = setTimeout(timeOut, timeout + GRACE_MS + (body?.length ?? 0) / MIN_UPLOAD_BYTES_PER_MS);
    try {
      const response = await fetch(target, {
        method,
        headers,
        body: body as BodyInit | undefined,
        // Most other modes can add a Cache-Control header, which a write would store. Only a GET is ever cached.
        cache: method === "GET" ? "no-store" : "force-cache",
        redirect: "manual",
        signal: signal ? AbortSignal.any([signal, connection.signal]) : connection.signal,
      });
      clearTimeout(timer);
      const hasBody = response.body !== null && response.status >= 200 && ![204, 205, 304].includes(response.status);
      const guarded = hasBody ? new Response(this.#guard(url, response.body!, timeOut, signal), response) : response;
      await this.#check(url, guarded);
      return await request.read(guarded);
    } catch (cause) {
      if (cause instanceof DunlinError && cause.code !== "unreachable") throw cause;
      const isRefused = (cause as { cause?: { code?: string } } | null)?.cause?.code === "ECONNREFUSED";
      const Failure = isRefused ? UnavailableError : NoResponse;
      throw new Failure("unreachable", `the request to ${url} has failed: ${cause}`, undefined, { cause });
    } finally {
      clearTimeout(timer);
    }
  }

  /** Throws unless `response` is a success from the client's cluster. */
  async #check(url: string, response: Response): Promise<void> {
    const id = response.headers.get("dunlin-cluster");
    if (id === this.#clusterId) {
      this.#respondedAt.set(url, performance.now());
      if (response.ok) return;
    }
    if (response.headers.get("content-type")?.startsWith("application/problem+json")) {
      const problem = await readJson<Problem>(response);
      // The shipped proxies, and a node at its connection limit, send a 503 without the cluster id.
      const isRefusal =
        problem.code === "wrong_cluster" || (problem.status === 503 && /^urn:dunlin:/.test(problem.type));
      if (id === this.#clusterId || isRefusal) throw withRetryAfter(errorOf(problem), response);
    } else {
      await response.body?.cancel();
    }
    const remedy = response.status === 413 ? "raise the proxy's limit on the request body" : "check any proxy";
    const message = `the response of ${url} (status ${response.status}) is not from the cluster: ${remedy}`;
    if (response.status === 429) throw withRetryAfter(new UnavailableError("too_many_requests", message), response);
    if (PROXY_REFUSALS.includes(response.status)) throw new DunlinError("misdirected", message);
    throw withRetryAfter(new NoResponse("misdirected", message), response);
  }

  /** Returns a stream that fails if the node stops sending while the caller waits for data. */
  #guard(url: string, body: ReadableStream<Uint8Array>, timeOut: () => void, signal?: AbortSignal) {
    const reader = body.getReader();
    const source: UnderlyingDefaultSource<Uint8Array> = {
      pull: async (controller) => {
        const timer = setTimeout(timeOut, MAX_SILENCE_MS);
        const chunk = await reader
          .read()
          .catch((cause) => {
            signal?.throwIfAborted();
            this.#failed(url);
            throw new UnavailableError("unreachable", `the response of ${url} is incomplete`, undefined, { cause });
          })
          .finally(() => clearTimeout(timer));
        if (chunk.done) controller.close();
        else controller.enqueue(chunk.value);
      },
      cancel: () => reader.cancel().catch(() => {}),
    };
    return new ReadableStream(source, { highWaterMark: 0 });
  }
}

/** Returns a URL that messages can show. No error quotes the input, which can contain credentials. */
function baseOf(text: string, index: number): string {
  let href = "";
  try {
    href = new URL(text).href;
  } catch {
    // The error of `URL` contains its input, so the check below replaces it.
  }
  if (/^https?:[^@?#]*$/.test(href)) return href.replace(/\/+$/, "");
  const rule = "must be valid, start with http:// or https://, and have no credentials, query or fragment";
  throw new TypeError(`URL ${index + 1} ${rule}: pass a token in the options`);
}

/** Returns whether a write that has failed with this status may have been applied. */
export function isOutcomeUnknown(status: number): boolean {
  return status >= 500 && status !== 503 && status !== 507;
}

/** Copies a `Retry-After` in seconds to the error. Nodes never send a date. */
function withRetryAfter(error: DunlinError, response: Response): DunlinError {
  const seconds = Number(response.headers.get("retry-after"));
  if (error instanceof UnavailableError && seconds > 0) error.retryAfter = 1000 * seconds;
  return error;
}

/** After an attempt with an unknown outcome, a later refusal does not mean that nothing was written. */
function finalError(cause: unknown, doubt?: DunlinError): unknown {
  if (!doubt) return cause;
  const message = `the write may have been applied: ${doubt.message}`;
  return new OutcomeUnknownError("outcome_unknown", message, doubt.problem, { cause });
}

/** Returns 128 random bits as hexadecimal digits. `crypto.randomUUID` is absent on pages without HTTPS. */
function randomId(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

function queryString(query: Record<string, string | string[] | undefined>): string {
  const pairs = [];
  for (const [name, texts] of Object.entries(query)) {
    for (const text of [texts ?? []].flat()) pairs.push(`${name}=${encodeURIComponent(text)}`);
  }
  return pairs.join("&");
}

/** Stops waiting for `promise` when `signal` aborts. */
export function abortable<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal?.reason);
    if (signal?.aborted) abort();
    signal?.addEventListener("abort", abort);
    void promise.then(resolve, reject).finally(() => signal?.removeEventListener("abort", abort));
  });
}
