// An administrator cannot run commands in a tenant's database. To browse one, the console creates a short-lived token,
// which ends with the administrator's.
import { Store } from "../store";
import { ApiError, rejectedToken, request, scoped, tokenPath } from "./http";
import type { CreatedToken, Token } from "./types";

interface Grant extends CreatedToken {
  database: string;
}

const STORAGE_KEY = "meridian.grants";
const LABEL = "console";
const LIFETIME_SECONDS = 3600;

export const grants = new Store(JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "[]") as Grant[]);
grants.subscribe((all) => sessionStorage.setItem(STORAGE_KEY, JSON.stringify(all)));
rejectedToken.subscribe((token) => grants.set(grants.value.filter((grant) => grant.token !== token)));

export async function createGrant(adminToken: string, database: string) {
  const path = scoped(database, "tokens");
  const options = { label: LABEL, expires_in_seconds: LIFETIME_SECONDS, no_admin: true };
  const create = (body: object) => request<CreatedToken>(adminToken, "POST", path, body);
  const created = await create({ ...options, ends_with_creator: true }).catch((error: unknown) => {
    // During an upgrade, the cluster does not know the option yet.
    if (error instanceof ApiError && error.status === 400) return create(options);
    throw error;
  });
  grants.set([...grants.value, { ...created, database }]);

  // A tab that was closed without signing out leaves its token behind.
  const tokens = await request<Token[]>(adminToken, "GET", path).catch(() => []);
  const expired = tokens.filter(({ label, expires }) => label === LABEL && expires && Date.parse(expires) < Date.now());
  await Promise.allSettled(expired.map(({ id }) => request(adminToken, "DELETE", tokenPath(database, id))));
}

/** A token that cannot be revoked now still expires. */
export async function revokeGrants(adminToken: string) {
  const all = grants.value;
  await Promise.allSettled(all.map(({ database, id }) => request(adminToken, "DELETE", tokenPath(database, id))));
  grants.set([]);
}
