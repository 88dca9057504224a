import { checkFields, checkPatch, checkWhere } from "./checks.js";
import { errorOf, type Schemas } from "./errors.js";
import { stringify } from "./json.js";
import type { InOrder, Use } from "./key-order.js";
import type { Attributes, Expiry, Repeatable, Where } from "./options.js";
import { readJson, type Request, type Transport } from "./transport.js";
import { base64Of, encode, entryOf, exactInteger, ttlOf, writtenOfResult, type Entry, type Written } from "./values.js";

/**
 * A key without a value has revision 0. `value` is compared in its encoded form, byte by byte. `where` has the
 * conditions of a query, and is false for an absent key.
 */
export type Comparison = { key: string } & (
  { exists: boolean } | { revision: bigint | number } | { value: unknown } | { where: Where[] }
);

export type Operation = { key: string } & (
  | { op: "get" | "delete" }
  | ({ op: "set"; value: unknown } & Attributes)
  | ({ op: "patch"; patch: object } & Expiry)
  | { op: "touch"; ttl: number | "none" }
  | ({ op: "increment"; field?: string; by?: number | bigint } & Expiry)
);

/** Runs `then` if all comparisons are true, and otherwise `else`. All keys must be strong. */
export interface Transaction {
  if?: Comparison[];
  then?: Operation[];
  else?: Operation[];
}

/** An `Entry` for a get or a patch, `null` for a get of an absent key, a sum for an increment, and else `Written`. */
export type OperationResult = Entry<unknown> | Written | bigint | null;

export interface TransactionResult {
  /** Whether all comparisons were true. */
  succeeded: boolean;
  /** One result for each operation of the executed list. */
  results: OperationResult[];
}

const OPERATION_FIELDS = new Map([
  ["get", []],
  ["delete", []],
  ["set", ["value", "ttl", "contentType", "metadata", "headers"]],
  ["patch", ["patch", "ttl"]],
  ["touch", ["ttl"]],
  ["increment", ["field", "by", "ttl"]],
]);

export async function transact(
  transport: Transport,
  inOrder: InOrder,
  txn: Transaction,
  options: Repeatable,
): Promise<TransactionResult> {
  checkFields(txn, ["if", "then", "else"]);
  const { if: comparisons = [], then = [], else: otherwise = [] } = txn;
  const writes = [...then, ...otherwise].some(({ op }) => op !== "get");
  const request: Request<Schemas["TxnResults"]> = {
    method: "POST",
    path: "/txn",
    body: stringify({ if: comparisons.map(comparisonOf), then: then.map(fieldsOf), else: otherwise.map(fieldsOf) }),
    effect: writes ? "write" : "none",
    idempotency: writes ? "automatic" : undefined,
    accumulates: writes,
    idempotencyKey: options.idempotencyKey,
    signal: options.signal,
    read: readJson<Schemas["TxnResults"]>,
  };
  const uses = usesOf([...then, ...otherwise], comparisons);
  const { succeeded, results } = await inOrder(uses, () => transport.send(request), options.signal);
  const executed = succeeded ? then : otherwise;
  return { succeeded, results: results.map((result, index) => resultOf(executed[index], result)) };
}

/** Increments commute, unless they depend on a comparison. */
export function usesOf(operations: Operation[], comparisons: Comparison[] = []): Map<string, Use> {
  const uses = new Map<string, Use>([...operations, ...comparisons].map(({ key }) => [key, "read"]));
  for (const { op, key } of operations) {
    if (op === "get" || uses.get(key) === "write") continue;
    uses.set(key, op === "increment" && comparisons.length === 0 ? "increment" : "write");
  }
  return uses;
}

function comparisonOf(comparison: Comparison): object {
  checkFields(comparison, ["key", "exists", "revision", "value", "where"]);
  if ("where" in comparison) checkWhere(comparison.where);
  if (!("value" in comparison)) return comparison;
  const { value, ...others } = comparison;
  return { ...others, value_b64: base64Of(encode(value).body) };
}

export function fieldsOf(operation: Operation): object {
  const { op } = operation;
  const names = OPERATION_FIELDS.get(op);
  if (!names) throw new TypeError(`unknown operation ${op}`);
  checkFields(operation, ["op", "key", ...names]);
  if (op === "increment") return { ...operation, by: exactInteger(operation.by ?? 1), ttl: ttlOf(operation.ttl) };
  if (op === "patch") {
    checkPatch(operation.patch);
    return { ...operation, ttl: ttlOf(operation.ttl) };
  }
  if (op === "touch") return { ...operation, ttl: ttlOf(operation.ttl) };
  if (op !== "set") return operation;
  const { value, contentType, ttl, ...others } = operation;
  const encoded = encode(value, contentType);
  return {
    ...others,
    op: "put",
    value_b64: base64Of(encoded.body),
    content_type: encoded.contentType,
    ttl: ttlOf(ttl),
  };
}

export function resultOf({ op, key }: Operation, result: Schemas["BatchResult"]): OperationResult {
  if (op === "get" && result.status === 404) return null;
  if (result.problem) throw errorOf(result.problem);
  if (op === "increment") return BigInt(result.value!);
  if (op === "get" || op === "patch") return entryOf({ ...result, key });
  return writtenOfResult(result);
}
