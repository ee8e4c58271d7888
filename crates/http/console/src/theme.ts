// Light or dark: the system's preference, unless the user has chosen the other one.
import { Store } from "./store";

type Theme = "light" | "dark";

const STORAGE_KEY = "meridian.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = (): Theme => (prefersDark.matches ? "dark" : "light");

export const theme = new Store<Theme>("light");

function apply() {
  const chosen = localStorage.getItem(STORAGE_KEY);
  const current = chosen === "light" || chosen === "dark" ? chosen : systemTheme();
  document.documentElement.dataset.theme = current;
  theme.set(current);
}

export function startTheme() {
  prefersDark.addEventListener("change", apply);
  apply();
}

export function toggleTheme() {
  const next = theme.value === "dark" ? "light" : "dark";
  if (next === systemTheme()) localStorage.removeItem(STORAGE_KEY);
  else localStorage.setItem(STORAGE_KEY, next);
  apply();
}
