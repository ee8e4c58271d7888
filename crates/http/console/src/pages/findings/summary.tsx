// The findings about the subject of another page, one line each.
import { problems, useHealth, useHealthOf } from "../../api/health";
import type { Finding } from "../../api/types";
import { link } from "../../route";
import { plural } from "../../text/format";
import { FindingLink, Links } from "../../ui/links";
import { Prose } from "../../ui/prose";
import { Notice } from "../../ui/states";
import { SEVERITY_TONES } from "../../ui/status";

const SHOWN = 3;

/** The databases that are down come first, because only the first few are shown at once. */
export function Affected({ finding: { databases, omitted_databases } }: { finding: Finding }) {
  const states = useHealth().data?.databases ?? [];
  const down = new Set(
    states.filter(({ state }) => state === "down" || state === "partly_down").map(({ name }) => name),
  );
  const ordered = databases.toSorted((a, b) => Number(down.has(b)) - Number(down.has(a)));
  return <Links databases={ordered} total={databases.length + omitted_databases} />;
}

export function FindingNotices(props: { database?: string; about?: (finding: Finding) => boolean }) {
  const { database = null, about = () => true } = props;
  const findings = problems(useHealthOf(database).data?.findings ?? []).filter(about);
  return (
    <>
      {findings.slice(0, SHOWN).map((finding) => (
        <Notice key={finding.id} tone={SEVERITY_TONES[finding.severity]}>
          <span>
            <FindingLink finding={finding} />
            <small>
              <Prose text={finding.evidence} />
            </small>
            {finding.databases.length > 0 && (
              <small>
                Affects <Affected finding={finding} />
              </small>
            )}
          </span>
        </Notice>
      ))}
      {findings.length > SHOWN && <a href={link("findings")}>{plural(findings.length - SHOWN, "more finding")}</a>}
    </>
  );
}
