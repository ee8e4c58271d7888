import { useResource } from "../api/account";
import { scoped } from "../api/http";
import type { Findings } from "../api/types";
import { visible } from "../text/bytes";
import { sentenceCase } from "../text/format";
import { Badge, Page } from "../ui/layout";
import { DatabasePicker } from "../ui/scope";
import { Prose } from "../ui/prose";
import { Empty, Loaded, Notice } from "../ui/states";

const TONES = { critical: "bad", warning: "warning", advice: "info" } as const;

function List({ healthy, findings }: Findings) {
  if (findings.length === 0) {
    return (
      <div class="card">
        <Empty title="No findings">All checks pass. They run again every five seconds while this page is open.</Empty>
      </div>
    );
  }
  return (
    <>
      {healthy && <Notice tone="good">Nothing is wrong. The findings below are advice.</Notice>}
      {findings.map(({ check, severity, subject, database, evidence, remedy }) => (
        <article class={`card finding ${TONES[severity]}`}>
          <header>
            <h2>
              {sentenceCase(check)} <span class="muted">· {visible(subject)}</span>
            </h2>
            <div class="actions">
              {database !== null && !subject.includes(database) && <Badge>{database}</Badge>}
              <Badge tone={TONES[severity]}>{severity}</Badge>
            </div>
          </header>
          <dl>
            <dt>Evidence</dt>
            <dd>
              <Prose text={evidence} />
            </dd>
            <dt>Remedy</dt>
            <dd>
              <Prose text={remedy} />
            </dd>
          </dl>
        </article>
      ))}
    </>
  );
}

export function FindingsPage({ database }: { database: string | null }) {
  const poll = useResource<Findings>(scoped(database, "findings"), 5000);
  return (
    <Page
      title="Findings"
      note={<Prose text="What `meridian doctor` finds, worst first." />}
      actions={<DatabasePicker page="findings" database={database} />}
    >
      <Loaded poll={poll}>{(findings) => <List {...findings} />}</Loaded>
    </Page>
  );
}
