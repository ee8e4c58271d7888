// Converts between a database's settings and the texts of its form.
import type { Database, DatabaseChange, Limits, Placement } from "../../api/types";
import { exactBytes, parseBytes } from "../../text/format";
import { changed, readNumber } from "../../ui/fields";

/** The home and the survival goal of a new database, until they are chosen. They are then left out of the request. */
export const CLUSTER_DEFAULT = "(default)";

export const NUMERIC_LIMITS = [
  { field: "total_memory_bytes", title: "Memory", kind: "size" },
  { field: "memory_bytes", title: "Memory per shard", kind: "size" },
  { field: "request_bytes", title: "Size of a command", kind: "size" },
  { field: "connections", title: "Connections", kind: "whole" },
  { field: "commands_per_second", title: "Commands per second", kind: "whole" },
  { field: "burst", title: "Burst", kind: "whole" },
  { field: "commands_per_day", title: "Commands per day", kind: "whole" },
  { field: "max_work", title: "Work of a script, in units", kind: "whole" },
  { field: "budget", title: "Monthly budget", kind: "decimal" },
  { field: "budget_throttle", title: "Commands per second over budget", kind: "whole" },
  { field: "rpo_seconds", title: "RPO in seconds", kind: "whole" },
  { field: "rto_seconds", title: "RTO in seconds", kind: "whole" },
] as const;

export const MEMORY_RISK = "The writes of the last 100 ms may be lost if most voters crash or are cut off.";

type NumericLimit = (typeof NUMERIC_LIMITS)[number];

export interface Draft extends Record<NumericLimit["field"], string> {
  name: string;
  project: string;
  reads: string;
  home: string;
  survive: string;
  durability: string;
  read_regions: string[];
  voters: string;
  spread: string;
  eviction: string;
  allowed_ips: string;
  archive: boolean;
}

export function toDraft(database?: Database): Draft {
  const { limits = {}, placement } = database ?? {};
  const text = ({ field, kind }: NumericLimit) => {
    const value = limits[field];
    return !value ? "" : kind === "size" ? exactBytes(value) : String(value);
  };
  const numbers = Object.fromEntries(NUMERIC_LIMITS.map((limit) => [limit.field, text(limit)]));
  return {
    ...(numbers as Record<NumericLimit["field"], string>),
    name: database?.name ?? "",
    project: database?.project ?? "",
    reads: database?.reads ?? "linearizable",
    home: database ? (placement?.home ?? "") : CLUSTER_DEFAULT,
    survive: database ? (placement?.survive ?? "zone") : CLUSTER_DEFAULT,
    durability: placement?.durability ?? "disk",
    read_regions: placement?.read_regions ?? [],
    voters: String(placement?.voters || ""),
    spread: placement?.auto_spread ?? String(placement?.spread || ""),
    eviction: limits.eviction ?? "noeviction",
    allowed_ips: limits.allowed_ips?.join(", ") ?? "",
    archive: limits.archive ?? true,
  };
}

function readLimit({ title, kind }: NumericLimit, text: string): number {
  if (kind !== "size") return readNumber(title, text, kind);
  const size = parseBytes(text.trim() || "0");
  // A bare number would be bytes, which is hardly ever meant.
  if (size === null || (size > 0 && !/[a-z]/i.test(text)))
    throw new Error(`${title} must be a size with a unit, such as 512 MB.`);
  return size;
}

function toLimits(draft: Draft): Limits {
  return {
    ...Object.fromEntries(NUMERIC_LIMITS.map((limit) => [limit.field, readLimit(limit, draft[limit.field])])),
    eviction: draft.eviction,
    allowed_ips: draft.allowed_ips.split(/[\s,]+/).filter(Boolean),
    archive: draft.archive,
  };
}

function toPlacement(draft: Draft) {
  const spread = draft.spread.trim();
  return {
    home: draft.home || null,
    survive: draft.survive as Placement["survive"],
    durability: draft.durability as Placement["durability"],
    read_regions: draft.read_regions,
    voters: readNumber("Voters", draft.voters),
    ...(/^auto/i.test(spread) ? { auto_spread: spread } : { spread: readNumber("Own shards", spread) }),
  };
}

export const placementChanges = (before: Draft, after: Draft) => changed(toPlacement(before), toPlacement(after));

/** The body of a POST or PATCH. */
export function toRequest(before: Draft, after: Draft): DatabaseChange {
  const general = ({ name, project, reads }: Draft) => ({
    name: name.trim(),
    project: project.trim(),
    reads: reads.trim(),
  });
  return {
    ...changed(general(before), general(after)),
    limits: changed(toLimits(before), toLimits(after)),
    placement: placementChanges(before, after),
  };
}

/** What saving the draft does at once to a database that exceeds its new memory limit, as one of unknown size may. */
export function overflow({ usage, slots }: Database, before: Draft, after: Draft): "evicts" | "refuses" | null {
  const limitOf = ({ total_memory_bytes, memory_bytes }: Draft) =>
    Math.min(parseBytes(total_memory_bytes) || Infinity, (parseBytes(memory_bytes) ?? 0) * slots.shards || Infinity);
  const effectOf = ({ eviction }: Draft) => (eviction === "noeviction" ? "refuses" : "evicts");
  const formerLimit = effectOf(before) === effectOf(after) ? limitOf(before) : Infinity;
  return limitOf(after) < Math.min(formerLimit, usage.memory_bytes ?? Infinity) ? effectOf(after) : null;
}

export function describePlacement({ home, survive, voters, read_regions = [] }: Placement): string {
  const goal = voters === 1 ? "one voter" : `survives a ${survive} failure`;
  const where = home == null ? "All regions" : `Home ${home}, ${goal}`;
  return where + (read_regions.length > 0 ? `, reads in ${read_regions.join(", ")}` : "");
}
