// Scans, watches and downloads. Each continues on another node without a gap or a repetition.

import { setTimeout as sleep } from "node:timers/promises";
import type { Call } from "./call.js";
import { closed, expected, fromProblem, RingwoodError, transient, type Problem } from "./errors.js";
import { backoff, type Executor } from "./executor.js";
import { Entry, eventOfJson, type EntryJson, type EventJson, type WatchEvent } from "./model.js";
import type { Exchange } from "./transport.js";

/** A server sends a line of a watch every five seconds. */
const SILENCE_MAX_MS = 7_000;
/** A scan doubles its pages from the server's default, because large pages cost far less per key. */
const FIRST_PAGE = 100;
const GROWN_PAGE_MAX = 3_200;

type PageJson = { items: EntryJson[]; cursor: string | null; watch_cursor?: string };
type LineJson = { events: EventJson[]; cursor: string; error?: Problem };

/** The entries of a scan. After a retryable error, another loop continues it. */
export class Scan implements AsyncIterable<Entry> {
  readonly #executor: Executor;
  readonly #call: () => Call;
  #items: EntryJson[] = [];
  #cursor: string | null | undefined;
  #watchCursor: string | undefined;
  #size = FIRST_PAGE;
  #sizeMax: number;

  /** @internal */
  constructor(executor: Executor, call: () => Call, grows: boolean) {
    this.#executor = executor;
    this.#call = call;
    this.#sizeMax = grows ? GROWN_PAGE_MAX : FIRST_PAGE;
  }

  /** In a strong namespace, once iteration has begun: a watch from here misses no change. */
  get watchCursor(): string | undefined {
    return this.#watchCursor;
  }

  async *[Symbol.asyncIterator](): AsyncIterator<Entry> {
    for (;;) {
      for (let item; (item = this.#items.pop());) yield new Entry(item);
      if (this.#cursor === null) return;
      const json = await this.#fetch(this.#cursor);
      this.#items = json.items.reverse();
      this.#cursor = json.cursor;
      this.#watchCursor ??= json.watch_cursor;
    }
  }

  async #fetch(cursor: string | undefined): Promise<PageJson> {
    for (;;) {
      const size = this.#size;
      const limit = size > FIRST_PAGE ? size : undefined;
      try {
        const { json } = await this.#executor.send<PageJson>(this.#call().query({ cursor, limit }));
        this.#size = Math.min(2 * size, this.#sizeMax);
        return json;
      } catch (error) {
        this.#size = FIRST_PAGE;
        const isInvalid = error instanceof RingwoodError && error.code === "PARAMETER_INVALID";
        if (limit === undefined || !isInvalid) throw error;
        // The server has a lower limit.
        this.#size = this.#sizeMax = size / 2;
      }
    }
  }
}

/**
 * A response body that is read from one connection after another.
 * @internal
 */
export class Resumable {
  stream: Exchange | undefined;
  failures = 0;
  #failingSince = 0;
  readonly #closing = new AbortController();

  constructor(
    readonly executor: Executor,
    readonly call: () => Call,
    readonly timeoutMs: number,
  ) {}

  get isClosed(): boolean {
    return this.#closing.signal.aborted;
  }

  async connect(call: Call): Promise<Exchange> {
    call.expects = "stream";
    call.pool = "unlimited";
    call.signal = this.#closing.signal;
    return (this.stream = await this.executor.send(call));
  }

  disconnect(): void {
    this.stream?.abort(closed());
    this.stream = undefined;
  }

  close(): void {
    this.#closing.abort();
    this.disconnect();
  }

  /** Pauses before the next connection, or throws `error` if there should be none. */
  async recover(error: unknown): Promise<void> {
    this.disconnect();
    if (!this.failures++) this.#failingSince = performance.now();
    if (!expected(error).retryable || performance.now() - this.#failingSince > this.timeoutMs) {
      this.failures = 0;
      throw error;
    }
    await sleep(backoff(this.failures, 50));
  }
}

/**
 * The events of a watch. Leaving the loop closes the connection, and another loop continues.
 *
 * If no node responds within the timeout, the loop throws a retryable error. After
 * `HISTORY_COMPACTED`, scan the keys and watch from the scan's `watchCursor`.
 */
export class Watch implements AsyncIterable<WatchEvent> {
  readonly #body: Resumable;
  #unread: Buffer = Buffer.alloc(0);
  #events: WatchEvent[] = [];
  /** The cursors before and after the latest line. */
  #before: string | undefined;
  #after: string | undefined;

  /** @internal */
  constructor(body: Resumable, cursor: string | undefined) {
    this.#body = body;
    this.#after = cursor;
  }

  /** A watch from here misses no undelivered event. It may repeat the latest few. */
  get cursor(): string {
    return (this.#events.length ? this.#before : this.#after) ?? "";
  }

  /** Ends the watch, and any loop that is waiting for an event. */
  close(): void {
    this.#body.close();
  }

  async *[Symbol.asyncIterator](): AsyncIterator<WatchEvent> {
    try {
      while (!this.#body.isClosed) {
        const event = this.#events.pop();
        if (event) yield event;
        else await this.advance();
      }
    } catch (error) {
      if (!this.#body.isClosed) throw error;
    } finally {
      this.#body.disconnect();
    }
  }

  /** @internal */
  async advance(): Promise<void> {
    const body = this.#body;
    for (;;) {
      if (!body.stream) this.#unread = Buffer.alloc(0);
      const stream =
        body.stream ?? (await body.connect(body.call().query({ cursor: this.#after })));
      try {
        const line = JSON.parse(await this.#line(stream)) as LineJson;
        if (line.error) throw fromProblem(line.error);
        this.#events = line.events.map(eventOfJson).reverse();
        [this.#before, this.#after, body.failures] = [this.#after, line.cursor, 0];
        return;
      } catch (error) {
        await body.recover(error);
      }
    }
  }

  async #line(stream: Exchange): Promise<string> {
    const parts = [];
    let end;
    while ((end = this.#unread.indexOf("\n")) < 0) {
      parts.push(this.#unread);
      this.#unread = await this.#body.executor.read(stream, SILENCE_MAX_MS);
      if (!this.#unread.length)
        throw transient("CONNECTION_LOST", `${stream.node.url} ended the watch`);
    }
    parts.push(this.#unread.subarray(0, end));
    this.#unread = this.#unread.subarray(end + 1);
    return Buffer.concat(parts).toString();
  }
}

/**
 * The chunks of one version of a value, for a loop or `stream.pipeline`. It fails if the connection
 * breaks and that version has been replaced or deleted.
 */
export class Download implements AsyncIterable<Buffer> {
  /** The size of the whole value, in bytes. */
  readonly size: number;
  readonly contentType: string;
  readonly #body: Resumable;
  readonly #etag: string | undefined;
  #offset = 0;

  /** @internal */
  constructor(body: Resumable, { headers }: Exchange) {
    if (!headers["content-length"] || !headers.etag) {
      body.close();
      throw new RingwoodError(
        "UNEXPECTED_RESPONSE",
        "a proxy removed the size or version of a value",
      );
    }
    this.size = Number(headers["content-length"]);
    this.contentType = headers["content-type"] ?? "application/octet-stream";
    this.#body = body;
    this.#etag = headers.etag;
  }

  /** Closes the connection of a download that you do not read. */
  close(): void {
    this.#body.close();
  }

  async *[Symbol.asyncIterator](): AsyncIterator<Buffer> {
    const body = this.#body;
    try {
      while (body.stream || this.#offset < this.size) {
        const stream = body.stream ?? (await this.#resume());
        const chunk = await body.executor
          .read(stream, body.timeoutMs)
          .catch((error) => body.recover(error));
        if (chunk?.length) {
          this.#offset += chunk.length;
          body.failures = 0;
          yield chunk;
        } else {
          body.disconnect();
        }
      }
    } finally {
      body.disconnect();
    }
  }

  async #resume(): Promise<Exchange> {
    const call = this.#body.call().header("if-match", this.#etag);
    const stream = await this.#body.connect(call.header("range", `bytes=${this.#offset}-`));
    if (!this.#offset || stream.status === 206) return stream;
    throw new RingwoodError("UNEXPECTED_RESPONSE", "a proxy ignored the range of a download");
  }
}
