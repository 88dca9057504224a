// Checks of the caller's input. Plain JavaScript has no type checker, and ignored input can widen a request.

/** The fields that may be `undefined`. None of them selects keys or guards a write. */
const MAY_BE_UNDEFINED = [
  ...["token", "timeout", "retryFor", "signal", "ttl", "contentType", "metadata", "headers", "merge", "r", "w"],
  ...["reverse", "limit", "onSkipped", "initial", "after", "then", "else", "by", "wait"],
  ...["cursor", "since", "follow", "pageSize", "dispatcher"],
];
/** The fields in which `null` has a meaning: an absent key for `ifMatch`, and otherwise the JSON value. */
const MAY_BE_NULL = ["ifMatch", "value", "eq", "ne", "contains"];
const WHERE_FIELDS = ["field", "eq", "ne", "lt", "le", "gt", "ge", "exists", "contains", "starts_with", "matches"];

/** Excludes arrays and built-in types such as `Date`, `Promise` and `AbortSignal`. */
function isObject(value: unknown): boolean {
  return Object.prototype.toString.call(value) === "[object Object]";
}

/** Throws `TypeError` unless `fields` is an object with only these names, and without a missing value. */
export function checkFields(fields: object, names: readonly string[]): void {
  if (!isObject(fields)) throw new TypeError(`expected an object with any of the fields ${names.join(", ")}`);
  for (const name of Object.keys(fields)) {
    const value = (fields as Record<string, unknown>)[name];
    if (!names.includes(name)) throw new TypeError(`unknown field ${name}: expected any of ${names.join(", ")}`);
    const isMissing = value === undefined && !MAY_BE_UNDEFINED.includes(name);
    if (isMissing || (value === null && !MAY_BE_NULL.includes(name))) {
      const remedy = name === "ifMatch" ? "use null for an absent key" : "give it a value, or omit it";
      throw new TypeError(`${name} is ${value}: ${remedy}`);
    }
  }
}

export function checkWhere(conditions: readonly object[]): void {
  for (const condition of conditions) checkFields(condition, WHERE_FIELDS);
}

export function checkPrefix(prefix: string): void {
  if (typeof prefix !== "string") throw new TypeError("a prefix must be a string");
}

/** Any other merge patch would replace the whole value. */
export function checkPatch(patch: object): void {
  if (!isObject(patch) && !Array.isArray(patch)) throw new TypeError("a patch must be an object or an array");
}
