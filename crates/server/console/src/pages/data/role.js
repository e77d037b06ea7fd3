/** @file Describes the role of a namespace, and the reason why it refuses edits. */

import { duration } from "../../lib/format.js";
import { withCode } from "../../ui/findings.js";
import { badge, muted } from "../../ui/layout.js";
import { notice } from "../../ui/states.js";

/** @import { NamespaceReply } from "../../api/types.js" */

/** The lag from which the server reports a finding. */
const LAG_MAX_MS = 60_000;

const PROMOTE = "ringwood namespace promote";

const FEEDERS = {
  mirror: "a mirror",
  mode_change: "a change of mode",
  redis_import: "an import from Redis",
  etcd_import: "an import from etcd",
};

/** @param {NamespaceReply} namespace */
export const isPrimary = ({ role }) => !role || role.state === "primary";

/** @param {NamespaceReply} namespace */
export function roleBadge({ role, progress }) {
  if (role?.state === "stopped") return badge("Writes stopped", "warning");
  if (role?.state !== "standby") return muted("Primary");
  const state = role.is_loading ? "Loading" : "Standby";
  const lag = progress?.lag_ms ?? progress?.age_ms;
  if (typeof lag !== "number") return badge(`${state}, lag unknown`, "warning");
  const [time, isLate] = [duration(Math.floor(lag / 1000)), lag > LAG_MAX_MS];
  const tone = isLate ? "warning" : "info";
  if (typeof progress?.lag_ms === "number") return badge(`${state}, ${time} behind`, tone);
  return badge(isLate ? `${state}, no progress for ${time}` : state, tone);
}

/**
 * Explains why a namespace is not a primary, and names the remedy.
 *
 * @param {NamespaceReply} namespace
 */
export function roleNotice(namespace) {
  const { name, role } = namespace;
  if (role?.state === "stopped") {
    const detail = "A switch is under way. If it does not finish, writes resume within seconds.";
    return notice("warning", "This namespace accepts no edits now.", detail);
  }
  if (role?.state !== "standby") return undefined;
  const source = [role.namespace, role.urls.join(", ")].filter(Boolean).join(" at ");
  const origin = `It receives its keys from ${source} through ${FEEDERS[role.feeder]}. `;
  const promotion = role.feeder === "mode_change" ? "" : `, or run \`${PROMOTE} ${name}\``;
  const remedy = role.is_loading
    ? "Its keys cannot be read until the first copy is complete."
    : withCode(`Edit the source instead${promotion}.`);
  const title = ["This namespace accepts no edits. ", roleBadge(namespace)];
  return notice("warning", title, [origin, remedy]);
}
