/** @file Lists, creates and revokes tokens. */

import { get, request } from "../api/client.js";
import { fromText } from "../lib/bytes.js";
import { h, patch } from "../lib/dom.js";
import { date, names, words } from "../lib/format.js";
import { button, field, numberIn, numberInput, select, textInput } from "../ui/controls.js";
import { openDialog, toast } from "../ui/dialog.js";
import { keyText } from "../ui/key-text.js";
import { badge, muted, pageHeader, table } from "../ui/layout.js";
import { emptyState, live, notice } from "../ui/states.js";

/** @import { Token } from "../api/types.js" */

/** @param {import("../app/routes.js").Context} context */
export function open({ session, signal }) {
  const content = h("div", { class: "stack" });
  async function update() {
    const { tokens, enforced } = await get("v1/tokens", { signal });
    const none = emptyState(
      "No tokens yet",
      "Give each program and each person a token with the least role that is enough.",
    );
    patch(
      content,
      !enforced &&
        notice("warning", "This node accepts every client", [
          "Tokens take effect on nodes that were started with ",
          h("code", {}, "--token-file"),
          ".",
        ]),
      h(
        "section",
        { class: "card" },
        tokens.length > 0 ? tokenTable(tokens, session.identity.name, page.refresh) : none,
      ),
    );
  }
  const page = live(signal, update, content);
  const description =
    "The tokens that the cluster has issued. Those in a node's token file are not listed.";
  return [
    pageHeader(
      "Tokens",
      description,
      button("New token", () => createToken(page.refresh), { style: "primary" }),
    ),
    page.element,
  ];
}

/**
 * @param {Token[]} tokens
 * @param {string | null} ownName
 * @param {() => void} onChange
 */
function tokenTable(tokens, ownName, onChange) {
  /** @param {Token} token */
  const scope = ({ namespace, prefix }) =>
    namespace === null
      ? muted("Whole cluster")
      : [
          namespace,
          prefix !== null && muted(", prefix "),
          prefix !== null && keyText(fromText(prefix)),
        ];
  /** @param {Token} token */
  const expiry = ({ expired, expires_at }) =>
    expired ? badge("Expired", "bad") : expires_at === null ? muted("Never") : date(expires_at);
  /** @param {Token} token */
  const revoke = ({ name }) =>
    button("Revoke", () => revokeToken(name, name === ownName, onChange), {
      style: "small danger",
      label: `Revoke ${name}`,
    });
  return table(
    "Tokens",
    [
      {
        title: "Name",
        cell: ({ name }) => [h("strong", {}, name), name === ownName && muted(" (yours)")],
      },
      {
        title: "Role",
        cell: ({ role }) => badge(words(role), role === "admin" ? "info" : "neutral"),
      },
      { title: "Scope", kind: "wrap", cell: scope },
      { title: "Created", cell: ({ created_at }) => date(created_at) },
      { title: "Expires", cell: expiry },
      { title: "Actions", kind: "actions", cell: revoke },
    ],
    tokens,
  );
}

/** @param {() => void} onDone */
function createToken(onDone) {
  const name = textInput({ required: true });
  const role = select([
    ["reader", "Reader: reads data"],
    ["writer", "Writer: reads and writes data"],
    ["monitor", "Monitor: sees status and metrics, but no data"],
    ["admin", "Admin: may do everything"],
  ]);
  const [namespace, prefix] = [
    textInput({ placeholder: "All" }),
    textInput({ placeholder: "All" }),
  ];
  const days = numberInput(undefined, { placeholder: "Never expires" });
  openDialog({
    title: "New token",
    content: [
      field("Name", name, "Lowercase letters, digits, dots, hyphens and underscores."),
      field("Role", role),
      h("div", { class: "columns" }, field("Namespace", namespace), field("Key prefix", prefix)),
      field("Lifetime in days", days),
    ],
    action: "Create",
    async submit() {
      const scope = {
        namespace: namespace.value.trim() || undefined,
        prefix: prefix.value || undefined,
      };
      const body = {
        name: name.value.trim(),
        role: role.value,
        ...scope,
        expires_in: numberIn(days, 86_400),
      };
      const { token } = await request("POST", "v1/tokens", { body });
      // The form closes first, so that the focus returns to the page after the second dialog.
      setTimeout(() => showSecret(token));
      onDone();
    },
  });
}

/** @param {string} token */
function showSecret(token) {
  const secret = textInput({
    class: "key",
    readonly: true,
    value: token,
    onfocus: () => secret.select(),
  });
  const copy = button("Copy", async () => {
    await navigator.clipboard.writeText(token);
    copy.textContent = "Copied";
  });
  openDialog({
    title: "Copy the token now",
    // Browsers offer the clipboard only over TLS and on loopback.
    content: [
      h("p", {}, "The cluster stores only its hash, and cannot show it again."),
      h("div", { class: "inline-form" }, field("Token", secret), isSecureContext && copy),
    ],
    action: "Done",
    dismissal: "",
    isWide: true,
    submit: async () => {},
  });
}

/**
 * @param {string} name
 * @param {boolean} isOwn
 * @param {() => void} onDone
 */
function revokeToken(name, isOwn, onDone) {
  const consequence = "Every client that uses it loses access within seconds. It cannot be undone.";
  openDialog({
    title: `Revoke ${name}?`,
    content: h(
      "p",
      {},
      consequence,
      isOwn && " This is your own token, so you will be signed out.",
    ),
    action: "Revoke token",
    isDestructive: true,
    async submit() {
      const { unconfirmed_nodes: late } = await request(
        "DELETE",
        `v1/tokens/${encodeURIComponent(name)}`,
      );
      toast(
        late.length > 0
          ? `Revoked ${name}. Not confirmed by ${names(late)}, where it may work until they catch up.`
          : `Revoked ${name}`,
      );
      onDone();
    },
  });
}
