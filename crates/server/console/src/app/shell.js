/** @file The frame around the pages: the navigation, the user's identity, and the current page. */

import { address, currentAddress } from "../lib/address.js";
import { h, replace, svg } from "../lib/dom.js";
import { button } from "../ui/controls.js";
import { closeDialogs } from "../ui/dialog.js";
import { emptyState, loadingState } from "../ui/states.js";
import { ROUTES } from "./routes.js";
import { themeSwitch } from "./theme.js";

/** @import { Route } from "./routes.js" */
/** @import { Session } from "./session.js" */

/**
 * @param {Element} root
 * @param {Session} session
 * @param {AbortSignal} signal Aborts when the user signs out.
 * @param {() => void} signOut
 */
export function showShell(root, session, signal, signOut) {
  const allowed = ROUTES.filter((route) => session.can(route.needs));
  const nav = h("nav", { "aria-label": "Pages" });
  const main = h("main", { tabindex: -1 });
  const skip = h(
    "button",
    { class: "button skip", onclick: () => main.focus() },
    "Skip to content",
  );
  const brand = h(
    "a",
    { class: "brand", href: "#/" },
    h("img", { src: "icon.svg", alt: "" }),
    "Ringwood",
  );
  const sidebar = h("header", { class: "sidebar" }, skip, brand, nav, account(session, signOut));
  replace(root, h("div", { class: "shell" }, sidebar, main));

  let visit = new AbortController();
  /** @param {HashChangeEvent} [event] */
  async function navigate(event) {
    visit.abort();
    visit = new AbortController();
    const pageSignal = AbortSignal.any([signal, visit.signal]);
    const { page, parameters } = currentAddress();
    const route = page === "" ? allowed[0] : ROUTES.find((one) => one.page === page);
    document.title = `${route?.title ?? "Not found"} · Ringwood`;
    closeDialogs();
    replace(nav, links(allowed, route));
    replace(main, loadingState());
    const open = await opener(route, allowed);
    if (pageSignal.aborted) return;
    replace(main, open({ session, parameters, signal: pageSignal }));
    if (event) main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  addEventListener("hashchange", navigate, { signal });
  navigate();
}

/**
 * Returns the function that opens a page, or one that explains why the page cannot be opened.
 *
 * @param {Route | undefined} route
 * @param {Route[]} allowed
 */
async function opener(route, allowed) {
  if (!route) return () => emptyState("There is no such page", "Choose a page from the menu.");
  if (!allowed.includes(route)) {
    return () =>
      emptyState(
        "This token cannot open this page",
        "Choose a page from the menu, or sign in with another token.",
      );
  }
  try {
    return (await route.load()).open;
  } catch {
    const reload = button("Reload", () => location.reload());
    return () =>
      emptyState("The page could not be loaded", "The node may be down or restarting.", reload);
  }
}

/**
 * @param {Route[]} routes
 * @param {Route | undefined} current
 */
function links(routes, current) {
  return routes.map((route, index) => [
    route.section !== routes[index - 1]?.section && h("span", { class: "section" }, route.section),
    h(
      "a",
      { href: address(route.page), "aria-current": route === current && "page" },
      svg("svg", { viewBox: "0 0 20 20", "aria-hidden": "true" }, svg("path", { d: route.icon })),
      route.title,
    ),
  ]);
}

/**
 * @param {Session} session
 * @param {() => void} signOut
 */
function account({ identity }, signOut) {
  const scope = identity.namespace ? ` in ${identity.namespace}` : "";
  const isSignedIn = identity.kind !== "anonymous";
  const [name, role] = isSignedIn
    ? [identity.name, identity.role + scope]
    : ["No sign-in", "This node has no tokens"];
  return h(
    "div",
    { class: "account" },
    h("p", { class: "identity" }, h("strong", {}, name), h("span", { class: "muted" }, role)),
    themeSwitch(),
    // A page cannot make the browser withhold its certificate.
    isSignedIn &&
      button(identity.certificate ? "Use a token" : "Sign out", signOut, { style: "small" }),
  );
}
