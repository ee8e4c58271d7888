// The signed-in user, for the pages.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { usePoll } from "../ui/hooks";
import { request } from "./http";
import type { Session } from "./types";

export interface Account {
  token: string;
  session: Session;
}

export const AccountContext = createContext<Account | null>(null);

export function useAccount() {
  const { token, session } = useContext(AccountContext)!;
  return {
    token,
    session,
    isAdmin: session.role === "admin",
    isTenant: session.role === null,
    call: <T = void>(method: string, path: string, body?: unknown) => request<T>(token, method, path, body),
  };
}

/** Reads a resource, and again after each `intervalMs`. */
export function useResource<T>(path: string, intervalMs?: number) {
  const { call } = useAccount();
  return usePoll(() => call<T>("GET", path), [path], intervalMs);
}
