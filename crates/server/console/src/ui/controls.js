/** @file Buttons and form fields. */

import { updateAddress } from "../lib/address.js";
import { h } from "../lib/dom.js";

/** @import { Attributes } from "../lib/dom.js" */

let nextId = 0;

/**
 * @param {string} text
 * @param {() => unknown} onClick
 * @param {{ style?: string, label?: string, disabled?: boolean }} [options] `style` combines
 *   `primary`, `danger` and `small`. `label` names the button where many have the same text.
 */
export function button(text, onClick, { style = "", label, disabled } = {}) {
  const attributes = { type: "button", class: `button ${style}`, "aria-label": label, disabled };
  return h("button", { ...attributes, onclick: () => onClick() }, text);
}

/**
 * Gives a control its label and an optional hint.
 *
 * @param {string} label
 * @param {HTMLElement} control
 * @param {string} [hint]
 */
export function field(label, control, hint) {
  control.id = `field-${nextId++}`;
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { for: control.id }, label),
    control,
    hint && h("small", { id: `${control.id}-hint` }, hint),
  );
}

/** @param {Attributes} [attributes] */
export function textInput(attributes) {
  return h("input", {
    type: "text",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    ...attributes,
  });
}

/**
 * Returns an input for a positive whole number. Read it with {@link numberIn}.
 *
 * @param {number | null} [value]
 * @param {Attributes} [attributes]
 */
export function numberInput(value, attributes) {
  return h("input", { type: "number", min: 1, step: 1, value: value ?? undefined, ...attributes });
}

/**
 * Returns the number in an input times `unit`, or `undefined` if the input is empty.
 *
 * @param {HTMLInputElement} input
 */
export function numberIn(input, unit = 1) {
  return input.value === "" ? undefined : Math.round(input.valueAsNumber * unit);
}

/**
 * @param {[value: string, text: string][]} choices
 * @param {string} [selected]
 */
export function select(choices, selected) {
  const options = choices.map(([value, text]) =>
    h("option", { value, selected: value === selected }, text),
  );
  return h("select", {}, options);
}

/**
 * Returns a row of radio buttons that looks like one switch.
 *
 * @param {string} label
 * @param {string[]} choices
 * @param {string} selected
 * @param {(choice: string) => void} onChange
 */
export function segmented(label, choices, selected, onChange) {
  const name = `choice-${nextId++}`;
  const radios = choices.map((choice) => {
    const attributes = {
      type: "radio",
      name,
      checked: choice === selected,
      onchange: () => onChange(choice),
    };
    return h("label", {}, h("input", attributes), choice);
  });
  return h("div", { class: "segmented", role: "radiogroup", "aria-label": label }, radios);
}

/**
 * Returns a search field whose text is part of the address, and a test of a row's texts against it.
 *
 * @param {string} placeholder
 * @param {URLSearchParams} parameters
 * @param {() => void} onChange
 */
export function rowFilter(placeholder, parameters, onChange) {
  const element = textInput({
    "aria-label": "Filter",
    class: "filter",
    placeholder,
    value: parameters.get("filter") ?? "",
  });
  element.oninput = () => (updateAddress({ filter: element.value }), onChange());
  /** @param {(string | null | undefined)[]} texts */
  function matches(...texts) {
    const all = texts.join(" ").toLowerCase();
    return element.value
      .toLowerCase()
      .split(" ")
      .every((word) => all.includes(word));
  }
  return { element, matches };
}
