// Past versions of keys: moments, lists of versions, and reverts.

import { types } from "node:util";
import { base64, Entry, only, serializable, type Data, type EntryJson } from "./model.js";
import type { Requests } from "./requests.js";

/** A number is in Unix milliseconds. A string is RFC 3339, or a duration ago such as `10m`. */
export type Moment = Date | number | string;

/** A write or a deletion of a key. */
export interface Version {
  revision: bigint;
  /** Missing if the write is older than the kept period. */
  time: Date | undefined;
  deleted: boolean;
  /** The cause of a deletion, such as `expired`. */
  cause: string | undefined;
  size: number | undefined;
  versionCount: number | undefined;
  /** Marks a collection or a large value, whose contents cannot be read. */
  notKept: boolean;
}

export interface RevertOptions {
  prefix?: Data;
  /** Reverts the whole namespace, in place of a prefix. */
  allKeys?: boolean;
  to: Moment;
  /** Lists the changes, and writes nothing. */
  dryRun?: boolean;
  /**
   * The `plan` of a dry run. The revert makes only the changes which that run listed, and can be
   * repeated after any error.
   */
  plan?: string;
}

export interface RevertChange {
  key: string;
  keyBytes: Buffer;
  action: "restore" | "recreate" | "delete" | "skip";
  /** The reason for a skip: `changed`, `not_kept`, `expired` or `leased`. */
  reason: string | undefined;
}

/** The keys that a revert has returned to the moment `to`, and those that it has skipped. */
export interface Revert {
  to: Date;
  plan: string;
  changes: RevertChange[];
  skipped: RevertChange[];
}

type VersionJson = {
  revision: string;
  time?: number;
  deleted: boolean;
  cause?: string;
  size?: number;
  version_count?: number;
  not_kept?: boolean;
};
type ChangeJson = EntryJson & Pick<RevertChange, "action" | "reason">;
type RevertJson = { to: number; plan: string; cursor: string | null; changes: ChangeJson[] };

/** @internal */
export function momentText(moment: Moment | undefined): string {
  if (moment === undefined) {
    throw new TypeError(
      "the time is undefined; for a version without a time, " +
        "use its revision or a time just before the next version",
    );
  }
  if (typeof moment === "string") return moment;
  const milliseconds = types.isDate(moment) ? moment.getTime() : moment;
  if (Number.isSafeInteger(milliseconds)) return String(milliseconds);
  throw new TypeError('expected a valid Date, Unix milliseconds, or a string such as "10m"');
}

/** @internal */
export async function listVersions(
  requests: Requests,
  key: Data,
  limit?: number,
): Promise<Version[]> {
  const page = () => requests.call("versions").atKey(key);
  const rows = await requests.executor.collect<VersionJson>(page, "versions", limit);
  return rows.map((row) =>
    serializable({
      revision: BigInt(row.revision),
      time: row.time ? new Date(row.time) : undefined,
      deleted: row.deleted,
      cause: row.cause,
      size: row.size,
      versionCount: row.version_count,
      notKept: row.not_kept ?? false,
    }),
  );
}

/** @internal */
export async function runRevert(requests: Requests, options: RevertOptions): Promise<Revert> {
  only(options, "prefix", "allKeys", "to", "dryRun", "plan");
  const { prefix, allKeys, to, dryRun } = options;
  if (!allKeys === (prefix === undefined)) throw new TypeError("pass either prefix or allKeys");
  const keys = prefix === undefined ? { all: allKeys } : { prefix64: base64(prefix) };
  const body = { ...keys, to: momentText(to) };
  // A plan fixes the moment and protects later writes, which makes every page safe to repeat.
  const probe = requests.call("revert").json({ ...body, dry_run: true, limit: 1 });
  const plan = options.plan ?? (await requests.executor.send<RevertJson>(probe)).json.plan;
  const changes: RevertChange[] = [];
  const skipped: RevertChange[] = [];
  let cursor: string | undefined;
  let mayHaveWritten = false;
  for (;;) {
    const call = requests.call("revert").json({ ...body, dry_run: dryRun, plan, cursor });
    if (!dryRun) {
      call.effect = "idempotent";
      // The outcome of an error also covers the earlier pages.
      call.isInDoubt = mayHaveWritten;
    }
    const { json } = await requests.executor.send<RevertJson>(call);
    for (const { action, reason, ...row } of json.changes) {
      const { key, keyBytes } = new Entry(row);
      (action === "skip" ? skipped : changes).push({ key, keyBytes, action, reason });
    }
    if (json.cursor === null) return { to: new Date(json.to), plan, changes, skipped };
    cursor = json.cursor;
    mayHaveWritten = call.isInDoubt || changes.length > 0;
  }
}
