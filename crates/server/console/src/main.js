/** @file Starts the console: identifies the user, and then shows the shell or the sign-in form. */

import { onUnauthorized } from "./api/client.js";
import { forgetToken, hasToken, identify } from "./app/session.js";
import { showShell } from "./app/shell.js";
import { showSignIn } from "./app/sign-in.js";
import { applyTheme } from "./app/theme.js";

/** Aborting it stops all requests and timers of the signed-in user. */
let visit = new AbortController();

/** @param {import("./app/session.js").Session} session */
function enter(session) {
  visit = new AbortController();
  onUnauthorized(() => leave("The token has expired or was revoked. Sign in with another one."));
  showShell(session, visit.signal, () => leave());
}

/** @param {string} [reason] */
function leave(reason) {
  visit.abort();
  onUnauthorized(undefined);
  forgetToken();
  showSignIn(enter, reason);
}

applyTheme();
identify().then(enter, (/** @type {import("./api/client.js").ApiError} */ error) => {
  if (error.status !== 401) showSignIn(enter, error.message);
  else leave(hasToken() ? "The token has expired or was revoked." : undefined);
});
