/** @file The sign-in form. */

import { ApiError } from "../api/client.js";
import { h, replace } from "../lib/dom.js";
import { field } from "../ui/controls.js";
import { identify } from "./session.js";

const REFUSED =
  "The node does not accept this token. Check that it is complete and has not expired.";

/**
 * @param {Element} root
 * @param {(session: import("./session.js").Session) => void} onSignedIn
 * @param {string} [reason] Explains why the user has to sign in again.
 */
export function showSignIn(root, onSignedIn, reason) {
  const input = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const problem = h("p", { class: "form-error", role: "alert" }, reason);

  /** @param {SubmitEvent} event */
  async function submit(event) {
    event.preventDefault();
    const token = input.value.trim();
    try {
      // A header cannot carry other characters, and `fetch` would report them as a network error.
      if (/[^ -~]/.test(token)) throw new ApiError(REFUSED, 401);
      onSignedIn(await identify(token));
    } catch (error) {
      const { status, message } = /** @type {ApiError} */ (error);
      replace(problem, status === 401 ? REFUSED : message);
      input.select();
    }
  }

  const form = h(
    "form",
    { class: "card", onsubmit: submit },
    h("img", { src: "icon.svg", alt: "", width: 44, height: 44 }),
    h("h1", {}, "Sign in to Ringwood"),
    h(
      "p",
      { class: "muted" },
      "An administrator creates tokens with ",
      h("code", {}, "ringwood token create"),
      ".",
    ),
    field("Token", input),
    !isSecureContext &&
      h(
        "p",
        { class: "warning-text" },
        "This connection has no TLS. The token is sent in plain text.",
      ),
    problem,
    h("button", { class: "button primary" }, "Sign in"),
  );
  document.title = "Sign in · Ringwood";
  replace(root, h("main", { class: "sign-in" }, form));
  input.focus();
}
