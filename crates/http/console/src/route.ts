// Routes are `#/PAGE`, `#/PAGE/SUBJECT` and either with a query. They only select what is shown: no URL changes anything.
import { Store } from "./store";

export interface Route {
  page: string;
  /** A database, or the number of a node or a shard. */
  subject: string | null;
  query: URLSearchParams;
}

function current(): Route {
  // The subject becomes part of request paths, so nothing but a name is accepted.
  const [, page = "", subject = null, query] = /^#\/([a-z]+)(?:\/(\w[\w.-]*))?(?:\?(.*))?$/.exec(location.hash) ?? [];
  return { page, subject, query: new URLSearchParams(query) };
}

export const route = new Store(current());
addEventListener("hashchange", () => route.set(current()));

export function link(page: string, subject?: string | number | null, query?: Record<string, string>): string {
  return `#/${page}${subject == null || subject === "" ? "" : `/${subject}`}${query ? `?${new URLSearchParams(query)}` : ""}`;
}

export function navigate(...target: Parameters<typeof link>) {
  location.hash = link(...target);
}

const STORAGE_KEY = "meridian.database";

/** The database that was opened last in this tab. The links of the navigation keep it. */
export const chosenDatabase = new Store(sessionStorage.getItem(STORAGE_KEY));
chosenDatabase.subscribe((name) =>
  name === null ? sessionStorage.removeItem(STORAGE_KEY) : sessionStorage.setItem(STORAGE_KEY, name),
);
