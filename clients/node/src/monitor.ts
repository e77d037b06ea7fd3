// Enforces deadlines, probes nodes, and tells a frozen node from a slow request.
//
// The kernel of a frozen node still accepts connections, so only silence reveals the fault. A node
// that keeps a request waiting is pinged. It counts as frozen if it stays silent while another node
// responds, so a pause of the client condemns no node. One timer does this for all requests.

import { setTimeout as sleep } from "node:timers/promises";
import { Call } from "./call.js";
import { closed, copyOf, RingwoodError, transient } from "./errors.js";
import { rotated, type Node } from "./ring.js";
import { Exchange, type Transport } from "./transport.js";

export const TICK_MS = 50;
/** A node that has responded within this time needs no ping. */
export const QUIET_MS = 750;
/** A request that is faster than this causes no ping. */
const FIRST_PING_MS = 250;
/** The time that a node has for a ping before other nodes are pinged. */
const PATIENCE_MS = 700;
const PROBE_TIMEOUT_MS = 2_000;
const PROBE_PAUSE_MS = 500;
const WITNESSES = 3;
/** The statuses with which servers and proxies refuse plain text, or redirect it to TLS. */
const TLS_STATUSES = [301, 302, 303, 307, 308, 400, 426];

export class Monitor {
  isClosed = false;
  readonly #waits = new Set<Exchange>();
  /** The pings for which requests wait. */
  readonly #pings = new Map<Node, { ping: Exchange; done: Promise<void> }>();
  #timer: NodeJS.Timeout | undefined;

  constructor(
    private readonly transport: Transport,
    private readonly nodes: () => Node[],
    private readonly isRepeatable: (call: Call, deadline: number) => Promise<boolean>,
    readonly hasPlainToken: boolean,
  ) {}

  begin(wait: Exchange): void {
    if (this.isClosed || wait.call.signal?.aborted) throw closed();
    this.#timer ??= setTimeout(() => this.#tick(), TICK_MS);
    this.#waits.add(wait);
  }

  end(wait: Exchange): void {
    this.#waits.delete(wait);
  }

  close(): void {
    this.isClosed = true;
    clearTimeout(this.#timer);
    for (const wait of this.#waits) wait.abort(closed());
  }

  others(node: Node): Node[] {
    return this.nodes().filter((other) => other.url !== node.url);
  }

  /**
   * Waits until the quiet node of `request` has responded. Concurrent requests share one ping. The
   * caller ends the wait with `end`.
   */
  async confirm(request: Exchange): Promise<void> {
    const { node, deadline } = request;
    this.begin(request);
    let shared = this.#pings.get(node);
    if (!shared) {
      const ping = newPing(node, deadline);
      shared = { ping, done: this.#ping(ping).finally(() => this.#pings.delete(node)) };
      this.#pings.set(node, shared);
    }
    const { ping, done } = shared;
    done.then(
      () => request.proceed(),
      (error: RingwoodError) => {
        // The ping ends at the deadline of its first request. A request with more time pings again.
        const now = performance.now();
        if (ping.deadline <= now && now < deadline) request.proceed();
        else request.abort(copyOf(error));
      },
    );
    await request.progress();
    if (request.started - node.respondedAt > QUIET_MS) await this.confirm(request);
  }

  /** Checks, without the token, that the expected node responds at its address. */
  async #ping(ping: Exchange): Promise<void> {
    const { node } = ping;
    this.begin(ping);
    await this.transport.send(ping).finally(() => this.end(ping));
    if (node.identity && node.identity !== ping.headers["ringwood-node"]) {
      throw transient("UNREACHABLE", `${node.url} is not the node that the ring lists`);
    }
    if (this.hasPlainToken && TLS_STATUSES.includes(ping.status)) {
      const cause = `${node.url} does not serve plain text (status ${ping.status})`;
      const detail = `${cause}, so the token was not sent; use https:// or the option ca`;
      throw new RingwoodError("TLS_REQUIRED", detail);
    }
    node.respondedAt = performance.now();
    node.isUp = true;
  }

  /** Pings a node in the background, unless a probe is running or has just failed. */
  probe(node: Node): void {
    if (node.nextProbe > performance.now()) return;
    node.nextProbe = Infinity;
    const ping = newPing(node, performance.now() + PROBE_TIMEOUT_MS);
    ping.isProbe = true;
    this.#ping(ping)
      .catch(() => (node.isUp = false))
      .then(() => (node.nextProbe = performance.now() + (node.isUp ? TICK_MS : PROBE_PAUSE_MS)));
  }

  #tick(): void {
    this.#timer = this.#waits.size ? this.#timer?.refresh() : undefined;
    const now = performance.now();
    for (const wait of this.#waits) {
      const { node } = wait;
      const isSlow = now - wait.started > FIRST_PING_MS && now - node.respondedAt > QUIET_MS;
      if (wait.call.signal?.aborted) {
        wait.abort(closed());
      } else if (now >= wait.deadline) {
        wait.abort(transient("TIMED_OUT", `no response from ${node.url}`));
      } else if (isSlow && !wait.isProbe && !node.isExamined && this.others(node).length) {
        void this.#examine(node);
      }
    }
  }

  async #examine(node: Node): Promise<void> {
    node.isExamined = true;
    if (await this.#isFrozen(node)) {
      node.isUp = false;
      for (const wait of this.#waitsFor(node)) void this.#abandon(wait);
    }
    node.isExamined = false;
  }

  async #abandon(wait: Exchange): Promise<void> {
    // Any other write keeps waiting, because only its node can report the outcome.
    if (!wait.mayBeSent || (await this.isRepeatable(wait.call, wait.deadline))) {
      wait.abort(transient("TIMED_OUT", `${wait.node.url} is silent while another node responds`));
    }
  }

  async #isFrozen(node: Node): Promise<boolean> {
    const pinged = performance.now();
    this.probe(node);
    await sleep(PATIENCE_MS, undefined, { ref: false });
    const suspected = performance.now();
    while (node.respondedAt < pinged && this.#waitsFor(node).length) {
      const others = rotated(this.others(node)).sort((a, b) => Number(b.isUp) - Number(a.isUp));
      if (others.some((other) => other.respondedAt > suspected)) return true;
      for (const one of [node, ...others.slice(0, WITNESSES)]) this.probe(one);
      await sleep(TICK_MS);
    }
    return false;
  }

  #waitsFor(node: Node): Exchange[] {
    return [...this.#waits].filter((wait) => wait.node === node && !wait.isProbe);
  }
}

function newPing(node: Node, deadline: number): Exchange {
  const call = new Call("/livez", 0);
  call.pool = "unlimited";
  return new Exchange(node, call, deadline);
}
