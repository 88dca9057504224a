import { checkWhere } from "./checks.js";
import { batchRequest } from "./combiner.js";
import { errorOf, OutcomeUnknownError, type Schemas } from "./errors.js";
import type { Reply } from "./http.js";
import { stringify } from "./json.js";
import type { QueryOptions } from "./options.js";
import { readJson, type Transport } from "./transport.js";

const MAX_PAGE_KEYS = 1000;
/** The size of a batch determines how long a silent node delays it. */
const DELETE_BATCH_KEYS = 128;

/** A page can be empty, so only an absent cursor ends the listing. */
async function* pages(transport: Transport, options: QueryOptions, fields: { values: boolean } | { count: true }) {
  const { prefix, start, end, reverse, where, orderBy, onSkipped, signal } = options;
  if (end === "") throw new TypeError("end is empty: pass a key, or omit it for no upper bound");
  checkWhere(where ?? []);
  const query = { ...fields, prefix, start, end, reverse, where, order_by: orderBy, allow_skipped: onSkipped && true };
  let remaining = options.limit ?? Infinity;
  let cursor: string | undefined;
  while (remaining !== 0) {
    const limit = "count" in fields && remaining === Infinity ? undefined : Math.min(remaining, MAX_PAGE_KEYS);
    const body = stringify({ ...query, cursor, limit });
    const read = readJson<Schemas["Page"]>;
    const page = await transport.send({ method: "POST", path: "/query", body, effect: "none", signal, read });
    if (page.skipped) onSkipped?.(page.skipped);
    remaining -= Number(page.count ?? page.items?.length ?? 0);
    yield page;
    if (page.next === undefined) return;
    cursor = page.next;
  }
}

export async function* items(transport: Transport, options: QueryOptions, fields: { values: boolean }) {
  for await (const page of pages(transport, options, fields)) {
    for (const item of page.items ?? []) {
      options.signal?.throwIfAborted();
      yield item;
    }
  }
}

export async function count(transport: Transport, options: QueryOptions): Promise<number> {
  let sum = 0;
  for await (const page of pages(transport, options, { count: true })) sum += Number(page.count ?? 0);
  return sum;
}

export async function deletePrefix(transport: Transport, prefix: string, signal?: AbortSignal): Promise<number> {
  if (prefix === "") throw new TypeError("an empty prefix would delete all keys");
  let found = 0;
  try {
    for await (const { items = [] } of pages(transport, { prefix, signal }, { values: false })) {
      for (let start = 0; start < items.length; start += DELETE_BATCH_KEYS) {
        const keys = items.slice(start, start + DELETE_BATCH_KEYS);
        // Because of the condition, every setting of `blind_writes` allows the deletes.
        const deletes = keys.map(({ key, key_b64 }) => stringify({ op: "delete", key, key_b64, if_match: "*" }));
        const read = (reply: Reply) => {
          const { results } = readJson<Pick<Schemas["TxnResults"], "results">>(reply);
          found += results.filter(({ problem }) => !problem).length;
          const failed = results.find(({ problem }) => problem && problem.code !== "precondition_failed");
          if (failed?.problem) throw errorOf(failed.problem);
        };
        await transport.send({ ...batchRequest(deletes), effect: "idempotent", signal, read });
      }
    }
  } catch (cause) {
    if (found === 0 || cause instanceof OutcomeUnknownError) throw cause;
    throw new OutcomeUnknownError("outcome_unknown", `only some keys were deleted: ${cause}`, undefined, { cause });
  }
  return found;
}
