// An administrator cannot run commands in a tenant's database. To browse one, the console creates a short-lived token,
// which ends with the administrator's.
import { Store } from "../store";
import { ApiError, rejectedToken } from "./http";
import { request } from "./routes";
import type { CreatedToken, NewToken } from "./types";

interface Grant extends CreatedToken {
  database: string;
}

const STORAGE_KEY = "meridian.grants";
const LABEL = "console";
const LIFETIME_SECONDS = 3600;

export const grants = new Store(JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "[]") as Grant[]);
grants.subscribe((all) => sessionStorage.setItem(STORAGE_KEY, JSON.stringify(all)));
rejectedToken.subscribe((token) => grants.set(grants.value.filter((grant) => grant.token !== token)));

const revoke = async (adminToken: string, name: string, id: string) =>
  request(adminToken, "DELETE /v1/databases/{name}/tokens/{id}", { name, id });

export async function createGrant(adminToken: string, database: string) {
  const options = { label: LABEL, expires_in_seconds: LIFETIME_SECONDS, no_admin: true };
  const create = (body: NewToken) => request(adminToken, "POST /v1/databases/{name}/tokens", { name: database, body });
  const created = await create({ ...options, ends_with_creator: true }).catch((error: unknown) => {
    // During an upgrade, the cluster does not know the option yet.
    if (error instanceof ApiError && error.status === 400) return create(options);
    throw error;
  });
  grants.set([...grants.value, { ...created, database }]);

  // A tab that was closed without signing out leaves its token behind.
  const tokens = await request(adminToken, "GET /v1/databases/{name}/tokens", { name: database }).catch(() => []);
  const expired = tokens.filter(({ label, expires }) => label === LABEL && expires && Date.parse(expires) < Date.now());
  await Promise.allSettled(expired.map(({ id }) => revoke(adminToken, database, id)));
}

/** A token that cannot be revoked now still expires. */
export async function revokeGrants(adminToken: string) {
  const all = grants.value;
  await Promise.allSettled(all.map(({ database, id }) => revoke(adminToken, database, id)));
  grants.set([]);
}
