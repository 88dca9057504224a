// The choice of the node, and of the cluster.

import { exchange } from "#exchange";
import { UnavailableError, WrongClusterError } from "./errors.js";
import { isOk } from "./http.js";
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
  /** When any node has last responded. */
  respondedAt = -Infinity;
  readonly #respondedAt = new Map<string, number>();
  #current = 0;
  #discovery?: Promise<void>;
  #check?: Promise<void>;

  constructor(urls: string[], clusterId?: string) {
    this.urls = [...new Set(urls.map(baseOf))];
    if (this.urls.length === 0) throw new TypeError("at least one URL is required");
    this.clusterId = clusterId?.toLowerCase();
  }

  /** The URL for the next attempt. */
  get current(): string {
    return this.urls[this.#current];
  }

  isSilent(url: string): boolean {
    return performance.now() - (this.#respondedAt.get(url) ?? -Infinity) > PROBE_AFTER_MS;
  }

  responded(url: string): void {
    this.respondedAt = performance.now();
    this.#respondedAt.set(url, this.respondedAt);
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
    const id = await new Promise<string>((resolve, reject) => {
      const probes = this.urls.map(async (url) => {
        shown.set(url, await this.probe(url));
        const ids = [...shown.values()];
        const leading = ids.find((id) => ids.filter((other) => other === id).length > this.urls.length / 2);
        if (leading === undefined) return;
        if (shown.has(this.current)) resolve(leading);
        else timer ??= setTimeout(resolve, FIRST_URL_GRACE_MS, leading);
      });
      void Promise.allSettled(probes).then(([first]) => {
        const ids = [...shown.values()];
        const count = (id: string): number => ids.filter((other) => other === id).length;
        const chosen = ids.find((id) => count(id) === ids.length || count(id) > this.urls.length / 2);
        const clusters = [...shown].map(([url, id]) => `${url} is in ${id}`).join(", ");
        if (chosen !== undefined) resolve(chosen);
        else if (ids.length === 0 && first.status === "rejected") reject(first.reason);
        else reject(new WrongClusterError("wrong_cluster", `${clusters}: correct the URLs, or set clusterId`));
      });
    });
    clearTimeout(timer);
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

  /** Returns the cluster id of the node at `url`. */
  async probe(url: string): Promise<string> {
    try {
      const reply = await exchange({ url, path: "/livez", method: "GET", headers: {}, timeout: PROBE_TIMEOUT_MS });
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
