// The client of Ringwood, a distributed key-value store.

export {
  Client,
  type ClientOptions,
  type Compaction,
  type NamespaceInfo,
  type NamespaceOptions,
  type NamespaceSize,
  type Policy,
} from "./client.js";
export { RingwoodError, type Outcome } from "./errors.js";
export type { Lease, LeaseStatus, Lock } from "./leases.js";
export { Condition, Op } from "./model.js";
export type {
  Consistency,
  Data,
  Entry,
  OpResult,
  TxnResult,
  ValueOptions,
  WatchEvent,
  Written,
} from "./model.js";
export type { LockOptions, Namespace, ScanOptions } from "./namespace.js";
export type { WriteOptions } from "./requests.js";
export type { Download, Scan, Watch } from "./streams.js";
export type { UpdateOptions } from "./update.js";
