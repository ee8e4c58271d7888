// The frame around every page, and which pages a user gets. The server checks each request again.
import type { ComponentType } from "preact";
import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { useAccount } from "./api/account";
import { messageOf } from "./api/http";
import type { Session } from "./api/types";
import { signOut } from "./login";
import { ActivityPage } from "./pages/activity/page";
import { BackupsPage } from "./pages/backups";
import { ClusterPage } from "./pages/cluster/page";
import { DataPage } from "./pages/data/page";
import { DatabasesPage } from "./pages/databases/page";
import { FindingsPage } from "./pages/findings";
import { UsagePage } from "./pages/usage/page";
import { link, route } from "./route";
import { useStore } from "./store";
import { visible } from "./text/bytes";
import { theme, toggleTheme } from "./theme";
import { useAction } from "./ui/hooks";
import { Icon, type IconName } from "./ui/icon";
import { Failure } from "./ui/states";

interface Entry {
  name: IconName;
  title: string;
  View: ComponentType<{ database: string | null }>;
  isFor: (session: Session) => boolean;
}

const administers = (session: Session) => session.role !== null;
const inspects = (session: Session) => administers(session) || session.may_inspect;
const runsCommands = (session: Session) => session.role === "admin" || session.database !== null;

const PAGES: Entry[] = [
  { name: "cluster", title: "Cluster", View: ClusterPage, isFor: administers },
  { name: "databases", title: "Databases", View: DatabasesPage, isFor: inspects },
  { name: "data", title: "Data browser", View: DataPage, isFor: runsCommands },
  { name: "activity", title: "Activity", View: ActivityPage, isFor: inspects },
  { name: "findings", title: "Findings", View: FindingsPage, isFor: inspects },
  { name: "backups", title: "Backups", View: BackupsPage, isFor: inspects },
  { name: "usage", title: "Usage", View: UsagePage, isFor: inspects },
];

function Sidebar({ pages, current }: { pages: Entry[]; current: Entry }) {
  const { session } = useAccount();
  const other = useStore(theme) === "dark" ? "light" : "dark";
  const leaving = useAction();
  return (
    <aside class="sidebar">
      <div class="brand">
        <img src="icon.svg" alt="" /> meridian
      </div>
      <nav aria-label="Pages">
        {pages.map((page) => (
          <a href={link(page.name)} aria-current={page === current ? "page" : undefined}>
            <Icon name={page.name} /> {page.title}
          </a>
        ))}
      </nav>
      <div class="account">
        <p>
          <strong>{visible(session.name)}</strong>
          <small class="muted">
            {session.role ? `Role ${session.role}` : `${session.database}${session.may_write ? "" : ", read-only"}`}
          </small>
        </p>
        <button type="button" onClick={toggleTheme}>
          <Icon name={other} /> {other === "dark" ? "Dark theme" : "Light theme"}
        </button>
        <button type="button" aria-busy={leaving.isBusy} onClick={() => leaving.run(signOut)}>
          <Icon name="leave" /> Sign out
        </button>
      </div>
    </aside>
  );
}

/** Keeps the navigation usable if a page fails to render. */
function Guarded({ page, database }: { page: Entry; database: string | null }) {
  const [error] = useErrorBoundary(reportError) as [unknown, unknown];
  return error ? (
    <Failure error={`This page cannot be shown: ${messageOf(error)}`} />
  ) : (
    <page.View database={database} />
  );
}

export function Shell() {
  const { session, isTenant } = useAccount();
  const wanted = useStore(route);
  const pages = PAGES.filter(({ isFor }) => isFor(session));
  const page = pages.find(({ name }) => name === wanted.page) ?? pages[0]!;
  const database = isTenant ? session.database : wanted.database;
  const main = useRef<HTMLElement>(null);
  const shown = useRef(page);

  useLayoutEffect(() => {
    document.title = `${page.title} · meridian`;
    if (shown.current !== page) main.current?.focus({ preventScroll: true });
    shown.current = page;
    scrollTo(0, 0);
  }, [page]);

  function skip(event: Event) {
    // The fragment is the route, so the link must not change it.
    event.preventDefault();
    main.current?.focus();
  }

  return (
    <div class="shell">
      <a class="skip" href="#main" onClick={skip}>
        Skip to content
      </a>
      <Sidebar pages={pages} current={page} />
      <main id="main" ref={main} tabIndex={-1}>
        <Guarded key={page.name} page={page} database={database} />
      </main>
    </div>
  );
}
