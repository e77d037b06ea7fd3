import js from "@eslint/js";
import globals from "globals";

const SOURCE = "**/console/src/**";
const MARKUP_SINKS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "write"];

export default [
  js.configs.recommended,
  { rules: { eqeqeq: "error", "prefer-const": "error" } },
  {
    files: [SOURCE],
    languageOptions: { globals: globals.browser },
    rules: {
      "no-restricted-properties": [
        "error",
        ...MARKUP_SINKS.map((property) => ({ property, message: "Use lib/dom.js." })),
      ],
    },
  },
  // These files run in Node.js, and pass some of their functions to the browser.
  { ignores: [SOURCE], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
];
