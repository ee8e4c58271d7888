// Keeps the list of flushes up to date while the archive grows.
import { useMemo, useRef } from "preact/hooks";
import { useAccount } from "../../api/account";
import { messageOf } from "../../api/http";
import type { DatabaseBackups, Flush } from "../../api/types";
import { usePoll } from "../../ui/hooks";

const INTERVAL_MS = 5000;
/** A listing repeats this much of the last one, for the delay of uploads and the parts of a flush on other shards. */
const OVERLAP_MS = 120_000;

interface Query {
  database: string | null;
  /** Null for the schedule's. */
  destination: string | null;
  windowMs: number;
  expectsArchive: boolean;
  /** The databases whose archives may grow. */
  states: DatabaseBackups[];
}

/** Reading the whole window is slow, and in S3 costs money. Until `version` changes, only new uploads are read. */
export function useFlushes(query: Query, inputs: unknown[], version: unknown) {
  const { call } = useAccount();
  const latest = useRef(query);
  latest.current = query;
  const known = useMemo<{ last?: { flushes: Flush[]; ends: string; completeUntilMs: number } }>(
    () => ({}),
    [...inputs, version],
  );

  async function load() {
    const { database, destination, windowMs, expectsArchive, states } = latest.current;
    const { last } = known;
    const ends = states.map(({ restorable_ms }) => restorable_ms?.[1]).join();
    // A dropped database has no state that could tell when its drop is uploaded.
    const awaitsDrop = expectsArchive && states.length === 0 && last?.flushes[0]?.kind !== "drop";
    if (last?.ends === ends && !awaitsDrop) return last.flushes;
    const beganMs = Date.now();
    const periodMs = last ? Math.min(windowMs, Math.max(0, beganMs - last.completeUntilMs) + OVERLAP_MS) : windowMs;
    const since_seconds = Math.ceil(periodMs / 1000);
    const recent = await call("GET /v1/backups/flushes", { database, destination, since_seconds }).catch(
      (error: unknown) => {
        if (!expectsArchive && messageOf(error).includes("there is no archive")) return [];
        throw error;
      },
    );
    const oldestMs = recent.at(-1)?.time_ms ?? Infinity;
    const flushes = [...recent, ...(last?.flushes.filter(({ time_ms }) => time_ms < oldestMs) ?? [])];
    const lagMs = Math.max(0, ...states.map(({ lag_ms }) => lag_ms ?? 0));
    known.last = { flushes, ends, completeUntilMs: beganMs - lagMs };
    return flushes;
  }

  return usePoll(load, inputs, INTERVAL_MS, version);
}
