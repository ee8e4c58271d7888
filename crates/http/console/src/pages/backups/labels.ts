// The labels that the forms of backups have for the fields of the API.

export const LABELS = {
  as: "Name of the new database",
  at: "Time",
  destination: "Destination",
  encrypt: "Encryption",
  match: "Only keys that match",
  mode: "Restore into",
};

/** The server names the fields of the API, which a user of the console has never seen. */
export const withLabels = (text: string) =>
  text.replace(/`(\w+)`/g, (name, field: string) =>
    Object.hasOwn(LABELS, field) ? `"${LABELS[field as keyof typeof LABELS]}"` : name,
  );

/** For `catch`. */
export function throwWithLabels(error: unknown): never {
  throw error instanceof Error ? new Error(withLabels(error.message), { cause: error }) : error;
}
