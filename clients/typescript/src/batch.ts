import { batchRequest, type Result } from "./combiner.js";
import { DunlinError, errorOf, OutcomeUnknownError, type Problem, type Schemas } from "./errors.js";
import type { Reply } from "./http.js";
import { stringify } from "./json.js";
import type { InOrder } from "./key-order.js";
import type { BatchOptions } from "./options.js";
import { fieldsOf, resultOf, usesOf, type Operation } from "./transaction.js";
import { isOutcomeUnknown, readJson, type Request, type Transport } from "./transport.js";
import { bytesOf, pathOf } from "./values.js";

/** The server's maximum for one request. */
const MAX_OPERATIONS = 1000;
/** The server's limit is 16 MiB. */
const MAX_REQUEST_BYTES = 15 << 20;
/** The server's limit for the values in a response. */
const MAX_RESPONSE_BYTES = 16 << 20;
const BELOW_MAJORITY = ["1", "one", "local_quorum"];
const IF_PRESENT = { if_match: "*" };

type PartOptions = Partial<Request<never>>;
/** Tells which problems are results. */
type Accepts = (problem: Problem) => boolean;

interface Item {
  operation: Operation;
  json: string;
  bytes: number;
  result?: Result;
}

export function batch(transport: Transport, inOrder: InOrder, operations: Operation[], options: BatchOptions) {
  // All operations are encoded first, so that a wrong type is reported before anything is written.
  const items = operations.map((operation) => itemOf(operation, fieldsOf(operation)));
  return inOrder(usesOf(operations), sendAll.bind(null, transport, items, { ...options }), options.signal);
}

async function sendAll(transport: Transport, items: Item[], { r, w, signal }: BatchOptions) {
  let maxReads = MAX_OPERATIONS;
  const unread = new Set<string>();
  for (const stage of stages(items)) {
    const lost = stage.find(({ operation: { op, key } }) => (op === "set" || op === "delete") && unread.has(key));
    if (lost) {
      const message = `the batch would destroy ${lost.operation.key} unread, because it is above 1 MiB: use get()`;
      const error = new DunlinError("values_skipped", message);
      throw items.some(isWritten) ? partlyApplied(error) : error;
    }
    const pending = stage.reverse();
    while (pending.length > 0) {
      const part = take(pending, maxReads);
      const sent = part.map(({ operation }) => operation);
      // The key would make the batch need a majority.
      const mayHaveKey = !BELOW_MAJORITY.includes(String(w));
      const accumulates = mayHaveKey && sent.some(({ op }) => op === "increment" || op === "patch");
      const query = { r: r?.toString(), w: w?.toString() };
      const size = await sendPart(transport, items, part, { query, accumulates, signal });
      for (const { operation, result } of part)
        if (operation.op === "get" && result!.truncated) unread.add(operation.key);
      const omitted = part.filter(({ operation, result }) => isOmitted(operation, result!));
      const served = sent.filter(({ op }) => op === "get").length - omitted.length;
      if (omitted.length > 0) maxReads = Math.max(served, 1);
      else if (size < MAX_RESPONSE_BYTES / 2) maxReads = Math.min(2 * maxReads, MAX_OPERATIONS);
      pending.push(...omitted.reverse());
    }
  }
  return items.map(({ operation, result }) => resultOf(operation, result!));
}

/**
 * Sets and deletes keys, and returns false for each delete of an absent key. Like the single writes that they replace,
 * deletes and writes of strong keys have an idempotency key, so they continue at another node after a lost response.
 */
export async function writeAll(transport: Transport, operations: Operation[]): Promise<boolean[]> {
  const items = operations.map((operation) =>
    itemOf(operation, { ...fieldsOf(operation), ...(operation.op === "delete" && IF_PRESENT) }),
  );
  const pending = [...items].reverse();
  const isExpected = (problem: Problem): boolean => problem.code === "precondition_failed" || refusesKey(problem);
  while (pending.length > 0) {
    const part = take(pending, 0);
    let isPlain = true;
    for (const { operation } of part) {
      isPlain &&= operation.op === "set" && !(await transport.isStrong(pathOf(operation.key)));
    }
    await sendPart(transport, items, part, { idempotency: isPlain ? undefined : "automatic" }, isExpected);
    // The quota for idempotency records can run out within a batch.
    const refused = part.filter(({ result }) => refusesKey(result?.problem));
    if (refused.length > 0) await sendPart(transport, items, refused, {}, isExpected);
  }
  return items.map(isWritten);
}

/** Stores the results of some of the `items`, and returns the size of the response. */
async function sendPart(transport: Transport, items: Item[], part: Item[], options: PartOptions, accepts?: Accepts) {
  const sent = part.map(({ operation }) => operation);
  const effect = sent.some(({ op }) => op !== "get") ? "write" : "none";
  const read = (reply: Reply): number => {
    for (const [index, result] of readResults(reply, sent, accepts).entries()) part[index].result = result;
    return reply.bytes.length;
  };
  const request = transport.send({ ...batchRequest(part.map(({ json }) => json)), ...options, effect, read });
  return request.catch((error) => Promise.reject(items.some(isWritten) ? partlyApplied(error) : error));
}

function refusesKey(problem?: Problem): boolean {
  return problem?.parameter === "Idempotency-Key";
}

function isWritten({ operation, result }: Item): boolean {
  return operation.op !== "get" && result !== undefined && !result.problem;
}

function itemOf(operation: Operation, fields: object): Item {
  const json = stringify(fields);
  return { operation, json, bytes: /[^ -~]/.test(json) ? bytesOf(json).length : json.length };
}

/** A write comes in a later stage than a read of its key, because that read may have to be repeated. */
function stages(items: Item[]): Item[][] {
  const groups: Item[][] = [];
  const last = new Map<string, { stage: number; isRead: boolean }>();
  for (const item of items) {
    const { key, op } = item.operation;
    const previous = last.get(key) ?? { stage: 0, isRead: false };
    const stage = previous.stage + (previous.isRead && op !== "get" ? 1 : 0);
    last.set(key, { stage, isRead: op === "get" });
    (groups[stage] ??= []).push(item);
  }
  return groups;
}

/** Removes the operations of one request from the end of `pending`. */
function take(pending: Item[], maxReads: number): Item[] {
  const part: Item[] = [];
  let bytes = 0;
  let reads = 0;
  for (let next = pending.at(-1); next && part.length < MAX_OPERATIONS; next = pending.at(-1)) {
    bytes += next.bytes;
    if (next.operation.op === "get") reads += 1;
    if (part.length > 0 && (bytes > MAX_REQUEST_BYTES || reads > maxReads)) break;
    part.push(next);
    pending.pop();
  }
  return part;
}

function isOmitted({ op }: Operation, { problem }: Result): boolean {
  return op === "get" && problem?.code === "overloaded";
}

/**
 * Throws the first failure. The transport may then repeat the batch, unless one of its writes may have been applied.
 * A read that did not fit into the response is a failure only if no other operation has a result.
 */
export function readResults(reply: Reply, operations: Operation[], accepts?: Accepts): Result[] {
  const { results } = readJson<Pick<Schemas["TxnResults"], "results">>(reply);
  const hasProgress = results.some((result, index) => !isOmitted(operations[index], result));
  let failure;
  let mayHaveWritten = false;
  for (const [index, result] of results.entries()) {
    const { status, problem } = result;
    const isRead = operations[index].op === "get";
    const isExpected = (isRead && status === 404) || (hasProgress && isOmitted(operations[index], result));
    if (problem && !isExpected && !accepts?.(problem)) failure ??= errorOf(problem);
    if (!isRead && (!problem || isOutcomeUnknown(status))) mayHaveWritten = true;
  }
  if (!failure) return results;
  throw mayHaveWritten ? partlyApplied(failure) : failure;
}

function partlyApplied(cause: unknown): OutcomeUnknownError {
  const message = `a part of the batch may have been applied: ${cause instanceof Error ? cause.message : cause}`;
  return new OutcomeUnknownError("outcome_unknown", message, undefined, { cause });
}
