import type { DatabaseUsage, Usage } from "../../api/types";
import { link } from "../../route";
import { DASH, money, percent } from "../../text/format";
import { Badge, Card, Meter } from "../../ui/layout";
import { type Column, Table } from "../../ui/table";
import { byProject } from "../databases/projects";
import { measures } from "./amounts";

function Name({ database: { name, dropped } }: { database: DatabaseUsage }) {
  if (!dropped) return <a href={link("databases", name)}>{name}</a>;
  return (
    <>
      {name} <Badge>dropped</Badge>
    </>
  );
}

function Budget({ database, currency }: { database: DatabaseUsage; currency: Usage["currency"] }) {
  const { budget, total, projected } = database;
  if (!budget || total.cost == null) return <>{budget ? "Needs a price list" : DASH}</>;
  return (
    <>
      <span class="nowrap">
        {percent(Math.round((100 * total.cost) / budget) / 100)} of {money(budget, currency)}
      </span>
      <Meter share={total.cost / budget} label="Budget used" />
      {total.cost >= budget ? (
        <Badge tone="bad">Used up</Badge>
      ) : (
        (projected?.cost ?? 0) > budget && <Badge tone="warning">Projected to exceed</Badge>
      )}
    </>
  );
}

export function UsageTable({ usage }: { usage: Usage }) {
  const { currency, databases, projects } = usage;
  const all = measures(currency);
  const amounts = all.map(({ field, title, format }): Column<DatabaseUsage> => ({
    title,
    kind: "number",
    cell: ({ total, projected }) => (
      <>
        {format(total[field])}
        {field === "cost" && projected && <small class="muted">{format(projected.cost)} projected</small>}
      </>
    ),
  }));

  function subtotal(name: string): string {
    const project = projects.find(({ project }) => project === name);
    if (!project) return "";
    const { field, format } = all[0]!;
    const unit = field === "commands" ? " commands" : "";
    return (
      format(project.total[field]) + unit + (project.projected ? `, ${format(project.projected[field])} projected` : "")
    );
  }

  return (
    <Card title="By database" note="Memory and storage count all replicas.">
      <Table
        label="Usage"
        groups={byProject(databases, subtotal)}
        columns={[
          { title: "Database", cell: (database) => <Name database={database} /> },
          ...amounts,
          databases.some(({ budget }) => budget) && {
            title: "Budget",
            cell: (database) => <Budget database={database} currency={currency} />,
          },
        ]}
      />
    </Card>
  );
}
