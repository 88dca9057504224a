export { Dunlin } from "./client.js";
export { DunlinError, OutcomeUnknownError, PreconditionFailedError } from "./errors.js";
export { SiblingsError, UnavailableError, WrongClusterError, type ErrorCode, type Problem } from "./errors.js";
export type { NamespaceChanges, NamespaceSettings } from "./namespaces.js";
export type * from "./options.js";
export type { Comparison, Operation, OperationResult, Transaction, TransactionResult } from "./transaction.js";
export type { ClientOptions } from "./transport.js";
export type { Entry, Version, Written } from "./values.js";
export type { Watch, WatchEvent } from "./watch.js";
