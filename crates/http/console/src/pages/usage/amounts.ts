// What is metered, and how each amount is written.
import type { Amounts } from "../../api/types";
import { bytes, compact, money } from "../../text/format";

export interface Measure {
  field: keyof Amounts;
  title: string;
  format: (value: number | null | undefined) => string;
}

const gbHours = (value: number | null | undefined) => `${compact(value)}\u00a0GB\u2011h`;

/** There is a cost only with a price list, which gives the currency. */
export function measures(currency: string | null | undefined): Measure[] {
  const cost: Measure = { field: "cost", title: "Cost", format: (value) => money(value, currency) };
  return [
    ...(currency == null ? [] : [cost]),
    { field: "commands", title: "Commands", format: compact },
    { field: "input_bytes", title: "In", format: bytes },
    { field: "output_bytes", title: "Out", format: bytes },
    { field: "region_bytes", title: "Between regions", format: bytes },
    { field: "memory_gb_hours", title: "Memory", format: gbHours },
    { field: "storage_gb_hours", title: "Storage", format: gbHours },
  ];
}
