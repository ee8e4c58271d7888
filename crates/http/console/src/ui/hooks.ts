// The state of requests.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { messageOf } from "../api/http";

export interface Poll<T> {
  /** The last result. It stays when a later attempt fails. */
  data: T | undefined;
  error: string | undefined;
  reload: () => void;
}

/**
 * Loads whenever `inputs` change, and again `intervalMs` after each attempt began, while the tab is visible.
 * A new `version` also loads, but keeps the old data on screen meanwhile.
 */
export function usePoll<T>(load: () => Promise<T>, inputs: unknown[], intervalMs?: number, version?: number): Poll<T> {
  const subject = useMemo(() => ({}), inputs);
  const [state, setState] = useState<{ subject?: object; data?: T; error?: string }>({});
  const [reloads, setReloads] = useState(0);

  useEffect(() => {
    let isCurrent = true;
    let timer: number | undefined;
    async function attempt(isFirst: boolean) {
      const began = performance.now();
      try {
        if (isFirst || !document.hidden) {
          const data = await load();
          if (isCurrent) setState({ subject, data });
        }
      } catch (failure) {
        const error = messageOf(failure);
        if (isCurrent) setState((old) => ({ subject, data: old.subject === subject ? old.data : undefined, error }));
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

  const { data, error } = state.subject === subject ? state : {};
  return { data, error, reload: () => setReloads((old) => old + 1) };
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
