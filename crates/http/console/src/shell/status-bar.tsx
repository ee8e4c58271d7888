// The line above every page: the cluster's name and its worst finding.
import { useAccount } from "../api/account";
import { problems, useHealth, worst } from "../api/health";
import { link } from "../route";
import { visible } from "../text/bytes";
import { duration, plural } from "../text/format";
import { Badge } from "../ui/layout";
import { FindingLink } from "../ui/links";
import { useVerdict } from "../ui/status";

function Detail({ staleMs }: { staleMs?: number }) {
  const { data, error } = useHealth();
  const findings = data?.findings ?? [];
  const first = worst(findings);
  const more = problems(findings).length - 1;
  if (!data) return <span class="muted">{visible(error ?? "")}</span>;
  return (
    <span>
      {staleMs !== undefined && `No answer for ${duration(staleMs)}. ${first ? "Before that: " : ""}`}
      {first && <FindingLink finding={first} />}{" "}
      {more > 0 && (
        <a class="muted" href={link("findings")}>
          and {plural(more, "more finding")}
        </a>
      )}{" "}
      {!first && data.muted.length > 0 && (
        <a class="muted" href={link("findings")}>
          {plural(data.muted.length, "muted finding")}
        </a>
      )}
    </span>
  );
}

export function StatusBar() {
  const { session } = useAccount();
  const { title, tone, staleMs } = useVerdict();
  const isAllowed = useHealth().data !== null;
  return (
    <section class={`status-bar ${tone}`} aria-label="Status">
      <strong>{visible(session.cluster_name ?? location.host)}</strong>
      {isAllowed && <Badge tone={tone}>{title}</Badge>}
      <Detail staleMs={staleMs} />
    </section>
  );
}
