import { useState } from "preact/hooks";
import { useResource } from "../../api/account";
import { scoped } from "../../api/http";
import type { Activity } from "../../api/types";
import { Segments } from "../../ui/fields";
import { Page } from "../../ui/layout";
import { DatabasePicker } from "../../ui/scope";
import { Loaded, Notice } from "../../ui/states";
import { Charts } from "./charts";
import { BigKeys, HotKeys, SlowLog } from "./tables";

const RANGES = [
  ["5m", "5 minutes"],
  ["1h", "1 hour"],
  ["24h", "24 hours"],
] as const;
const SECONDS: Record<string, number> = { "5m": 300, "1h": 3600, "24h": 86_400 };

export function ActivityPage({ database }: { database: string | null }) {
  const [range, setRange] = useState("5m");
  const poll = useResource<Activity>(scoped(database, `activity?range=${range}`), range === "5m" ? 2500 : 15_000);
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
            <Charts activity={activity} seconds={SECONDS[range]!} />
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
