/**
 * @file The form that changes the policy of a namespace. It sends only the edited fields, so it keeps
 * another administrator's concurrent changes to the others.
 */

import { request } from "../../api/client.js";
import { namespacePath } from "../../api/keys.js";
import { h } from "../../lib/dom.js";
import { words } from "../../lib/format.js";
import { field, numberIn, numberInput, select } from "../../ui/controls.js";
import { openDialog, toast } from "../../ui/dialog.js";

/** @import { NamespaceReply, Policy } from "../../api/types.js" */
/** @typedef {{ element: HTMLElement, read: () => unknown }} Setting */

const LEVELS = ["one", "quorum", "each-quorum", "all"];
const NO_LIMIT = "Empty for no limit";

/**
 * @param {NamespaceReply} namespace
 * @param {import("../../app/session.js").Session} session
 * @param {() => void} onDone
 */
export function editPolicy({ name, policy }, session, onDone) {
  const settings = Object.entries(settingsOf(policy, session.can("administer"))).flatMap(
    ([key, one]) => (one ? [{ ...one, key, initial: one.read() }] : []),
  );
  openDialog({
    title: `Policy of ${name}`,
    content: h(
      "div",
      { class: "policy-fields" },
      settings.map(({ element }) => element),
    ),
    action: "Save policy",
    isWide: true,
    async submit() {
      const edited = settings.filter((one) => one.read() !== one.initial);
      if (edited.length === 0) return;
      // An attempt with an unknown outcome may be applied, so later attempts send these fields too.
      for (const one of edited) one.initial = undefined;
      const body = Object.fromEntries(edited.map((one) => [one.key, one.read()]));
      await request("PUT", namespacePath(name), { body });
      toast(`Changed the policy of ${name}`);
      onDone();
    },
  });
}

/**
 * @param {Policy} policy
 * @param {boolean} withLimits An administrator of one namespace cannot change its limits.
 * @returns {{ [Name in keyof Policy]?: Setting | false }}
 */
function settingsOf(policy, withLimits) {
  const isStrong = policy.mode === "strong";
  const splits = policy.auto_split === true;
  return {
    default_ttl: amount(
      "Default TTL in seconds",
      policy.default_ttl,
      "For later writes. Empty for none.",
    ),
    durability: choice(
      "Durability",
      ["synced", "buffered"],
      policy.durability,
      "A power failure can lose buffered writes.",
    ),
    read_consistency: choice("Read level", LEVELS, policy.read_consistency ?? "quorum"),
    write_consistency:
      !isStrong && choice("Write level", LEVELS, policy.write_consistency ?? "quorum"),
    sloppy: !isStrong && flag("Write quorum", ["strict", "sloppy"], policy.sloppy),
    ...(withLimits && {
      protected: flag("Drop, flush and overwrite", ["allow", "refuse"], policy.protected === true),
      value_len_max: amount(
        "Largest value in KiB",
        policy.value_len_max,
        "Empty for the node's limit",
        1 << 10,
      ),
      requests_per_second: amount("Requests per second", policy.requests_per_second, NO_LIMIT),
      bytes_max: amount("Storage quota in MiB", policy.bytes_max, NO_LIMIT, 1 << 20),
      evict:
        isStrong && flag("At the quota", ["reject puts", "delete old keys"], policy.evict === true),
      history_seconds:
        isStrong && required("Watch history in seconds", policy.history_seconds ?? 300, {}),
      shards_max: splits && required("Most shards", policy.shards_max ?? 256, { min: 1 }),
      split_bytes:
        splits &&
        required("Split size in MiB", policy.split_bytes ?? 2 ** 32, { step: "any" }, 1 << 20),
    }),
  };
}

/**
 * @param {string} label
 * @param {number | null | undefined} value
 * @param {string} hint
 * @returns {Setting}
 */
function amount(label, value, hint, unit = 1) {
  const input = numberInput(value && value / unit, unit > 1 ? { min: 1 / unit, step: "any" } : {});
  return { element: field(label, input, hint), read: () => numberIn(input, unit) ?? null };
}

/**
 * Like {@link amount}, for a field that cannot be removed.
 *
 * @param {string} label
 * @param {number} value
 * @param {import("../../lib/dom.js").Attributes} attributes
 * @returns {Setting}
 */
function required(label, value, attributes, unit = 1) {
  const input = numberInput(value / unit, { min: 0, required: true, ...attributes });
  return { element: field(label, input), read: () => numberIn(input, unit) };
}

/**
 * @param {string} label
 * @param {string[]} values
 * @param {string} selected
 * @param {string} [hint]
 * @returns {Setting}
 */
function choice(label, values, selected, hint) {
  const control = select(
    values.map((value) => [value, words(value)]),
    selected,
  );
  return { element: field(label, control, hint), read: () => control.value };
}

/**
 * @param {string} label
 * @param {[off: string, on: string]} texts
 * @param {boolean} isOn
 * @returns {Setting}
 */
function flag(label, [off, on], isOn) {
  const { element, read } = choice(label, [off, on], isOn ? on : off);
  return { element, read: () => read() === on };
}
