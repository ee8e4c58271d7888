// The words and colours for the states that the cluster reports.
import { useHealth, worst } from "../api/health";
import type { ClusterNode, Database, Finding, Shard } from "../api/types";
import { duration, sentenceCase } from "../text/format";
import { useStaleness } from "./hooks";
import { Badge, type Tone } from "./layout";

export const SEVERITY_TONES: Record<Finding["severity"], Tone> = {
  critical: "bad",
  warning: "warning",
  advice: "info",
};

const DATABASE_STATES: Record<Database["state"], [Tone, string]> = {
  ok: ["good", "OK"],
  degraded: ["warning", "Degraded"],
  partly_down: ["bad", "Partly down"],
  down: ["bad", "Down"],
  unknown: ["neutral", "Unknown"],
};

const SHARD_STATES: Record<Shard["state"], [Tone, string]> = {
  ok: ["good", "OK"],
  few_copies: ["warning", "Too few replicas"],
  few_regions: ["warning", "Too few regions"],
  down: ["bad", "No leader"],
  diverged: ["bad", "Diverged"],
};

const badge = ([tone, title]: [Tone, string]) => <Badge tone={tone}>{title}</Badge>;

export const Severity = ({ of }: { of: Finding["severity"] }) => badge([SEVERITY_TONES[of], sentenceCase(of)]);
export const DatabaseState = ({ of }: { of: Database }) => badge(DATABASE_STATES[of.state]);
export const ShardState = ({ of }: { of: Shard }) => badge(SHARD_STATES[of.state]);

export function NodeState({ of: node }: { of: ClusterNode }) {
  if (!node.up) return badge(["bad", node.removing ? "Down, being removed" : "Down"]);
  if (node.disk_full) return badge(["bad", "Disk full"]);
  if (node.disk_stalled) return badge(["bad", "Disk stalled"]);
  if (node.draining) return badge(["warning", "Shutting down"]);
  if (node.removing) return badge(["warning", "Being removed"]);
  if (node.drained) return badge(["warning", node.replicas > 0 ? "Draining" : "Drained"]);
  return badge(["good", node.uptime_ms == null ? "Up" : `Up ${duration(Math.max(1000, node.uptime_ms))}`]);
}

/** The cluster's judgement in one word. An old judgement is none. */
export function useVerdict(): { title: string; tone: Tone; staleMs?: number } {
  const health = useHealth();
  const staleMs = useStaleness(health);
  const { data, error } = health;
  if (!data) return { title: error === undefined ? "Checking" : "Unknown", tone: "neutral" };
  if (staleMs !== undefined) return { title: "Unknown", tone: "neutral", staleMs };
  if (data.healthy) return { title: "Healthy", tone: "good" };
  const severity = worst(data.findings)?.severity ?? "warning";
  return { title: sentenceCase(severity), tone: SEVERITY_TONES[severity] };
}
