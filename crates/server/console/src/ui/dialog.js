/** @file Modal forms and confirmations, and the brief message that follows a change. */

import { h, replace } from "../lib/dom.js";
import { button, field, textInput } from "./controls.js";
import { messageOf } from "./states.js";

/** @import { Child } from "../lib/dom.js" */

const TOAST_MS = 5000;
/**
 * Marks a dialog that only its own buttons close: it holds edited text, shows something for the only
 * time, or waits for the outcome of a request.
 */
const GUARDED = "data-guarded";

/**
 * @typedef {object} Form
 * @property {string} title
 * @property {Child} content
 * @property {string} action The text of the button that submits the form.
 * @property {string} [dismissal] The text of the button that closes it. Empty for no such button.
 * @property {() => Promise<unknown>} submit If it fails, the dialog stays open and shows the error.
 * @property {boolean} [isDestructive]
 * @property {boolean} [isWide]
 */

/**
 * Opens a modal form. The browser keeps the focus inside it, and closes it on Escape. The focus
 * starts on the first field, or else on the button that closes the form.
 *
 * @param {Form} form
 */
export function openDialog({
  title,
  content,
  action,
  dismissal = "Cancel",
  submit,
  isDestructive,
  isWide,
}) {
  const problem = h("p", { class: "form-error", role: "alert" });
  const confirm = h("button", { class: `button primary ${isDestructive ? "danger" : ""}` }, action);
  const cancel = button(dismissal, () => dialog.close());
  const footer = h("footer", { class: "actions" }, dismissal && cancel, confirm);
  const form = h("form", { onsubmit }, h("h2", {}, title), content, problem, footer);
  const dialog = h("dialog", { class: isWide && "wide", "aria-label": title, tabindex: -1 }, form);
  dialog.onclose = () => dialog.remove();
  const guard = () => dialog.toggleAttribute(GUARDED, true);
  if (!dismissal) guard();
  form.querySelector("textarea")?.addEventListener("input", guard);
  dialog.onkeydown = (event) => {
    if (event.key === "Escape" && dialog.hasAttribute(GUARDED)) event.preventDefault();
  };

  /** @param {SubmitEvent} event */
  async function onsubmit(event) {
    event.preventDefault();
    const wasGuarded = dialog.hasAttribute(GUARDED);
    guard();
    confirm.disabled = cancel.disabled = true;
    dialog.focus();
    replace(problem);
    try {
      await submit();
      dialog.close();
    } catch (error) {
      if (!dialog.open) return toast(messageOf(error));
      replace(problem, messageOf(error));
      dialog.toggleAttribute(GUARDED, wasGuarded);
      confirm.disabled = cancel.disabled = false;
      confirm.focus();
    }
  }

  document.body.append(dialog);
  dialog.showModal();
}

/** Closes the dialogs, except those whose content would be lost. */
export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog")) {
    if (!dialog.hasAttribute(GUARDED)) dialog.close();
  }
}

/**
 * Returns a field that keeps a form from being submitted until the user has typed `expected`.
 *
 * @param {string} expected
 */
export function typedConfirmation(expected) {
  const input = textInput({ required: true });
  input.oninput = () =>
    input.setCustomValidity(input.value === expected ? "" : `Type ${expected}.`);
  return field(`Type ${expected} to confirm`, input);
}

/** @param {string} text */
export function toast(text) {
  const element = h("div", { class: "toast", role: "status" }, text);
  document.querySelector(".toast")?.remove();
  document.body.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
