// The frame around every page.
import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { useAccount } from "../api/account";
import { HealthContext, useHealthPoll } from "../api/health";
import { messageOf } from "../api/http";
import { chosenDatabase, route } from "../route";
import { useStore } from "../store";
import { visible } from "../text/bytes";
import { isNumber } from "../text/route";
import { Failure } from "../ui/states";
import { type Entry, type PageProps, PAGES } from "./pages";
import { DiscardQuestion, SwitchQuestion } from "./questions";
import { Sidebar } from "./sidebar";
import { StatusBar } from "./status-bar";

/** Keeps the navigation usable if a page fails to render. */
function Guarded({ entry, ...props }: PageProps & { entry: Entry }) {
  const [error] = useErrorBoundary(reportError) as [unknown, unknown];
  return error ? <Failure error={`This page cannot be shown: ${messageOf(error)}`} /> : <entry.View {...props} />;
}

function Frame() {
  const { session, isTenant } = useAccount();
  const wanted = useStore(route);
  const pages = PAGES.filter(({ isFor }) => isFor(session));
  const page = pages.find(({ name, icon }) => name === wanted.page && (icon || isNumber(wanted.subject))) ?? pages[0]!;
  const isAboutDatabase = page.name === wanted.page && (page.isScoped || page.name === "databases");
  const database = isTenant ? (session.database ?? null) : isAboutDatabase ? wanted.subject : null;
  const place = `${page.name}/${isTenant ? "" : wanted.subject}`;
  const main = useRef<HTMLElement>(null);
  const shown = useRef(place);

  useLayoutEffect(() => {
    const name = session.cluster_name ?? "meridian";
    document.title = [page.title, database ?? (page.icon ? null : wanted.subject), visible(name)]
      .filter(Boolean)
      .join(" · ");
  });
  useLayoutEffect(() => {
    if (database !== null) chosenDatabase.set(database);
    if (shown.current !== place) main.current?.focus({ preventScroll: true });
    shown.current = place;
    scrollTo(0, 0);
  }, [place]);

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
      <div class="content">
        <StatusBar />
        <main id="main" ref={main} tabIndex={-1}>
          {/* A dialog or a draft must not outlive its subject. */}
          <Guarded key={place} entry={page} {...wanted} database={database} />
        </main>
      </div>
    </div>
  );
}

export const Shell = () => (
  <HealthContext.Provider value={useHealthPoll()}>
    <Frame />
    <DiscardQuestion />
    <SwitchQuestion />
  </HealthContext.Provider>
);
