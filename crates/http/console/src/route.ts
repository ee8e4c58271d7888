// The current route, and the chosen database.
import { Store } from "./store";
import { link, parseRoute } from "./text/route";
import { askToDiscard, unsaved } from "./unsaved";

export { link, type Route } from "./text/route";

export const route = new Store(parseRoute(location.hash));
addEventListener("hashchange", ({ oldURL }) => {
  const wanted = location.hash;
  if (!unsaved.value) return route.set(parseRoute(wanted));
  history.replaceState(null, "", oldURL);
  askToDiscard(() => (location.hash = wanted));
});

export function navigate(...target: Parameters<typeof link>) {
  location.hash = link(...target);
}

const STORAGE_KEY = "meridian.database";

/** The database that was opened last in this tab. The links of the navigation keep it. */
export const chosenDatabase = new Store(sessionStorage.getItem(STORAGE_KEY));
chosenDatabase.subscribe((name) =>
  name === null ? sessionStorage.removeItem(STORAGE_KEY) : sessionStorage.setItem(STORAGE_KEY, name),
);
