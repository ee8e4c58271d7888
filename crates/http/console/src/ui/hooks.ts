// The state of requests.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { messageOf } from "../api/http";

export interface Poll<T> {
  /** The last result. It stays when a later attempt fails. */
  data: T | undefined;
  error: string | undefined;
  /** When `data` arrived, by `Date.now()`. Only polls that repeat have it. */
  received: { atMs: number; intervalMs: number } | undefined;
  reload: () => void;
}

/**
 * Loads whenever `inputs` change, and again `intervalMs` after each attempt began, while the tab is visible.
 * A new `version` also loads, but keeps the old data on screen meanwhile.
 */
export function usePoll<T>(load: () => Promise<T>, inputs: unknown[], intervalMs?: number, version?: unknown): Poll<T> {
  const subject = useMemo(() => ({}), inputs);
  const [state, setState] = useState<{ subject?: object; data?: T; atMs?: number; error?: string }>({});
  const [reloads, setReloads] = useState(0);
  const reload = () => setReloads((old) => old + 1);

  useEffect(() => {
    let isCurrent = true;
    let timer: number | undefined;
    async function attempt(isFirst: boolean) {
      const began = performance.now();
      try {
        if (isFirst || !document.hidden) {
          const data = await load();
          if (isCurrent) setState({ subject, data, atMs: Date.now() });
        }
      } catch (failure) {
        const error = messageOf(failure);
        if (isCurrent) setState((old) => ({ ...(old.subject === subject && old), subject, error }));
      }
      if (!isCurrent || intervalMs === undefined) return;
      const pause = Math.max(intervalMs / 4, began + intervalMs - performance.now());
      timer = window.setTimeout(() => void attempt(false), pause);
    }
    void attempt(true);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [subject, reloads, intervalMs, version]);

  useEffect(() => {
    if (intervalMs === undefined) return;
    const resume = () => document.hidden || reload();
    document.addEventListener("visibilitychange", resume);
    return () => document.removeEventListener("visibilitychange", resume);
  }, [intervalMs]);

  const { data, atMs, error } = state.subject === subject ? state : {};
  return { data, error, reload, received: atMs && intervalMs ? { atMs, intervalMs } : undefined };
}

/** How long an answer may be overdue. A server that hangs gives no error until the request times out. */
const OVERDUE_MS = 6000;

/** The age of a poll's data in milliseconds, while its last attempt has failed or the next one is overdue. */
export function useStaleness({ error, received }: Poll<unknown>): number | undefined {
  const [, setTick] = useState(0);
  const ageMs = received ? Date.now() - received.atMs : 0;
  const dueInMs = received && (error === undefined ? received.intervalMs + OVERDUE_MS - ageMs : 0);
  useEffect(() => {
    if (dueInMs === undefined) return;
    const timer = setTimeout(() => setTick((old) => old + 1), Math.max(1000, dueInMs));
    return () => clearTimeout(timer);
  });
  return dueInMs !== undefined && dueInMs <= 0 ? Math.max(1000, ageMs) : undefined;
}

/** Runs what a user has asked for, one request at a time. */
export function useAction() {
  const [state, setState] = useState<{ isBusy: boolean; error?: string }>({ isBusy: false });
  const isRunning = useRef(false);
  async function perform(action: () => Promise<unknown>) {
    isRunning.current = true;
    setState({ isBusy: true });
    try {
      await action();
      setState({ isBusy: false });
    } catch (error) {
      setState({ isBusy: false, error: messageOf(error) });
    }
    isRunning.current = false;
  }
  return { ...state, run: (action: () => Promise<unknown>) => void (isRunning.current || perform(action)) };
}

/** Follows `value` once it has stopped changing. */
export function useSettled<T>(value: T, delayMs: number): T {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), delayMs);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}
