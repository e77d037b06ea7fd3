/** @file Starts the console: identifies the user, and then shows the shell or the sign-in form. */

import { ApiError, onUnauthorized } from "./api/client.js";
import { forgetToken, hasToken, identify } from "./app/session.js";
import { showShell } from "./app/shell.js";
import { showSignIn } from "./app/sign-in.js";
import { applyTheme } from "./app/theme.js";
import { h, replace } from "./lib/dom.js";
import { closeDialogs } from "./ui/dialog.js";
import { errorState } from "./ui/states.js";

const EXPIRED = "The token has expired or was revoked. Sign in with another one.";

/** Dialogs are outside this element, so unsaved text survives the end of a session. */
const root = document.body.appendChild(h("div"));
/** Aborting it stops all requests and timers of the signed-in user. */
let visit = new AbortController();

/** @param {import("./app/session.js").Session} session */
function enter(session) {
  visit = new AbortController();
  onUnauthorized(() => leave(EXPIRED));
  showShell(root, session, visit.signal, signOut);
}

/** The address can name a key, and a page that the next user may not open. */
function signOut() {
  history.replaceState(null, "", location.pathname);
  leave();
}

/** @param {string} [reason] */
function leave(reason) {
  visit.abort();
  onUnauthorized(undefined);
  forgetToken();
  closeDialogs();
  showSignIn(root, enter, reason);
}

async function start() {
  try {
    enter(await identify());
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) leave(hasToken() ? EXPIRED : undefined);
    else replace(root, h("main", { class: "sign-in" }, errorState(error, start)));
  }
}

applyTheme();
start();
