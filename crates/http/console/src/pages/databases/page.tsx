import { DatabaseDetails } from "./details";
import { DatabaseList } from "./list";

export function DatabasesPage({ database }: { database: string | null }) {
  return database === null ? <DatabaseList /> : <DatabaseDetails key={database} name={database} />;
}
