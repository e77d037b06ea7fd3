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

/** @import { TokenRow } from "../api/types.js" */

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
 * @param {TokenRow[]} tokens
 * @param {string} ownName
 * @param {() => void} onChange
 */
function tokenTable(tokens, ownName, onChange) {
  /** @param {TokenRow} token */
  const scope = ({ namespace, prefix }) =>
    namespace === null
      ? muted("Whole cluster")
      : [
          namespace,
          typeof prefix === "string" && muted(", prefix "),
          typeof prefix === "string" && keyText(fromText(prefix)),
        ];
  /** @param {TokenRow} token */
  const expiry = ({ expired, expires_at }) =>
    expired
      ? badge("Expired", "bad")
      : typeof expires_at !== "number"
        ? muted("Never")
        : date(expires_at);
  /** @param {TokenRow} token */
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
      {
        title: "Credential",
        kind: "wrap",
        cell: credential,
      },
      { title: "Scope", kind: "wrap", cell: scope },
      { title: "Created", cell: ({ created_at }) => date(created_at) },
      { title: "Expires", cell: expiry },
      { title: "Actions", kind: "actions", cell: revoke },
    ],
    tokens,
  );
}

/** @param {{ certificate?: string | null, issuer?: string | null }} token */
function credential({ certificate, issuer }) {
  if (!certificate) return muted("Secret");
  const from = issuer
    ? h("span", { title: issuer }, muted(` from ${issuer.slice(0, 19)}…`))
    : muted(" without an issuer");
  return [muted("Certificate "), keyText(fromText(certificate)), from];
}

/** @param {() => void} onDone */
function createToken(onDone) {
  const name = textInput({ required: true });
  const role = select([
    ["reader", "Reader: reads data"],
    ["writer", "Writer: reads and writes data"],
    ["monitor", "Monitor: sees status and metrics, but no data"],
    ["admin", "Admin: manages the cluster, or one namespace"],
  ]);
  const [namespace, prefix] = [
    textInput({ placeholder: "All" }),
    textInput({ placeholder: "All" }),
  ];
  const days = numberInput(undefined, { placeholder: "Never expires" });
  const certificate = textInput({ placeholder: "None" });
  const issuer = textInput({ placeholder: "Any trusted CA" });
  openDialog({
    title: "New token",
    content: [
      field("Name", name, "Lowercase letters, digits, dots, hyphens and underscores."),
      field("Role", role),
      h(
        "div",
        { class: "columns" },
        field("Namespace", namespace),
        field("Key prefix", prefix, "For a reader or writer in a namespace"),
      ),
      field("Lifetime in days", days),
      field(
        "Client certificate",
        certificate,
        "Its CN. Clients then present the certificate, and the token has no secret.",
      ),
      field(
        "Issuer",
        issuer,
        "The fingerprint of its CA, which ringwood cert show prints. The default is the only CA.",
      ),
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
        certificate: certificate.value.trim() || undefined,
        issuer: issuer.value.trim() || undefined,
      };
      const { token, unconfirmed_nodes: late } = await request("POST", "v1/tokens", { body });
      // The form closes first, so that the focus returns to the page after the second dialog.
      if (token) setTimeout(() => showSecret(token, late));
      else toast(`Created ${body.name}${late.length ? `, not confirmed by ${names(late)}` : ""}`);
      onDone();
    },
  });
}

/**
 * @param {string} token
 * @param {string[]} late The nodes that have not confirmed the token.
 */
function showSecret(token, late) {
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
      late.length > 0 &&
        h(
          "p",
          {},
          `The token works on ${names(late)} once the cluster has reached ${late.length > 1 ? "these nodes" : "that node"}.`,
        ),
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
      if (late.length > 0) setTimeout(() => warnOfLateNodes(name, late));
      else toast(`Revoked ${name}`);
      onDone();
    },
  });
}

/**
 * @param {string} name
 * @param {string[]} late
 */
function warnOfLateNodes(name, late) {
  const risk =
    "A node that is running, but cut off from the cluster, accepts the token until it has caught up. Stop such a node if that is not acceptable.";
  openDialog({
    title: `Revoked ${name}`,
    content: notice("warning", `Not confirmed by ${names(late)}`, risk),
    action: "Done",
    dismissal: "",
    submit: async () => {},
  });
}
