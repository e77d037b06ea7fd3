/** @file The list of namespaces with their sizes, policies and quotas, and the form to create one. */

import { get, request } from "../../api/client.js";
import { address } from "../../lib/address.js";
import { h, patch } from "../../lib/dom.js";
import { bytes, count, duration, words } from "../../lib/format.js";
import { button, field, numberIn, numberInput, select, textInput } from "../../ui/controls.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { meter, muted, pageHeader, table } from "../../ui/layout.js";
import { emptyState, live } from "../../ui/states.js";
import { homeField, moveHome } from "./home.js";
import { editPolicy } from "./policy-editor.js";
import { kindOf } from "./policy.js";
import { isPrimary, roleBadge } from "./role.js";
import { dropNamespace, trashCard } from "./trash.js";

/** @import { NamespaceReply, QuotaRow, SizeRow } from "../../api/types.js" */

const PAGE_SIZE = 100;
/** An estimate reads a sample of the keys, so it is repeated less often than the list. */
const SIZES_INTERVAL_MS = 30_000;

/** @param {import("../../app/routes.js").Context} context */
export function openNamespaces({ session, parameters, signal }) {
  const list = h("div", { class: "card" });
  const query = { limit: PAGE_SIZE, cursor: parameters.get("cursor") ?? undefined };

  /** @type {SizeRow[]} */
  let sizes = [];
  let estimated = { at: 0, names: "" };
  const trash = session.can("monitor") && trashCard(session.can("administer"), signal, refreshAll);

  function refreshAll() {
    estimated.at = -Infinity;
    page.refresh();
  }

  /**
   * The list does not wait for the estimates, and works without them.
   *
   * @param {NamespaceReply[]} namespaces
   */
  async function estimate(namespaces) {
    const [at, names] = [performance.now(), namespaces.map(({ name }) => name).join()];
    if (names === estimated.names && at < estimated.at + SIZES_INTERVAL_MS) return;
    estimated = { at, names };
    if (trash) trash.load();
    const reply = get("v1/cluster/sizes", { query: { cursor: query.cursor }, signal });
    ({ sizes } = await reply.catch(() => ({ sizes: [] })));
    page.refresh();
  }

  async function update() {
    const { namespaces, cursor } = await get("v1/namespaces", { query, signal });
    estimate(namespaces);
    const hasQuotas = namespaces.some(
      ({ policy }) => policy.bytes_max ?? policy.requests_per_second,
    );
    const { quotas } =
      hasQuotas && session.can("monitor")
        ? await get("v1/cluster/quotas", { signal })
        : { quotas: [] };
    patch(
      list,
      namespaces.length > 0
        ? namespaceTable(namespaces, quotas, sizes, session, refreshAll)
        : emptyState("No namespaces", "An administrator can create one."),
      cursor !== null &&
        h("footer", {}, h("a", { href: address("data", { cursor }) }, "Next page")),
    );
  }

  const page = live(signal, update, list, trash && trash.element);
  const create =
    session.can("administer") &&
    button("New namespace", () => createNamespace(page.refresh), { style: "primary" });
  return [
    pageHeader("Namespaces", "Each namespace has its own keys, policy and quotas.", create),
    page.element,
  ];
}

/**
 * @param {NamespaceReply[]} namespaces
 * @param {QuotaRow[]} quotas
 * @param {SizeRow[]} sizes
 * @param {import("../../app/session.js").Session} session
 * @param {() => void} refresh
 */
function namespaceTable(namespaces, quotas, sizes, session, refresh) {
  /**
   * @param {string} name
   * @param {(size: SizeRow) => string} format
   */
  const sizeOf = (name, format) => {
    const size = sizes.find(({ namespace }) => namespace === name);
    return size ? `~${format(size)}` : muted("–");
  };
  /** @param {NamespaceReply} namespace */
  const edit = (namespace) =>
    button("Policy", () => editPolicy(namespace, session, refresh), {
      style: "small",
      label: `Edit policy of ${namespace.name}`,
    });
  const used = new Map(quotas.map((quota) => [quota.namespace, quota]));
  /** @param {string} name */
  const link = (name) =>
    session.can("read") ? h("a", { href: address("data", { namespace: name }) }, name) : name;
  /** @param {string} name */
  const drop = (name) =>
    button("Drop", () => dropNamespace(name, refresh), {
      style: "small danger",
      label: `Drop ${name}`,
    });
  /**
   * @param {string} name
   * @param {string} home
   */
  const move = (name, home) =>
    button("Move home", () => moveHome(name, home, refresh), {
      style: "small",
      label: `Move the home of ${name}`,
    });
  return table(
    "Namespaces",
    [
      { title: "Name", cell: ({ name }) => h("strong", {}, link(name)) },
      { title: "Kind", cell: ({ policy }) => kindOf(policy) },
      !namespaces.every(isPrimary) && { title: "Role", cell: roleBadge },
      namespaces.some(({ home }) => home) && {
        title: "Home",
        cell: ({ home }) => home ?? muted("None"),
      },
      {
        title: "Keys",
        kind: "number",
        cell: ({ name }) => sizeOf(name, (size) => count(size.keys)),
      },
      {
        title: "Size",
        kind: "number",
        cell: ({ name }) => sizeOf(name, (size) => bytes(size.bytes)),
      },
      { title: "Durability", cell: ({ policy }) => words(policy.durability) },
      {
        title: "TTL",
        cell: ({ policy }) => (policy.default_ttl ? duration(policy.default_ttl) : muted("None")),
      },
      {
        title: "Storage quota",
        cell: ({ name, policy }) => quotaUse(used.get(name)?.bytes, policy.bytes_max, bytes),
      },
      {
        title: "Requests/s",
        cell: ({ name, policy }) =>
          quotaUse(used.get(name)?.requests_per_second, policy.requests_per_second, count),
      },
      session.can("configure") && {
        title: "Actions",
        kind: "actions",
        cell: (one) => [
          edit(one),
          session.can("administer") && [
            one.home && move(one.name, one.home),
            one.policy.protected ? muted("Protected") : one.name !== "default" && drop(one.name),
          ],
        ],
      },
    ],
    namespaces,
  );
}

/**
 * @param {number | null | undefined} used Unknown if the token may not see it.
 * @param {number | null | undefined} limit
 * @param {(value: number) => string} format
 */
function quotaUse(used, limit, format) {
  if (typeof limit !== "number") return muted("No limit");
  if (typeof used !== "number") return `Up to ${format(limit)}`;
  const share = used / limit;
  return meter(
    share,
    `${format(used)} of ${format(limit)}`,
    share >= 1 ? "bad" : share >= 0.8 ? "warning" : "good",
  );
}

/** @param {() => void} onDone */
function createNamespace(onDone) {
  const name = textInput({ required: true });
  const kind = select([
    ["lww", "Last write wins"],
    ["siblings", "Keep concurrent writes as siblings"],
    ["strong", "Strong: linearizable, with transactions"],
  ]);
  const [shards, ttl, quota] = [numberInput(1), numberInput(), numberInput()];
  const splits = select([
    ["", "Never"],
    ["hash", "By hash"],
    ["range", "By key range, for cheap scans"],
  ]);
  const home = textInput();
  const strongFields = [
    field("Shards", shards, "A power of two. Only splits change it later."),
    field("Splits", splits, "Splitting limits each lease and script to one routing group."),
    homeField(home, "Optional. By default, this node's region."),
  ];
  const showStrongFields = () => {
    shards.disabled = home.disabled = kind.value !== "strong";
    for (const one of strongFields) one.hidden = shards.disabled;
  };
  kind.onchange = showStrongFields;
  showStrongFields();
  openDialog({
    title: "New namespace",
    content: [
      field("Name", name, "Lowercase letters, digits, dots, hyphens and underscores."),
      field("Kind", kind, "It cannot be changed later."),
      strongFields,
      h(
        "div",
        { class: "columns" },
        field("Default TTL in seconds", ttl, "Optional"),
        field("Storage quota in MiB", quota, "Optional"),
      ),
    ],
    action: "Create",
    async submit() {
      const growth = splits.value ? { auto_split: true, partitioning: splits.value } : {};
      const base =
        kind.value === "strong"
          ? { mode: "strong", shards: numberIn(shards), ...growth }
          : { conflicts: kind.value };
      const policy = { ...base, default_ttl: numberIn(ttl), bytes_max: numberIn(quota, 1 << 20) };
      const region = (!home.disabled && home.value.trim()) || undefined;
      const body = { name: name.value.trim(), policy, home: region };
      await request("POST", "v1/namespaces", { body });
      toast(`Created ${name.value}`);
      onDone();
    },
  });
}
