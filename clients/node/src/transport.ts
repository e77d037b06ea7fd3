// Sends single requests with undici. Its handler interface reveals whether a request was sent.
//
// All connections use HTTP/1.1, although undici and the server would agree on HTTP/2 over TLS. The
// limits of the pools assume one request per connection, and a ping must not share one with data.

import type { Readable } from "node:stream";
import { createSecureContext } from "node:tls";
import { Agent, buildConnector, type Dispatcher } from "undici";
import type { Call, Pool } from "./call.js";
import { RingwoodError, transient } from "./errors.js";
import type { Headers } from "./model.js";
import type { Node } from "./ring.js";

const CONNECT_TIMEOUT_MS = 2_000;
const CONNECTIONS_PER_NODE = 128;
const LEASE_CONNECTIONS_PER_NODE = 64;
const HEADER_MAX = 128 * 1024;
/** The unread bytes of a stream at which its connection pauses. */
const BUFFER_MAX = 256 * 1024;

type Pem = string | Buffer | undefined;

export interface Tls {
  ca: Pem;
  cert: Pem | (() => Pem);
  key: Pem | (() => Pem);
}

export class Transport {
  readonly #pools: Record<Pool, Agent>;

  constructor(tls: Tls) {
    // The monitor enforces the deadlines.
    const options = {
      connect: connector(tls),
      allowH2: false,
      headersTimeout: 0,
      bodyTimeout: 0,
      maxHeaderSize: HEADER_MAX,
    };
    this.#pools = {
      data: new Agent({ ...options, connections: CONNECTIONS_PER_NODE }),
      leases: new Agent({ ...options, connections: LEASE_CONNECTIONS_PER_NODE }),
      unlimited: new Agent(options),
    };
  }

  /** Sends the request, and reads the response. The body of a stream is left for `read`. */
  send(exchange: Exchange): Promise<void> {
    const { method, path, headers, body, pool } = exchange.call;
    const progress = exchange.progress();
    // undici accepts any asynchronous iterable, although its types do not.
    const request = {
      origin: exchange.node.url,
      method,
      path,
      headers,
      body: body as Buffer | Readable,
    };
    this.#pools[pool].dispatch(request, exchange);
    return progress;
  }

  async close(): Promise<void> {
    await Promise.all(Object.values(this.#pools).map((pool) => pool.destroy()));
  }
}

/** Returns undici's `connect` option. Throws if the client certificate is unusable. */
function connector({ ca, cert, key = cert }: Tls): NonNullable<Agent.Options["connect"]> {
  const timeout = CONNECT_TIMEOUT_MS;
  if (key === undefined) return { ca, timeout };
  const load = () => {
    const pair = [cert, key].map((pem) => (typeof pem === "function" ? pem() : pem));
    if (!pair.every((pem) => pem?.includes("-----BEGIN")))
      throw new TypeError("cert and key must be the contents of PEM files");
    try {
      return createSecureContext({ ca, cert: pair[0], key: pair[1] });
    } catch (cause) {
      throw new TypeError("key must be the private key of cert, without a password", { cause });
    }
  };
  let secureContext = load();
  return (target, callback) => {
    try {
      secureContext = load();
    } catch {
      // A renewal replaces one file before the other. The previous pair stays in use meanwhile.
    }
    // The agent's `allowH2` does not reach a custom connector.
    buildConnector({ secureContext, timeout, allowH2: false })(target, callback);
  };
}

/** One HTTP request and its response. It never sends the request twice. */
export class Exchange<Json = unknown> implements Dispatcher.DispatchHandler {
  /** The start of the current wait. */
  started = performance.now();
  /** A background probe starts no check for a frozen node. */
  isProbe = false;
  mayBeSent = false;
  status = 0;
  headers: Headers = {};
  /** The decoded body, if it is JSON. */
  json!: Json;
  #chunks: Buffer[] = [];
  #buffered = 0;
  #isStream = false;
  #hasEnded = false;
  #failure: RingwoodError | undefined;
  #controller: Dispatcher.DispatchController | undefined;
  #resolve: (() => void) | undefined;
  #reject: ((error: Error) => void) | undefined;

  constructor(
    readonly node: Node,
    readonly call: Call,
    public deadline: number,
  ) {}

  /** Removes and returns the bytes that have arrived. */
  take(): Buffer {
    this.#buffered = 0;
    return Buffer.concat(this.#chunks.splice(0));
  }

  /** Returns the next bytes of a stream, or no bytes at its end. */
  async read(): Promise<Buffer> {
    while (!this.#buffered && !this.#hasEnded) {
      const progress = this.progress();
      if (!this.#failure) this.#controller?.resume();
      await progress;
    }
    return this.take();
  }

  progress(): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#failure) reject(this.#failure);
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  /** Ends a wait that began before the request was sent. */
  proceed(): void {
    this.#resolve?.();
  }

  /** Closes an unfinished exchange, and makes its current or next wait throw `reason`. */
  abort(reason: RingwoodError): void {
    if (this.#failure || this.#hasEnded) return;
    this.#failure = reason;
    this.#reject?.(reason);
    this.#controller?.abort(reason);
  }

  onRequestStart(controller: Dispatcher.DispatchController): void {
    if (this.mayBeSent)
      this.abort(transient("CONNECTION_LOST", `${this.node.url} closed the connection`));
    if (this.#failure) return controller.abort(this.#failure);
    this.#controller = controller;
    this.mayBeSent = true;
  }

  onResponseStart(_: unknown, status: number, headers: object): void {
    this.status = status;
    this.headers = headers as Headers;
    this.#isStream = this.call.expects === "stream" && status >= 200 && status < 300;
    if (this.#isStream) this.#resolve?.();
  }

  onResponseData(controller: Dispatcher.DispatchController, chunk: Buffer): void {
    this.#chunks.push(chunk);
    this.#buffered += chunk.length;
    if (!this.#isStream) return;
    if (this.#buffered >= BUFFER_MAX) controller.pause();
    this.#resolve?.();
  }

  onResponseEnd(): void {
    this.#hasEnded = true;
    this.#resolve?.();
  }

  onResponseError(_: unknown, cause: Error & { code?: string }): void {
    this.#controller = undefined;
    if (cause instanceof RingwoodError) return this.abort(cause);
    const isTls = /CERT|SSL|TLS|SIGNATURE/.test(cause.code ?? "");
    const code = this.mayBeSent ? "CONNECTION_LOST" : isTls ? "TLS_FAILED" : "UNREACHABLE";
    const detail = `${this.node.url}: ${cause.message || cause.code}`;
    this.abort(new RingwoodError(code, detail, { retryable: code !== "TLS_FAILED", cause }));
  }
}
