const RETRY_MS = 1000;
const TIMEOUT_MS = 10_000;
const MAX_PROBES = 10;

/** Sends a request, and returns the JSON of its response. Throws unless it succeeds. */
export async function fetchJson(url, options) {
  const response = await fetch(url, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.ok) return response.json();
  const isProblem = response.headers.get("Content-Type") === "application/problem+json";
  throw new Error(isProblem ? (await response.json()).detail : response.statusText);
}

/** Keeps a copy of the keys with some prefixes, and sends writes to the same node. */
export class Connection {
  values = new Map();
  nodes = [];
  isLive = false;

  #options;
  #token;
  #source;
  #timer;
  #cursor = "";
  // Events go to this map. It becomes `values` at `synced`, so that the list is not shown half loaded.
  #incoming = new Map();

  /** The options are `tokenUrl`, `nodeIndex`, `prefixes` and the callback `onChange`. */
  constructor(options) {
    this.#options = options;
    this.#connect();
  }

  async batch(ops) {
    const quorum = await this.#chooseQuorum(ops);
    for (const { problem } of await this.#sendBatch(ops, quorum)) {
      if (problem) throw new Error(problem.detail);
    }
  }

  patch(key, fields) {
    return this.#send("PATCH", `/kv/${key}`, "application/merge-patch+json", fields);
  }

  get #node() {
    return this.nodes[this.#options.nodeIndex];
  }

  /**
   * Returns "quorum", or "one" if the node reports that it has no majority. The probe is a read, because requests get
   * 504 in the first seconds of a partition, and an increment cannot be repeated after that.
   */
  async #chooseQuorum(ops) {
    const reads = ops.map(({ key }) => ({ op: "get", key }));
    for (let probe = 0; probe < MAX_PROBES; probe++) {
      const results = await this.#sendBatch(reads, "quorum");
      if (results.some(({ problem }) => problem?.code === "too_few_replicas")) return "one";
      if (results.every(({ status }) => status !== 504)) return "quorum";
    }
    throw new Error("the replicas do not respond");
  }

  async #sendBatch(ops, quorum) {
    return (await this.#send("POST", `/batch?r=${quorum}&w=${quorum}`, "application/json", { ops })).results;
  }

  #send(method, path, type, body) {
    if (!this.#node) throw new Error("the page is not connected");
    const headers = { Authorization: `Bearer ${this.#token}`, "Content-Type": type };
    return fetchJson(this.#node + path, { method, headers, body: JSON.stringify(body) });
  }

  /** Gets a new token, and resumes the watch with it. */
  async #connect() {
    try {
      const { token, ttl, nodes } = await fetchJson(this.#options.tokenUrl, { method: "POST" });
      this.#token = token;
      this.nodes = nodes;
      this.#watch();
      this.#connectAfter((ttl * 1000) / 2);
    } catch (error) {
      console.warn("cannot get a token", error);
      this.#connectAfter(RETRY_MS);
    }
  }

  #connectAfter(milliseconds) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#connect(), milliseconds);
  }

  #watch() {
    const query = new URLSearchParams({ values: true, initial: true, cursor: this.#cursor, access_token: this.#token });
    for (const prefix of this.#options.prefixes) query.append("prefix", prefix);
    this.#source?.close();
    this.#source = new EventSource(`${this.#node}/watch?${query}`);
    this.#on("put", ({ key, value }) => this.#incoming.set(key, value));
    this.#on("delete", ({ key }) => this.#incoming.delete(key));
    this.#on("reset", () => {
      this.#incoming = new Map();
    });
    this.#on("synced", () => {
      this.values = this.#incoming;
      this.isLive = true;
    });
    this.#source.onerror = () => {
      this.isLive = false;
      this.#options.onChange();
      // An EventSource reconnects by itself, except after an error status, such as the 401 for an expired token.
      if (this.#source.readyState === EventSource.CLOSED) this.#connectAfter(RETRY_MS);
    };
  }

  #on(type, apply) {
    this.#source.addEventListener(type, (event) => {
      this.#cursor = event.lastEventId || this.#cursor;
      apply(JSON.parse(event.data));
      this.#options.onChange();
    });
  }
}
