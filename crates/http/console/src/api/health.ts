// The cluster's findings, which every page shares. The console shows them, and never judges health itself.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { type Poll, usePoll } from "../ui/hooks";
import { useAccount } from "./account";
import { absent } from "./http";
import type { Finding, Findings } from "./types";

/** A tenant's requests count against its quotas. */
const INTERVAL_MS = { administrator: 3000, tenant: 15_000 };

/** The console asks for at most this many entries in each list of databases. */
export const LISTED_MAX = 500;

/** The data is null for a token that may not read findings. */
export const HealthContext = createContext<Poll<Findings | null> | null>(null);
export const useHealth = () => useContext(HealthContext)!;

export function useHealthPoll() {
  const { call, session, isTenant } = useAccount();
  async function load() {
    if (!isTenant) return call("GET /v1/findings", { limit: LISTED_MAX });
    return session.may_inspect ? call("GET /v1/databases/{name}/findings", { name: session.database! }) : null;
  }
  return usePoll(load, [], INTERVAL_MS[isTenant ? "tenant" : "administrator"]);
}

/** The findings that affect one database. The shared report may have left those out. Without a name, it is that report. */
export function useHealthOf(name: string | null): Poll<Findings | null> {
  const shared = useHealth();
  const { call, isTenant } = useAccount();
  const isOwn = name !== null && !isTenant;
  const load = async () =>
    isOwn ? call("GET /v1/databases/{name}/findings", { name, limit: LISTED_MAX }).catch(absent) : null;
  const own = usePoll(load, [name], isOwn ? INTERVAL_MS.administrator : undefined);
  return isOwn ? own : shared;
}

/** Whether a database exists; undefined until that is known. */
export function useExists(name: string | null) {
  const { call } = useAccount();
  async function load() {
    if (!name) return false;
    // Names are ASCII, so no other sorts between this text and the name.
    const after = `${name.slice(0, -1)}${String.fromCharCode(name.charCodeAt(name.length - 1) - 1)}~`;
    return (await call("GET /v1/databases", { limit: 1, after }))[0]?.name === name;
  }
  return usePoll(load, [name], INTERVAL_MS.administrator).data;
}

/** The findings that ask for action, in the cluster's order. */
export const problems = (findings: Finding[]) => findings.filter(({ severity }) => severity !== "advice");

export const worst = (findings: Finding[]) =>
  findings.find(({ severity }) => severity === "critical") ?? problems(findings)[0];
