// Who is signed in. The token is in sessionStorage and never in a cookie, so no other site can make use of it.
import { revokeGrants } from "./api/grants";
import { ApiError, messageOf, rejectedToken } from "./api/http";
import { request } from "./api/routes";
import type { Session } from "./api/types";
import { chosenDatabase } from "./route";
import { Store } from "./store";

export type Login =
  | { state: "checking" }
  | { state: "out"; reason?: string }
  | { state: "unreachable" | "refused"; reason: string }
  | { state: "in"; token: string; session: Session };

const STORAGE_KEY = "meridian.token";

export const login = new Store<Login>({ state: "checking" });

/** The token of the link that opened the page, until the server has judged it. */
let offered: string | null = null;

export type Offer = { token: string; session: Session } | { error: string };

/** The token of a link that was opened during another login, which it replaces only if the user agrees. */
export const offer = new Store<Offer | null>(null);

export async function signIn(token: string) {
  const session = await request(token, "GET /v1/session", {});
  sessionStorage.setItem(STORAGE_KEY, token);
  login.set({ state: "in", token, session });
}

export async function signOut() {
  const token = sessionStorage.getItem(STORAGE_KEY);
  if (token !== null) await revokeGrants(token);
  forget();
}

/** Ends the login, and continues as the link would have in a new tab. */
export async function switchUser(token: string) {
  await signOut();
  offered = token;
  login.set({ state: "checking" });
  await resumeLogin();
}

function forget(reason?: string) {
  offer.set(null);
  chosenDatabase.set(null);
  sessionStorage.clear();
  login.set({ state: "out", reason });
}

async function makeOffer(token: string) {
  try {
    offer.set({ token, session: await request(token, "GET /v1/session", {}) });
  } catch (error) {
    offer.set({ error: messageOf(error) });
  }
}

/** The stored token goes first: a link must not replace a login that works. */
export async function resumeLogin() {
  const tokens = [sessionStorage.getItem(STORAGE_KEY), offered].filter((token) => token !== null);
  for (const token of tokens) {
    try {
      await signIn(token);
      if (offered !== null && offered !== token) void makeOffer(offered);
      offered = null;
      return;
    } catch (error) {
      const status = error instanceof ApiError ? error.status : 0;
      // Only 401 says that the token is invalid. A quota or an allow-list refuses a valid one.
      const state = status >= 400 && status < 500 ? "refused" : "unreachable";
      if (status !== 401) return login.set({ state, reason: messageOf(error) });
    }
  }
  offered = null;
  forget(tokens.length > 0 ? "The token is no longer valid." : undefined);
}

function takeTokenFromUrl(): boolean {
  if (!location.hash.startsWith("#token=")) return false;
  offered = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("token");
  history.replaceState(null, "", location.pathname);
  return true;
}

export function startLogin() {
  rejectedToken.subscribe((token) => {
    if (login.value.state === "in" && login.value.token === token) forget("The token is no longer valid.");
  });
  addEventListener("hashchange", () => {
    if (takeTokenFromUrl()) void resumeLogin();
  });
  takeTokenFromUrl();
  void resumeLogin();
}
