/** @file The choice between the light and the dark theme. Without a choice, the system decides. */

import { segmented } from "../ui/controls.js";

const STORAGE_KEY = "ringwood-theme";

const chosen = () => localStorage.getItem(STORAGE_KEY) ?? "Auto";

export function applyTheme() {
  document.documentElement.dataset.theme = chosen().toLowerCase();
}

export function themeSwitch() {
  return segmented("Theme", ["Auto", "Light", "Dark"], chosen(), (theme) => {
    localStorage.setItem(STORAGE_KEY, theme);
    applyTheme();
  });
}
