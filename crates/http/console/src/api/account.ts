// The signed-in user, for the pages.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { usePoll } from "../ui/hooks";
import { type Inputs, request, type Route } from "./routes";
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
    isTenant: session.role == null,
    call: <R extends Route>(route: R, inputs: Inputs<R>) => request(token, route, inputs),
  };
}

/** Reads a resource, and again after each `intervalMs`. */
export function useResource<R extends Route & `GET ${string}`>(route: R, inputs: Inputs<R>, intervalMs?: number) {
  const { call } = useAccount();
  return usePoll(() => call(route, inputs), [route, JSON.stringify(inputs)], intervalMs);
}
