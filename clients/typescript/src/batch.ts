import { errorOf, OutcomeUnknownError, type Schemas } from "./errors.js";
import { stringify } from "./json.js";
import type { BatchOptions } from "./options.js";
import { fieldsOf, resultOf, type Operation, type OperationResult } from "./transaction.js";
import { isOutcomeUnknown, readJson, type Transport } from "./transport.js";

export async function batch(
  transport: Transport,
  operations: Operation[],
  { r, w, signal }: BatchOptions,
): Promise<OperationResult[]> {
  const results = await transport.send({
    method: "POST",
    path: "/batch",
    query: { r: r?.toString(), w: w?.toString() },
    body: stringify({ ops: operations.map(fieldsOf) }),
    effect: operations.some(({ op }) => op !== "get") ? "write" : "none",
    signal,
    read: (response) => readResults(response, operations),
  });
  return results.map((result, index) => resultOf(operations[index], result));
}

/** Throws the first failure. The transport may then repeat the batch, unless one of its writes may have been applied. */
export async function readResults(response: Response, operations: Operation[]): Promise<Schemas["BatchResult"][]> {
  const { results } = await readJson<Pick<Schemas["TxnResults"], "results">>(response);
  let failure;
  let mayHaveWritten = false;
  for (const [index, { status, problem }] of results.entries()) {
    const isRead = operations[index].op === "get";
    if (problem && !(isRead && status === 404)) failure ??= errorOf(problem);
    if (!isRead && (!problem || isOutcomeUnknown(status))) mayHaveWritten = true;
  }
  if (!failure) return results;
  if (!mayHaveWritten) throw failure;
  const message = `a part of the batch may have been applied: ${failure.message}`;
  throw new OutcomeUnknownError("outcome_unknown", message, undefined, { cause: failure });
}
