// Numbers, sizes and times for people. A missing value is a dash.

type Maybe = number | null | undefined;

export const DASH = "–";
const UNITS = ["B", "KB", "MB", "GB", "TB", "PB"];

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const threeDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const count = (value: Maybe) => (value == null ? DASH : whole.format(value));
export const plural = (value: Maybe, one: string, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;
export const percent = (share: Maybe) => (share == null ? DASH : `${decimal(share * 100)}%`);

export function decimal(value: Maybe): string {
  if (value == null) return DASH;
  if (value > 0 && value < 0.001) return "<0.001";
  return value >= 1000 ? whole.format(value) : threeDigits.format(Number(value.toFixed(3)));
}

export const compact = (value: Maybe) => (value != null && value >= 10_000 ? short.format(value) : decimal(value));

export function bytes(value: Maybe): string {
  if (value == null) return DASH;
  let unit = 0;
  while (unit < UNITS.length - 1 && value >= 1024 ** (unit + 1)) unit++;
  return `${decimal(value / 1024 ** unit)} ${UNITS[unit]}`;
}

/** A size that `parseBytes` reads back exactly. */
export function exactBytes(value: number): string {
  const unit = UNITS.findLastIndex((_, at) => value % 1024 ** at === 0);
  return `${value / 1024 ** unit} ${UNITS[unit]}`;
}

/** As in redis.conf and on the command line, "MB" is 1024² bytes and "M" a million. */
export function parseBytes(text: string): number | null {
  const match = /^(\d+(?:\.\d+)?)\s*(?:B|([KMGTP])(I?B?))?$/.exec(text.trim().toUpperCase());
  if (!match) return null;
  const [, amount, prefix = "", binary] = match;
  return Math.round(Number(amount) * (binary ? 1024 : 1000) ** UNITS.indexOf(`${prefix}B`));
}

export function milliseconds(value: Maybe): string {
  if (value == null) return DASH;
  return value >= 1000 ? `${decimal(value / 1000)} s` : `${decimal(Number(value.toFixed(2)))} ms`;
}

/** The two largest units, such as "3 h 20 min". */
export function duration(ms: Maybe): string {
  if (ms == null) return DASH;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const seconds = Math.round(ms / 1000);
  const parts = [
    [Math.floor(seconds / 86_400), "d"],
    [Math.floor(seconds / 3600) % 24, "h"],
    [Math.floor(seconds / 60) % 60, "min"],
    [seconds % 60, "s"],
  ] as const;
  const first = parts.findIndex(([amount]) => amount > 0);
  const shown = parts.slice(first, first + 2).filter(([amount]) => amount > 0);
  return shown.map(([amount, unit]) => `${count(amount)} ${unit}`).join(" ");
}

const SECONDS = { d: 86_400, h: 3600, min: 60, s: 1 };

/** A duration that `parseSeconds` reads back exactly. */
export function exactSeconds(seconds: number): string {
  const [unit, size] = Object.entries(SECONDS).find(([, size]) => seconds % size === 0) ?? ["s", 1];
  return `${seconds / size} ${unit}`;
}

/** A bare "m" is refused, because it could mean minutes or months. */
export function parseSeconds(text: string): number | null {
  const match = /^(\d{1,9})\s*(d|h|min|s)$/.exec(text.trim());
  return match ? Number(match[1]) * SECONDS[match[2] as keyof typeof SECONDS] : null;
}

/** The sum is unknown if one of its terms is. */
export const sum = (values: Maybe[]) =>
  values.reduce<number | null>((total, value) => (total === null || value == null ? null : total + value), 0);

/** The currency is the operator's own word, and need not be an ISO code. */
export function money(value: Maybe, currency: string | null | undefined): string {
  if (value == null) return DASH;
  const digits = value > 0 && value < 0.1 ? 4 : 2;
  const amount = value.toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: digits });
  return `${amount} ${currency ?? ""}`.trim();
}

/** Times are in UTC, as in the command line and the logs. */
export function dateTime(time: number | string | null | undefined): string {
  const date = new Date(time ?? NaN);
  return Number.isNaN(date.getTime()) ? DASH : `${date.toISOString().slice(0, -5).replace("T", " ")} UTC`;
}

export const clock = (ms: number) => new Date(ms).toISOString().slice(11, 19);

/** "slow_disk" becomes "Slow disk". */
export const sentenceCase = (name: string) => name.charAt(0).toUpperCase() + name.slice(1).replaceAll("_", " ");
