/** @file Opens the console in headless Chromium, and records everything that a page must never do. */

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";
import { PATIENCE_MS } from "./cluster.js";

/** Starts the browser that `CHROMIUM` names, or else `chromium` from the `PATH`. */
export function launch() {
  const onPath = process.env.PATH.split(delimiter).map((folder) => join(folder, "chromium"));
  const executablePath = process.env.CHROMIUM ?? onPath.find(existsSync);
  if (!executablePath)
    throw new Error("Chromium is missing; install it, or set CHROMIUM to its path");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/**
 * Returns a blank tab with its own storage. Its array `violations` collects script errors, breaches
 * of the Content-Security-Policy, alerts, and requests to any origin but `url`.
 */
export async function newTab(browser, url, options) {
  const context = await browser.newContext({
    baseURL: `${url}/ui/`,
    viewport: { width: 1280, height: 800 },
    ...options,
  });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  const violations = (page.violations = []);
  await page.exposeFunction("reportViolation", (text) => violations.push(text));
  await page.addInitScript(() => {
    addEventListener("securitypolicyviolation", (event) =>
      globalThis.reportViolation(`CSP: ${event.violatedDirective}`),
    );
  });
  page.on("pageerror", (error) => violations.push(`error: ${error.stack}`));
  page.on("dialog", (dialog) => (violations.push(`alert: ${dialog.message()}`), dialog.dismiss()));
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== url) violations.push(`request: ${request.url()}`);
  });
  return page;
}

/** Opens an address of the console, such as `#/ring`, and signs in. */
export async function signIn(page, token, address = "") {
  await page.goto(`./${address}`);
  await page.getByLabel("Token").fill(token);
  await page.keyboard.press("Enter");
  await page.getByRole("navigation").waitFor();
}
