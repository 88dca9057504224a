// The choice of the node, and of the cluster.

import { exchange } from "#exchange";
import { UnavailableError, WrongClusterError } from "./errors.js";
import { isOk, TIMED_OUT, type Dispatcher, type Message } from "./http.js";
import { StrongKeys } from "./strong-keys.js";
import { Semaphore } from "./waiting.js";

const PROBE_TIMEOUT_MS = 2000;
/** A node that has been silent for this long is probed before a write that cannot be repeated. */
const PROBE_AFTER_MS = 1000;
/** How long the first request waits for the first URL once a majority has responded. */
const FIRST_URL_GRACE_MS = 100;
/** Concurrent requests of one client. Each needs a connection, and so a file descriptor. */
const MAX_REQUESTS = 64;

export class Nodes {
  readonly urls: string[];
  readonly requests = new Semaphore(MAX_REQUESTS);
  readonly strongKeys = new StrongKeys();
  clusterId?: string;
  /** When a call has last had a definite result. */
  #servedAt = -Infinity;
  /** The nodes at which a call has failed since then. */
  readonly #failing = new Map<string, UnavailableError>();
  readonly #respondedAt = new Map<string, number>();
  readonly #probes = new Map<string, Promise<string>>();
  #current = 0;
  #discovery?: Promise<void>;
  #check?: Promise<void>;

  constructor(
    urls: string[],
    clusterId?: string,
    readonly dispatcher?: Dispatcher,
  ) {
    this.urls = [...new Set(urls.map(baseOf))];
    if (this.urls.length === 0) throw new TypeError("at least one URL is required");
    this.clusterId = clusterId?.toLowerCase();
  }

  /** The URL for the next attempt. */
  get current(): string {
    return this.urls[this.#current];
  }

  isSilent(url: string, ms = PROBE_AFTER_MS): boolean {
    return performance.now() - (this.#respondedAt.get(url) ?? -Infinity) > ms;
  }

  responded(url: string): void {
    this.#respondedAt.set(url, performance.now());
  }

  served(): void {
    this.#servedAt = performance.now();
    if (this.#failing.size > 0) this.#failing.clear();
  }

  /** Without a `url`, the call has not even found a node to try. */
  notServed(url: string | undefined, error: UnavailableError): void {
    for (const each of url === undefined ? this.urls : [url]) this.#failing.set(each, error);
  }

  /** Returns an error if every node has failed, and none has served a call for `ms` milliseconds. */
  outage(ms: number): UnavailableError | undefined {
    if (this.#failing.size < this.urls.length || performance.now() < this.#servedAt + ms) return;
    const errors = [...this.#failing.values()];
    const cause = errors.find(({ problem }) => problem) ?? errors[0];
    const message = `every node has failed the calls before this one: ${cause.message}`;
    return new UnavailableError(cause.code, message, undefined, { cause });
  }

  failed(url: string): void {
    this.#respondedAt.delete(url);
    if (this.current === url) this.#current = (this.#current + 1) % this.urls.length;
  }

  /** Avoids a node until it passes a probe. A caller with a short deadline never sees a frozen node time out. */
  suspect(url: string): void {
    if (this.current !== url || this.urls.length === 1) return;
    const index = this.#current;
    this.failed(url);
    const restore = (id: string): void => {
      if (id === this.clusterId) this.#current = index;
    };
    this.probe(url).then(restore, () => {});
  }

  /** Sets `clusterId` to the cluster of a majority of the URLs, or else to that of all URLs that respond. */
  discover(): Promise<void> {
    return (this.#discovery ??= this.#discover().finally(() => (this.#discovery = undefined)));
  }

  async #discover(): Promise<void> {
    const shown = new Map<string, string>();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let lastCall: ReturnType<typeof setTimeout> | undefined;
    const id = await new Promise<string>((resolve, reject) => {
      const decide = (failure?: unknown): void => {
        const ids = [...shown.values()];
        const count = (id: string): number => ids.filter((other) => other === id).length;
        const chosen = ids.find((id) => count(id) === ids.length || count(id) > this.urls.length / 2);
        const clusters = [...shown].map(([url, id]) => `${url} is in ${id}`).join(", ");
        if (chosen !== undefined) resolve(chosen);
        else if (ids.length === 0) reject(failure);
        else reject(new WrongClusterError("wrong_cluster", `${clusters}: correct the URLs, or set clusterId`));
      };
      const probes = this.urls.map(async (url) => {
        shown.set(url, await this.#probe(url, { isFirstContact: true }));
        if (this.clusterId !== undefined) return;
        // The name server has responded, so the other URLs get only the usual time.
        lastCall ??= setTimeout(decide, PROBE_TIMEOUT_MS);
        const ids = [...shown.values()];
        const leading = ids.find((id) => ids.filter((other) => other === id).length > this.urls.length / 2);
        if (leading === undefined) return;
        if (shown.has(this.current)) resolve(leading);
        else timer ??= setTimeout(resolve, FIRST_URL_GRACE_MS, leading);
      });
      void Promise.allSettled(probes).then(([first]) => decide(first.status === "rejected" && first.reason));
    }).finally(() => [timer, lastCall].forEach(clearTimeout));
    this.clusterId = id;
    while (shown.get(this.current) !== id) this.suspect(this.current);
  }

  /** Throws if most URLs are unreachable. Concurrent calls share their probes. */
  checkMajority(): Promise<void> {
    return (this.#check ??= Promise.allSettled(this.urls.map((url) => this.probe(url))).then((probes) => {
      this.#check = undefined;
      const down = probes.filter(({ status }) => status === "rejected").length;
      const { length } = this.urls;
      if (down > length / 2) throw new UnavailableError("unreachable", `${down} of ${length} nodes are unreachable`);
    }));
  }

  /**
   * Returns whether the node at `url` is silent for `timeout` while another one responds. If all are silent, the
   * client's own link may be the cause.
   */
  async isFrozen(url: string, timeout: number): Promise<boolean> {
    const others = this.urls.filter((other) => other !== url);
    if (others.length === 0 || !this.isSilent(url)) return false;
    try {
      await this.probe(url, timeout);
      return false;
    } catch (error) {
      // A node that shuts down refuses new connections, but finishes its requests.
      if (!(error as Error).message.endsWith(TIMED_OUT)) return false;
    }
    const hasOther = await Promise.any(others.map((other) => this.probe(other))).then(Boolean, () => false);
    return hasOther && this.isSilent(url, timeout);
  }

  /** Returns the cluster id of the node at `url`. Concurrent calls share a request. */
  probe(url: string, timeout = PROBE_TIMEOUT_MS): Promise<string> {
    const probe = this.#probes.get(url) ?? this.#probe(url, { timeout }).finally(() => this.#probes.delete(url));
    this.#probes.set(url, probe);
    return probe;
  }

  async #probe(url: string, options: Partial<Message>): Promise<string> {
    try {
      const request = { url, path: "/livez", method: "GET", headers: {}, timeout: PROBE_TIMEOUT_MS };
      const reply = await exchange({ ...request, ...options, dispatcher: this.dispatcher });
      const id = reply.header("dunlin-cluster");
      if (id === undefined || !isOk(reply) || reply.header("dunlin-context") !== undefined) {
        throw new Error(`the URL is not the root of a node's API (status ${reply.status})`);
      }
      this.responded(url);
      return id;
    } catch (cause) {
      throw new UnavailableError("unreachable", `${url} is unreachable: ${cause}`, undefined, { cause });
    }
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
