// The known nodes, and the client's copy of the ring.

import { createXXHash3 } from "hash-wasm";
import { toBytes, type Data } from "./model.js";

const ADDRESS = /^(?:(https?):\/\/)?([\w.-]+|\[[\da-fA-F:.]+\])(?::(\d+))?\/?$/;

export interface RingJson {
  cluster: string | null;
  epoch: number;
  seed: string;
  region: string;
  nodes: { id: string | number; address: string; region: string }[];
  partitions: number[][];
  namespaces: { name: string; routing: string; shards?: number[][] }[];
}

/** Returns the top 16 bits of the hash of a key's routed part. */
type Position = (key: Data, routing: string) => number;

export class Node {
  isUp: boolean;
  respondedAt = -Infinity;
  avoidedUntil = -Infinity;
  nextProbe = -Infinity;
  isExamined = false;

  /** A discovered node has the identity `CLUSTER/ID`. A configured address may lead to any node. */
  constructor(
    readonly url: string,
    readonly identity?: string,
  ) {
    this.isUp = !identity;
  }
}

/** An immutable routing table. It keeps the state of the nodes that `old` also has. */
export class Ring {
  readonly cluster: string | null;
  readonly epoch: number;
  readonly region: string;
  readonly nodes: Node[] = [];
  readonly local: Node[];
  readonly #partitions: Node[][];
  readonly #layouts = new Map<string, { routing: string; shards: Node[][] }>();

  constructor(
    json: RingJson,
    old: Ring | undefined,
    config: { region?: string; usesTls: boolean },
    private readonly position: Position,
  ) {
    this.cluster = json.cluster;
    this.epoch = json.epoch;
    this.region = config.region || old?.region || json.region;
    const known = new Map(old?.nodes.map((node) => [`${node.url} ${node.identity}`, node]));
    const hasRegion = json.nodes.some(({ region }) => region === this.region);
    const local = json.nodes.map(({ id, address, region }) => {
      const [url, identity] = [parseAddress(address, config.usesTls), `${json.cluster}/${id}`];
      // A node with an unusable address is reached through the others.
      if (!url) return [];
      const node = known.get(`${url} ${identity}`) ?? new Node(url, identity);
      this.nodes.push(node);
      return region === this.region || !hasRegion ? [node] : [];
    });
    this.local = local.flat();
    const table = (rows: number[][]) =>
      rows.map((row) => row.flatMap((index) => local[index] ?? []));
    this.#partitions = table(json.partitions);
    for (const { name, routing, shards = [] } of json.namespaces) {
      this.#layouts.set(name, { routing, shards: table(shards) });
    }
  }

  /** Returns the replicas in the client's region. A shard's preferred leader comes first. */
  owners(namespace: string, key: Data | undefined): Node[] {
    const layout = this.#layouts.get(namespace);
    if (layout?.shards.length === 1) return layout.shards[0] ?? [];
    if (!layout || key === undefined) return [];
    const table = layout.shards.length ? layout.shards : this.#partitions;
    const replicas = table[(this.position(key, layout.routing) * table.length) >>> 16] ?? [];
    return layout.shards.length ? replicas : rotated(replicas);
  }
}

export async function positions(seed: bigint): Promise<Position> {
  const hasher = await createXXHash3(Number(seed & 0xffff_ffffn), Number(seed >> 32n));
  return (key, routing) => {
    const hash = hasher
      .init()
      .update(routedPart(toBytes(key), routing))
      .digest("binary");
    return ((hash[0] ?? 0) << 8) | (hash[1] ?? 0);
  };
}

function routedPart(key: Buffer, routing: string): Buffer {
  let start = 0;
  let end = 0;
  if (routing === "braces") {
    start = key.indexOf("{") + 1;
    if (start) end = key.indexOf("}", start);
  } else if (routing.startsWith("before:")) {
    const separator = routing.slice("before:".length);
    end = key.indexOf(separator.length > 1 ? Number(separator) : separator);
  }
  return end > start ? key.subarray(start, end) : key;
}

export function rotated(nodes: Node[]): Node[] {
  const first = Math.floor(Math.random() * nodes.length);
  return first ? [...nodes.slice(first), ...nodes.slice(0, first)] : nodes;
}

/** Returns the URL of an address, unless it is invalid or has the wrong scheme. */
export function parseAddress(address: string, usesTls: boolean): string | undefined {
  const [, given, host, port] = ADDRESS.exec(address) ?? [];
  const scheme = usesTls ? "https" : "http";
  const url = `${scheme}://${host}:${port ?? (given ? (usesTls ? 443 : 80) : 7400)}`;
  return host && (given ?? scheme) === scheme && URL.canParse(url) ? url : undefined;
}
