/** @file Finds things on a page as a user would: by their role and their text. */

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const press = (scope, name) => button(scope, name).click();

/** Waits until some text, or a match of a pattern, is visible. */
export const sees = (scope, text) =>
  scope.getByText(text).filter({ visible: true }).first().waitFor();

export const row = (page, text) => page.getByRole("row").filter({ hasText: text });

/** Fills the fields of the open dialog by their labels, submits it, and waits until it has closed. */
export async function submit(page, action, fields = {}) {
  await attempt(page, action, fields);
  await button(page.getByRole("dialog"), action).waitFor({ state: "detached" });
}

/** Like `submit`, without waiting for success. */
export async function attempt(page, action, fields = {}) {
  const dialog = page.getByRole("dialog");
  for (const [label, value] of Object.entries(fields)) {
    const control = dialog.getByLabel(label, { exact: true });
    await (value.choose ? control.selectOption(value.choose) : control.fill(value));
  }
  await press(dialog, action);
}

/** Returns the address of a key in the key browser. */
export const keyAddress = (namespace, key) =>
  `#/data?namespace=${namespace}&key64=${Buffer.from(key).toString("base64url")}`;
