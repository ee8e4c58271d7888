// The cluster's findings, which every page shares. The console shows them, and never judges health itself.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { type Poll, usePoll } from "../ui/hooks";
import { useAccount } from "./account";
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

/** The findings that ask for action, in the cluster's order. */
export const problems = (findings: Finding[]) => findings.filter(({ severity }) => severity !== "advice");

export const worst = (findings: Finding[]) =>
  findings.find(({ severity }) => severity === "critical") ?? problems(findings)[0];

/** A list of the full length may have been shortened. */
export const affects = ({ database, databases }: Finding, name: string) =>
  database === name || databases.includes(name) || databases.length === LISTED_MAX;
