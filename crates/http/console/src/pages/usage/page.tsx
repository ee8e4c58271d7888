import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import { sendTo } from "../../api/routes";
import type { Usage } from "../../api/types";
import { SelectField, TextField } from "../../ui/fields";
import { useAction, useSettled } from "../../ui/hooks";
import { Icon } from "../../ui/icon";
import { Page, Tile } from "../../ui/layout";
import { Pager, usePages } from "../../ui/pager";
import { DatabasePicker } from "../../ui/scope";
import { Empty, Failure, Loaded } from "../../ui/states";
import { measures } from "./amounts";
import { Daily } from "./daily";
import { PriceList } from "./prices";
import { UsageTable } from "./table";

const MONTHS_KEPT = 13;
const PAGE_ROWS = 100;

/** The current month is the empty value, so that the cluster's clock decides which one that is. */
function months(): [string, string][] {
  const now = new Date();
  return Array.from({ length: MONTHS_KEPT }, (_, back) => {
    const first = new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - back));
    const title = first.toLocaleDateString("en", { month: "long", year: "numeric", timeZone: "UTC" });
    return [back === 0 ? "" : first.toISOString().slice(0, 7), title];
  });
}

function saveFile(name: string, content: Blob) {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

function Summary({ usage: { total, projected, currency } }: { usage: Usage }) {
  const shown = measures(currency).filter(({ field }) => field !== "input_bytes" && field !== "output_bytes");
  return (
    <div class="tiles">
      {shown.map(({ field, title, format }) => (
        <Tile
          label={title}
          value={format(total[field])}
          note={projected ? `Projected: ${format(projected[field])}` : undefined}
        />
      ))}
    </div>
  );
}

export function UsagePage({ database }: { database: string | null }) {
  const { token, isTenant } = useAccount();
  const [month, setMonth] = useState("");
  const [filter, setFilter] = useState("");
  const search = useSettled(filter.trim(), 250);
  function report(format?: "csv", page?: { limit: number; after: string | null }) {
    const query = { interval: "day", month, format };
    return database === null
      ? sendTo(token, "GET /v1/usage", { ...query, ...page, search: search || null })
      : sendTo(token, "GET /v1/databases/{name}/usage", { name: database, ...query });
  }
  async function read(after: string | null) {
    const usage = (await (await report(undefined, { limit: PAGE_ROWS, after })).json()) as Usage;
    const names = usage.databases.map(({ name }) => name);
    return { rows: [usage], next: usage.has_more ? names.sort().at(-1)! : null };
  }
  const pages = usePages(read, JSON.stringify([database, month, search]), undefined, 15_000);
  const { poll } = pages;
  const download = useAction();

  async function downloadCsv() {
    const response = await report("csv");
    saveFile(`${["usage", database, poll.data?.rows[0]!.month].filter(Boolean).join("-")}.csv`, await response.blob());
  }

  const actions = (
    <>
      <DatabasePicker page="usage" database={database} />
      {database === null && (
        <TextField label="Filter" placeholder="Name or project" value={filter} onChange={setFilter} />
      )}
      <SelectField label="Month" value={month} options={months()} onChange={setMonth} />
      <button type="button" aria-busy={download.isBusy} onClick={() => download.run(downloadCsv)}>
        <Icon name="download" /> Download CSV
      </button>
    </>
  );
  return (
    <Page title="Usage" note="Projections run to the end of the month, in UTC." actions={actions}>
      <Failure error={download.error} />
      <Loaded poll={poll}>
        {({ rows: [usage] }) =>
          !usage?.databases.length ? (
            <div class="card">
              <Empty title={search ? "No database matches" : "No usage is recorded for this month"} />
            </div>
          ) : (
            <>
              <Summary usage={usage} />
              <Daily usage={usage} />
              <UsageTable usage={usage} />
              <Pager pages={pages} />
            </>
          )
        }
      </Loaded>
      {!isTenant && <PriceList onChange={poll.reload} />}
    </Page>
  );
}
