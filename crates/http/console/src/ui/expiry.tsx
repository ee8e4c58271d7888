// When a token ends.
import { dateTime } from "../text/format";
import { Badge } from "./layout";

/** The choices for a new token, in seconds. */
export const LIFETIMES = [
  ["", "Never"],
  ["3600", "In an hour"],
  ["86400", "In a day"],
  ["2592000", "In 30 days"],
  ["31536000", "In a year"],
] as const;

export function Expiry({ time }: { time: string | null | undefined }) {
  if (!time) return <>Never</>;
  return Date.parse(time) < Date.now() ? <Badge tone="warning">Expired</Badge> : <>{dateTime(time)}</>;
}
