// Routes are `#/PAGE` or `#/PAGE/DATABASE`. They only select what is shown: no URL changes anything.
import { Store } from "./store";

export interface Route {
  page: string;
  database: string | null;
}

function current(): Route {
  // The database becomes part of request paths, so nothing but a name is accepted.
  const [, page = "", database = null] = /^#\/([a-z]+)(?:\/(\w[\w.-]*))?$/.exec(location.hash) ?? [];
  return { page, database };
}

export const route = new Store(current());
addEventListener("hashchange", () => route.set(current()));

export const link = (page: string, database?: string | null) => (database ? `#/${page}/${database}` : `#/${page}`);

export function navigate(page: string, database?: string | null) {
  location.hash = link(page, database);
}
