// The client and its settings.

import { Call, headerValue, namespacePath, trashPath } from "./call.js";
import { Executor } from "./executor.js";
import { only, whole, type Consistency } from "./model.js";
import { Namespace } from "./namespace.js";
import { infoOfJson, policyJson, requireFields } from "./policy.js";
import type { InfoJson, NamespaceInfo, Policy, PolicyChange } from "./policy.js";
import { Requests } from "./requests.js";
import { parseAddress } from "./ring.js";

export interface ClientOptions {
  /** The bearer token. */
  token?: string;
  /** Turns on TLS, and trusts these PEM certificates instead of the default CAs of Node.js. */
  ca?: string | Buffer;
  /**
   * Turns on TLS, and presents this PEM certificate. A function is called for each new connection,
   * so it can return a renewed one. A token takes precedence over the certificate.
   */
  cert?: string | Buffer | (() => string | Buffer);
  /** The private key in the same form, unless it is part of `cert`. */
  key?: string | Buffer | (() => string | Buffer);
  /** The time for all attempts of one operation. The default is 15,000. */
  timeoutMs?: number;
  /** The region whose nodes to use. The default is that of an address. */
  region?: string;
  /** Whether to use the nodes' own addresses where they are reachable. The default is true. */
  discover?: boolean;
}

export interface NamespaceOptions {
  /** The default is the namespace's. */
  consistency?: Consistency;
  /** The default is the client's. */
  timeoutMs?: number;
  /**
   * Whether other nodes may accept an eventual write for replicas that are down. The default is the
   * namespace's.
   */
  sloppy?: boolean;
}

/** A namespace in the trash. `keys` and `bytes` are estimates, and may be unknown. */
export interface DroppedNamespace {
  id: number;
  name: string;
  mode: "eventual" | "strong";
  cause: "drop" | "restore";
  droppedAt: Date;
  keptUntil: Date;
  keys: number | null;
  bytes: number | null;
}

export interface UndropOptions {
  /** Selects one of several entries with the name. The default is the newest. */
  id?: number;
  /** The default is the old name. A name in use throws `NAMESPACE_EXISTS`. */
  newName?: string;
  /** Moves the namespace that uses the name to the trash, and revokes its tokens. */
  replace?: boolean;
  /** With `replace`, passes those tokens to the namespace that returns instead. */
  keepTokens?: boolean;
}

/** Estimates. `bytes` counts keys and values before compression and replication. */
export interface NamespaceSize {
  keys: number;
  bytes: number;
}

/** The approximate size of a node's tables and value logs before and after a compaction. */
export interface Compaction {
  bytesBefore: number;
  bytesAfter: number;
}

/** A client, which connects at its first request. While idle, it does not keep the process running. */
export class Client implements AsyncDisposable {
  readonly #executor: Executor;
  readonly #timeoutMs: number;

  /**
   * @param addresses Nodes or load balancers, as a list or separated by commas. An `https://` address
   * turns on TLS for all connections.
   */
  constructor(
    addresses: string | readonly string[] = "localhost:7400",
    options: ClientOptions = {},
  ) {
    only(options, "token", "ca", "cert", "key", "timeoutMs", "region", "discover");
    const { token, ca, cert, key, timeoutMs = 15_000, region, discover = true } = options;
    const listed = (typeof addresses === "string" ? addresses.split(",") : addresses).map((one) =>
      one.trim(),
    );
    const usesTls = (ca ?? cert) !== undefined || listed.some((one) => one.startsWith("https://"));
    const urls = listed.flatMap((one) => parseAddress(one, usesTls) ?? []);
    if (!urls.length || urls.length < listed.length) {
      throw new TypeError(
        `an address must be HOST:PORT or ${usesTls ? "https" : "http"}://HOST:PORT`,
      );
    }
    if (ca !== undefined && !ca.includes("-----BEGIN")) {
      throw new TypeError("ca must be the contents of a PEM file");
    }
    const authorization = token && `Bearer ${headerValue("token", token.trim())}`;
    this.#timeoutMs = positive(timeoutMs);
    this.#executor = new Executor({
      urls,
      authorization,
      usesTls,
      tls: { ca, cert, key },
      timeoutMs,
      region,
      discover,
    });
  }

  /** Returns a handle, without a request. */
  namespace(name = "default", options: NamespaceOptions = {}): Namespace {
    const { timeoutMs = this.#timeoutMs } = only(options, "consistency", "timeoutMs", "sloppy");
    const settings = { ...options, timeoutMs: positive(timeoutMs) };
    return new Namespace(new Requests(this.#executor, name, settings));
  }

  /**
   * Returns a handle, after creating the namespace if it is missing. Throws `NAMESPACE_EXISTS` if an
   * existing namespace differs in one of the given fields. `home` is the region whose replicas vote in
   * a new strong namespace, or `all`.
   */
  async ensureNamespace(name: string, policy: Policy & { home?: string } = {}): Promise<Namespace> {
    const { home, ...wanted } = policyJson(policy, true);
    const describe = (...accepted: string[]) =>
      this.#executor.send<InfoJson>(
        new Call(namespacePath(name), this.#timeoutMs).accept(...accepted),
      );
    // Reading first lets a token without the right to create use an existing namespace.
    let reply = await describe("NAMESPACE_NOT_FOUND");
    if (reply.status === 404) {
      const create = new Call("/v1/namespaces", this.#timeoutMs);
      create.json({ name, policy: wanted, home }).accept("NAMESPACE_EXISTS").effect = "idempotent";
      if ((await this.#executor.send(create)).status === 201) return this.namespace(name);
      reply = await describe();
    }
    requireFields(reply.json, wanted);
    return this.namespace(name);
  }

  /** Changes the given fields of a namespace's policy. */
  async alterNamespace(name: string, change: PolicyChange): Promise<NamespaceInfo> {
    const call = new Call(namespacePath(name), this.#timeoutMs).json(policyJson(change, false));
    return infoOfJson((await this.#executor.send<InfoJson>(call.write("PUT", "write"))).json);
  }

  /** Returns the policy of a namespace. Throws `NAMESPACE_NOT_FOUND` if it is missing. */
  async describeNamespace(name: string): Promise<NamespaceInfo> {
    const call = new Call(namespacePath(name), this.#timeoutMs);
    return infoOfJson((await this.#executor.send<InfoJson>(call)).json);
  }

  /** Lists the namespaces that the token may see, in the order of their names. */
  async namespaces(): Promise<NamespaceInfo[]> {
    const page = () => new Call("/v1/namespaces", this.#timeoutMs);
    return (await this.#executor.collect<InfoJson>(page, "namespaces")).map(infoOfJson);
  }

  /**
   * Drops a namespace with all its keys. Throws `NAMESPACE_NOT_FOUND` if it is missing. The
   * namespace goes to the trash, unless you pass `purge` or the trash is off.
   */
  async dropNamespace(name: string, options: { purge?: boolean } = {}): Promise<void> {
    // `names.map(dropNamespace)` passes an index in place of the options.
    const { purge } = typeof options === "number" ? {} : only(options, "purge");
    const call = new Call(namespacePath(name), this.#timeoutMs).write("DELETE", "write");
    await this.#executor.send(call.query({ purge: purge || undefined }));
  }

  /** Lists the trash, newest first. */
  async droppedNamespaces(): Promise<DroppedNamespace[]> {
    type Row = DroppedNamespace & { dropped_at: number; kept_until: number };
    const call = new Call("/v1/trash", this.#timeoutMs);
    const { json } = await this.#executor.send<{ namespaces: Row[] }>(call);
    return json.namespaces.map(({ id, name, mode, cause, keys, bytes, ...row }) => {
      const times = { droppedAt: new Date(row.dropped_at), keptUntil: new Date(row.kept_until) };
      return { id, name, mode, cause, ...times, keys, bytes };
    });
  }

  /** Brings a namespace back from the trash, and returns a handle. Its tokens stay revoked. */
  async undropNamespace(name: string, options: UndropOptions = {}): Promise<Namespace> {
    const chosen = only(options, "id", "newName", "replace", "keepTokens");
    const { id, newName, replace, keepTokens } = chosen;
    const call = new Call(`${trashPath(name)}/undrop`, this.#timeoutMs).write("POST", "write");
    call.json({ id: whole("id", id), as: newName, replace, keep_tokens: keepTokens });
    return this.namespace((await this.#executor.send<NamespaceInfo>(call)).json.name);
  }

  /** Deletes the entry `id` of the trash, or all entries with this name. Returns their ids. */
  async purgeNamespace(name: string, options: { id?: number } = {}): Promise<number[]> {
    const call = new Call(trashPath(name), this.#timeoutMs).write("DELETE", "write");
    // The id of an entry that was not found must not select all entries.
    if ("id" in only(options, "id")) call.query({ id: whole("id", options.id ?? NaN) });
    return (await this.#executor.send<{ purged: number[] }>(call)).json.purged;
  }

  /** Returns the release of one node, such as `0.20.0`. */
  async serverVersion(): Promise<string> {
    const call = new Call("/v1/cluster/nodes/self", this.#timeoutMs);
    return (await this.#executor.send<{ version: string }>(call)).json.version;
  }

  /** Estimates the size of each namespace whose keys the token covers. */
  async namespaceSizes(): Promise<Map<string, NamespaceSize>> {
    const page = () => new Call("/v1/cluster/sizes", this.#timeoutMs);
    const rows = await this.#executor.collect<NamespaceSize & { namespace: string }>(page, "sizes");
    return new Map(rows.map(({ namespace, keys, bytes }) => [namespace, { keys, bytes }]));
  }

  /**
   * Compacts the whole store of the node at `address`. The work continues after the timeout, which
   * is one hour by default.
   */
  async compact(address: string, options: { timeoutMs?: number } = {}): Promise<Compaction> {
    const { timeoutMs = 3_600_000 } = only(options, "timeoutMs");
    const call = new Call("/v1/cluster/nodes/self/compact", positive(timeoutMs));
    call.write("POST", "write").json({});
    const pinned = this.#executor.pinned(address);
    try {
      // A wrong address must fail within the client's timeout, and not within this longer one.
      await pinned.send(new Call("/v1/cluster/nodes/self", this.#timeoutMs));
      const { json } = await pinned.send<{ bytes_before: number; bytes_after: number }>(call);
      return { bytesBefore: json.bytes_before, bytesAfter: json.bytes_after };
    } finally {
      await pinned.close();
    }
  }

  /** Fails running operations and closes the connections. Held leases then expire. */
  close(): Promise<void> {
    return this.#executor.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

function positive(timeoutMs: number): number {
  if (typeof timeoutMs === "number" && timeoutMs > 0) return timeoutMs;
  throw new RangeError("timeoutMs must be a positive number");
}
