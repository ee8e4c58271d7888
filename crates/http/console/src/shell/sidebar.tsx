// The navigation. On a narrow screen it folds into a menu.
import { useLayoutEffect, useState } from "preact/hooks";
import { useAccount } from "../api/account";
import { problems, useHealth, worst } from "../api/health";
import { signOut } from "../login";
import { chosenDatabase, link, route } from "../route";
import { useStore } from "../store";
import { visible } from "../text/bytes";
import { theme, toggleTheme } from "../theme";
import { useAction } from "../ui/hooks";
import { Icon } from "../ui/icon";
import { Badge } from "../ui/layout";
import { SEVERITY_TONES } from "../ui/status";
import { askToDiscard } from "../unsaved";
import type { Entry } from "./pages";

function ProblemCount() {
  const findings = useHealth().data?.findings ?? [];
  const first = worst(findings);
  return first ? <Badge tone={SEVERITY_TONES[first.severity]}>{problems(findings).length}</Badge> : null;
}

function Account() {
  const { session } = useAccount();
  const other = useStore(theme) === "dark" ? "light" : "dark";
  const leaving = useAction();
  return (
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
      <button type="button" aria-busy={leaving.isBusy} onClick={() => askToDiscard(() => leaving.run(signOut))}>
        <Icon name="leave" /> Sign out
      </button>
    </div>
  );
}

export function Sidebar({ pages, current }: { pages: Entry[]; current: Entry }) {
  const database = useStore(chosenDatabase);
  const [isOpen, setOpen] = useState(false);
  const marked = current.icon ? current.name : "cluster";
  useLayoutEffect(() => route.subscribe(() => setOpen(false)), []);
  return (
    <aside class={isOpen ? "sidebar open" : "sidebar"}>
      <div class="brand">
        <img src="icon.svg" alt="" /> meridian
        <button type="button" class="menu" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          <Icon name={isOpen ? "cross" : "menu"} /> Menu
        </button>
      </div>
      <nav aria-label="Pages" onClick={() => setOpen(false)}>
        {pages.map(
          ({ name, title, icon, isScoped }) =>
            icon && (
              <a href={link(name, isScoped ? database : null)} aria-current={name === marked ? "page" : undefined}>
                <Icon name={icon} /> <span>{title}</span> {name === "findings" && <ProblemCount />}
              </a>
            ),
        )}
      </nav>
      <Account />
    </aside>
  );
}
