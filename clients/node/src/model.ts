// The arguments and results of operations, and their encoding.

import { isUtf8 } from "node:buffer";
import { inspect, type InspectOptions } from "node:util";
import { fromProblem, RingwoodError, type Problem } from "./errors.js";

/** A key or a value. A string is encoded as UTF-8. */
export type Data = string | Uint8Array;
export type Consistency = "one" | "quorum" | "each-quorum" | "all";
export type Headers = Record<string, string | undefined>;

export interface ValueOptions {
  /** Whole seconds. The default is the namespace's. */
  ttlSeconds?: number | "never";
  contentType?: string;
  /** The causal context of the siblings to replace. */
  context?: string;
  /** The id of a lease whose end deletes the key. */
  lease?: bigint;
}

/** A key can expire later than the last time that a `Date` can hold. */
const DATE_MAX = 8.64e15;

export const VALUE_OPTIONS = ["ttlSeconds", "contentType", "context", "lease"] as const;

export interface EntryJson {
  key?: Data;
  key64?: string;
  value?: string;
  version?: string;
  revision?: string;
  create_revision?: string;
  context?: string;
  content_type?: string;
  expires_at?: number | string;
  lease?: string;
}

export type EventJson = EntryJson & { op: string; revision: string; cause?: string };
export type ResultJson = EntryJson & Problem & { status: string; total?: string };

/** A key with its value. Only strong namespaces have revisions and leases. */
export class Entry {
  /** The key as text. Use `keyBytes` if keys may not be UTF-8. */
  readonly key: string;
  readonly version: string | undefined;
  readonly revision: bigint | undefined;
  readonly createRevision: bigint | undefined;
  readonly context: string | undefined;
  readonly contentType: string | undefined;
  readonly expiresAt: Date | undefined;
  readonly lease: bigint | undefined;
  readonly #key: Data;
  readonly #value: Buffer | undefined;

  /** @internal */
  constructor(json: EntryJson, value?: Buffer) {
    this.#key = json.key ?? Buffer.from(json.key64 ?? "", "base64");
    this.#value = json.value === undefined ? value : Buffer.from(json.value, "base64");
    this.key = typeof this.#key === "string" ? this.#key : this.keyBytes.toString();
    this.version = json.version;
    this.revision = integer(json.revision);
    this.createRevision = integer(json.create_revision);
    this.context = json.context;
    this.contentType = json.content_type;
    this.expiresAt = json.expires_at
      ? new Date(Math.min(Number(json.expires_at), DATE_MAX))
      : undefined;
    this.lease = integer(json.lease);
  }

  get keyBytes(): Buffer {
    return toBytes(this.#key);
  }

  /** Whether the response included the value. It always does for `get` and `siblings`. */
  get hasValue(): boolean {
    return this.#value !== undefined;
  }

  /** The value. Throws `VALUE_OMITTED` unless `hasValue`. */
  get value(): Buffer {
    if (this.#value) return this.#value;
    throw new RingwoodError(
      "VALUE_OMITTED",
      `${JSON.stringify(this.key)} is large, has siblings, is a Redis collection or was listed ` +
        "without its value; read it with get() or siblings()",
    );
  }

  /** The value, decoded as UTF-8. */
  get text(): string {
    return this.value.toString();
  }

  /** The value is text if it is UTF-8, and otherwise base64. `encoding` names the form. */
  toJSON(): Record<string, unknown> {
    const encoding = this.#value && (isUtf8(this.#value) ? "utf8" : "base64");
    const key64 = isUtf8(this.keyBytes) ? undefined : base64(this.#key);
    const value = this.#value?.toString(encoding);
    return { key: this.key, key64, value, encoding, ...jsonFields.call(this) };
  }

  /** @internal */
  [inspect.custom](depth: number, options: InspectOptions): string {
    const content =
      this.#value && isUtf8(this.#value) ? { text: this.text } : { value: this.#value };
    const fields = Object.entries(Object.assign({ key: this.key }, content, this));
    const present = Object.fromEntries(fields.filter(([, field]) => field !== undefined));
    return `Entry ${inspect(present, { ...options, depth })}`;
  }
}

/** The version that a put has stored. */
export interface Written {
  version: string;
  revision: bigint | undefined;
  context: string | undefined;
}

/** A change of a key. A delete has no `entry`, but a `cause` such as `expired`. */
export interface WatchEvent {
  key: string;
  keyBytes: Buffer;
  revision: bigint;
  entry: Entry | undefined;
  cause: string | undefined;
}

export interface OpResult {
  /** The entry that a get has found. */
  entry: Entry | undefined;
  revision: bigint | undefined;
  /** The number after an increment. */
  total: bigint | undefined;
  /** Only an operation of a batch can fail alone. */
  error: RingwoodError | undefined;
}

/** Whether the conditions held, and the results of the branch that ran. */
export interface TxnResult {
  succeeded: boolean;
  results: OpResult[];
}

/** An operation of a batch or a transaction. */
export class Op {
  private constructor(private readonly fields: Record<string, unknown>) {}

  static get(key: Data): Op {
    return new Op({ op: "get", key64: base64(key) });
  }

  /** Only a batch accepts `context`, and only a transaction accepts `lease`. */
  static put(key: Data, value: Data, options: ValueOptions = {}): Op {
    const { ttlSeconds, contentType, context, lease } = only(options, ...VALUE_OPTIONS);
    // JSON would turn these numbers into `null`, and the key would never expire.
    if (typeof ttlSeconds === "number" && !Number.isFinite(ttlSeconds)) {
      throw new RangeError('ttlSeconds must be a whole number or "never"');
    }
    const fields = {
      ttl: ttlSeconds,
      content_type: contentType,
      context,
      lease: lease?.toString(),
    };
    return new Op({ op: "put", key64: base64(key), value: base64(value), ...fields });
  }

  static delete(key: Data, options: { context?: string } = {}): Op {
    return new Op({ op: "delete", key64: base64(key), ...only(options, "context") });
  }

  /** Only for transactions. */
  static deletePrefix(prefix: Data): Op {
    return new Op({ op: "delete_range", prefix64: base64(prefix) });
  }

  /** Only for transactions. */
  static increment(key: Data, by: number | bigint = 1): Op {
    return new Op({ op: "increment", key64: base64(key), by: BigInt(by).toString() });
  }

  /** @internal */
  toJSON(): Record<string, unknown> {
    return this.fields;
  }
}

/** A condition of a transaction. */
export class Condition {
  private constructor(private readonly fields: object) {}

  static exists(key: Data): Condition {
    return new Condition({ key64: base64(key), exists: true });
  }

  static absent(key: Data): Condition {
    return new Condition({ key64: base64(key), exists: false });
  }

  static value(key: Data, value: Data): Condition {
    return new Condition({ key64: base64(key), value: base64(value) });
  }

  /** The key's latest write has this revision. A missing key has 0. */
  static revision(key: Data, revision: bigint): Condition {
    return new Condition({ key64: base64(key), revision: revision.toString() });
  }

  /** This revision created the key. For a lock, it is the fencing token. */
  static createRevision(key: Data, revision: bigint): Condition {
    return new Condition({ key64: base64(key), create_revision: revision.toString() });
  }

  /** @internal */
  toJSON(): object {
    return this.fields;
  }
}

/** Rejects a misspelled option, which could otherwise drop a TTL, a prefix or a condition. */
export function only<T extends object>(options: T, ...names: (keyof T & string)[]): T {
  if (
    typeof options !== "object" ||
    Object.keys(options).some((name) => !(names as string[]).includes(name))
  ) {
    throw new TypeError(`expected an object with only these options: ${names.join(", ")}`);
  }
  return options;
}

export function toBytes(data: Data): Buffer {
  if (typeof data === "string") return Buffer.from(data);
  if (ArrayBuffer.isView(data)) return Buffer.from(data.buffer, data.byteOffset, data.byteLength);
  throw new TypeError(`expected a string or a Uint8Array, not ${typeof data}`);
}

export function base64(data: Data): string {
  return toBytes(data).toString("base64url");
}

// Counters are 64-bit JSON numbers, which `JSON` would round, so the client holds them as strings.
// The patterns cannot match inside a JSON string, whose quotes are escaped.
export function stringify(body: object): string {
  return JSON.stringify(body).replace(/"by":"(-?\d+)"/g, '"by":$1');
}

export function parse(body: Buffer): unknown {
  return JSON.parse(body.toString().replace(/"(value|total)":(-?\d+)/g, '"$1":"$2"'));
}

export function entryOfHeaders(key: Data, headers: Headers, value: Buffer): Entry {
  const version = versionOf(headers);
  const json = {
    key,
    version,
    revision: headers["ringwood-revision"] && version,
    create_revision: headers["ringwood-create-revision"],
    context: headers["ringwood-context"],
    content_type: headers["content-type"],
    expires_at: headers["ringwood-expires-at"],
    lease: headers["ringwood-lease"],
  };
  return new Entry(json, value);
}

export function writtenOfHeaders(headers: Headers): Written {
  const version = versionOf(headers);
  const revision = integer(headers["ringwood-revision"] && version);
  return serializable({ version, revision, context: headers["ringwood-context"] });
}

export function eventOfJson(json: EventJson): WatchEvent {
  if (json.op !== "put" && json.op !== "delete") {
    throw new RingwoodError("UNEXPECTED_RESPONSE", `unknown kind of event: ${json.op}`);
  }
  const entry = new Entry(json);
  return serializable({
    key: entry.key,
    keyBytes: entry.keyBytes,
    revision: BigInt(json.revision),
    entry: json.op === "put" ? entry : undefined,
    cause: json.cause,
  });
}

export function resultOfJson(json: ResultJson): OpResult {
  return serializable({
    entry: json.status === "found" ? new Entry(json) : undefined,
    revision: integer(json.revision),
    total: integer(json.total),
    error: json.status === "failed" ? fromProblem(json) : undefined,
  });
}

/** Lets `JSON.stringify` accept a result that has `bigint`s. They become decimal strings. */
export function serializable<T extends object>(result: T): T {
  return Object.defineProperty(result, "toJSON", { value: jsonFields });
}

function jsonFields(this: object): Record<string, unknown> {
  const plain = (field: unknown) => (typeof field === "bigint" ? String(field) : field);
  return Object.fromEntries(Object.entries(this).map(([name, field]) => [name, plain(field)]));
}

function versionOf({ etag = "" }: Headers): string {
  return etag.slice(etag.indexOf('"') + 1, -1);
}

function integer(text: string | undefined): bigint | undefined {
  return text ? BigInt(text) : undefined;
}
