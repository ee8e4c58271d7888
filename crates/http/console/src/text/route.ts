// Routes are `#/PAGE`, `#/PAGE/SUBJECT` and either with a query. They only select what is shown: no URL changes anything.

export interface Route {
  page: string;
  /** A database, or the number of a node or a shard. */
  subject: string | null;
  query: URLSearchParams;
}

export function parseRoute(hash: string): Route {
  // The subject becomes part of request paths, so nothing but a name is accepted.
  const [, page = "", subject = null, query] = /^#\/([a-z]+)(?:\/(\w[\w.-]*))?(?:\?(.*))?$/.exec(hash) ?? [];
  return { page, subject, query: new URLSearchParams(query) };
}

export function link(page: string, subject?: string | number | null, query?: Record<string, string>): string {
  const search = new URLSearchParams(query).toString();
  return `#/${page}${subject == null || subject === "" ? "" : `/${subject}`}${search && `?${search}`}`;
}

/** Whether a subject can be the number of a node or a shard. */
export const isNumber = (subject: string | null) => /^\d{1,15}$/.test(subject ?? "");
