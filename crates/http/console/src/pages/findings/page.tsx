import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import { useHealth, useHealthOf } from "../../api/health";
import type { Finding, Findings } from "../../api/types";
import { link, type Route } from "../../route";
import { fromBase64 } from "../../text/bytes";
import { dateTime, plural } from "../../text/format";
import { Badge, Page } from "../../ui/layout";
import { FindingLink, KeyLink, Links } from "../../ui/links";
import { Prose } from "../../ui/prose";
import { DatabasePicker } from "../../ui/scope";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Severity, SEVERITY_TONES } from "../../ui/status";
import { MuteDialog, Mutes } from "./mutes";
import { Remedy } from "./remedy";
import { Affected } from "./summary";

function Article({ finding, onMute }: { finding: Finding; onMute: (finding: Finding) => void }) {
  const { check, severity, database, databases, nodes, shards, since_ms, muted_until_ms, key_base64 } = finding;
  const isMuted = muted_until_ms != null;
  const { isAdmin } = useAccount();
  const rows = {
    Evidence: <Prose text={finding.evidence} />,
    Remedy: <Remedy finding={finding} />,
    ...(databases.length > 0 && { Affects: <Affected finding={finding} /> }),
    ...(nodes.length + shards.length > 0 && { Where: <Links nodes={nodes} shards={shards} /> }),
    ...(key_base64 != null && database && { Key: <KeyLink database={database} name={fromBase64(key_base64)} /> }),
  };
  return (
    <article class={`card finding ${isMuted ? "neutral" : SEVERITY_TONES[severity]}`}>
      <header>
        <div>
          <h2>
            <FindingLink finding={finding} />
          </h2>
          <p class="muted">
            <code>{check}</code> {since_ms != null && `since ${dateTime(since_ms)}`}
          </p>
        </div>
        <div class="actions">
          {isMuted ? <Badge>Muted until {dateTime(muted_until_ms)}</Badge> : <Severity of={severity} />}
          {isAdmin && !isMuted && (
            <button type="button" class="small" onClick={() => onMute(finding)}>
              Mute
            </button>
          )}
        </div>
      </header>
      <dl>
        {Object.entries(rows).map(([name, value]) => (
          <>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </>
        ))}
      </dl>
    </article>
  );
}

interface Selection {
  report: Findings;
  /** The one finding to show. */
  id: string | null;
  database: string | null;
  onMute: (finding: Finding) => void;
}

function List({ report, id, database, onMute }: Selection) {
  const { isTenant } = useAccount();
  const shown = [...report.findings, ...report.muted].filter((finding) => id === null || finding.id === id);
  const isOther = (finding: Finding) => shown.every((one) => one.id !== finding.id);
  const others = useHealth().data?.findings.filter(isOther).length ?? 0;
  return (
    <>
      {report.healthy && id === null && shown.length > 0 && (
        <Notice tone="good">No action is needed. The findings below are advice, or muted.</Notice>
      )}
      {shown.map((finding) => (
        <Article key={finding.id} finding={finding} onMute={onMute} />
      ))}
      {shown.length === 0 && (
        <div class="card">
          {id === null ? (
            <Empty title={database === null ? "No findings" : `No findings about ${database}`} />
          ) : (
            <Empty title="The cluster no longer reports this finding">
              {!isTenant && <a href={link("events")}>The events show when it came and went.</a>}
            </Empty>
          )}
        </div>
      )}
      {id === null && report.omitted > 0 && (
        <p class="muted">
          Not shown: {plural(report.omitted, "finding")} about single databases. Choose one to see its own.
        </p>
      )}
      {others > 0 && <a href={link("findings")}>{plural(others, "other finding")}</a>}
    </>
  );
}

export function FindingsPage({ database, query }: Route & { database: string | null }) {
  const { isTenant } = useAccount();
  const id = query.get("id");
  const shared = useHealth();
  const health = useHealthOf(id === null ? database : null);
  const [muting, setMuting] = useState<Finding>();
  const [version, setVersion] = useState(0);

  function reload() {
    shared.reload();
    health.reload();
    setVersion((old) => old + 1);
  }

  return (
    <Page
      title="Findings"
      note={<Prose text="The findings of `meridian doctor`, causes first." />}
      actions={<DatabasePicker page="findings" database={database} />}
    >
      <Loaded poll={health}>
        {(report) =>
          report ? (
            <List report={report} id={id} database={database} onMute={setMuting} />
          ) : (
            !isTenant && <Empty title={`There is no database ${database ?? ""}`} />
          )
        }
      </Loaded>
      {!isTenant && <Mutes database={database} version={version} onChange={reload} />}
      {muting && <MuteDialog finding={muting} onChange={reload} onClose={() => setMuting(undefined)} />}
    </Page>
  );
}
