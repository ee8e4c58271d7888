import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import { Segments } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Page } from "../../ui/layout";
import { DatabasePicker } from "../../ui/scope";
import { Loaded, Notice } from "../../ui/states";
import { type ChartLimits, Charts } from "./charts";
import { BigKeys, HotKeys, SlowLog } from "./tables";

const RANGES = [
  ["5m", "5 minutes"],
  ["1h", "1 hour"],
  ["24h", "24 hours"],
] as const;
const SECONDS: Record<string, number> = { "5m": 300, "1h": 3600, "24h": 86_400 };

/** The cluster as a whole has no limits: `maxmemory` applies to each node, and the cluster page shows it. */
function useLimits(database: string | null) {
  const { call } = useAccount();
  async function load(): Promise<ChartLimits> {
    if (database === null) return {};
    const { limits, memory_limit_bytes } = await call("GET /v1/databases/{name}", { name: database });
    return {
      memory_bytes: memory_limit_bytes,
      clients: limits.connections,
      commands_per_second: limits.commands_per_second,
    };
  }
  return usePoll(load, [database], 15_000);
}

export function ActivityPage({ database }: { database: string | null }) {
  const [range, setRange] = useState("5m");
  const { call } = useAccount();
  const limits = useLimits(database);
  const load = () =>
    database === null
      ? call("GET /v1/activity", { range })
      : call("GET /v1/databases/{name}/activity", { name: database, range });
  const poll = usePoll(load, [database, range], range === "5m" ? 2500 : 15_000);
  const actions = (
    <>
      <DatabasePicker page="activity" database={database} />
      <Segments label="Range" value={range} options={RANGES} onChange={setRange} />
    </>
  );
  return (
    <Page title="Activity" note={`${database ?? "All databases"}, over all processes.`} actions={actions}>
      <Loaded poll={poll}>
        {(activity) => (
          <>
            {activity.missing.length > 0 && (
              <Notice tone="warning">These figures lack {activity.missing.join(", ")}, which did not answer.</Notice>
            )}
            <Charts activity={activity} limits={limits.data ?? {}} seconds={SECONDS[range]!} />
            <SlowLog activity={activity} />
            <div class="columns">
              <HotKeys activity={activity} />
              <BigKeys activity={activity} />
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}
