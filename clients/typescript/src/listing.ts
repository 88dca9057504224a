import { checkFields } from "./checks.js";
import { DunlinError, type Schemas } from "./errors.js";
import { stringify } from "./json.js";
import type { QueryOptions } from "./options.js";
import { readJson, type Transport } from "./transport.js";

const MAX_PAGE_KEYS = 1000;
const WHERE_FIELDS = ["field", "eq", "ne", "lt", "le", "gt", "ge", "exists", "contains", "starts_with", "matches"];

/** Yields the items of all pages. A page can be empty, so only an absent cursor ends the listing. */
export async function* items(transport: Transport, options: QueryOptions, fields: { values: boolean }) {
  const { prefix, start, end, reverse, where, orderBy, onSkipped, signal } = options;
  if (end === "") throw new TypeError("end is empty: pass a key, or omit it for no upper bound");
  for (const condition of where ?? []) checkFields(condition, WHERE_FIELDS);
  const query = { ...fields, prefix, start, end, reverse, where, order_by: orderBy };
  let remaining = options.limit ?? Infinity;
  let cursor: string | undefined;
  while (remaining !== 0) {
    const body = stringify({ ...query, cursor, limit: Math.min(remaining, MAX_PAGE_KEYS) });
    const read = readJson<Schemas["Page"]>;
    const page = await transport.send({ method: "POST", path: "/query", body, effect: "none", signal, read });
    if (page.skipped) {
      const message = `the query could not examine ${page.skipped} values: set onSkipped to accept a partial result`;
      if (!onSkipped) throw new DunlinError("values_skipped", message);
      onSkipped(page.skipped);
    }
    for (const item of page.items ?? []) {
      signal?.throwIfAborted();
      remaining -= 1;
      yield item;
    }
    if (page.next === undefined) return;
    cursor = page.next;
  }
}
