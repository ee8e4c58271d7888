// Which database a page is about. A tenant has no choice.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../api/account";
import { chosenDatabase, navigate } from "../route";
import { type Option, SelectField, TextField } from "./fields";
import { useSettled } from "./hooks";

/** With more databases than this, a search narrows the choice. */
const CHOICES_MAX = 200;

interface Props {
  page: string;
  database: string | null;
  /** The page cannot show all databases at once. */
  single?: boolean;
  /** The part of the route that the choice keeps. */
  kept?: Record<string, string>;
}

function Picker({ page, database, single, kept }: Props) {
  const [search, setSearch] = useState("");
  const query = { limit: CHOICES_MAX, search: useSettled(search, 250) || null };
  const names = useResource("GET /v1/databases", query).data?.map(({ name }) => name) ?? [];
  const options: Option[] = database === null || names.includes(database) ? names : [database, ...names];
  function choose(name: string) {
    chosenDatabase.set(name || null);
    navigate(page, name, kept);
  }
  return (
    <>
      {(search !== "" || names.length === CHOICES_MAX) && (
        <TextField label="Find a database" placeholder="Name or project" value={search} onChange={setSearch} />
      )}
      <SelectField
        label="Database"
        value={database ?? ""}
        options={single ? options : [["", "All databases"], ...options]}
        onChange={choose}
      />
    </>
  );
}

export const DatabasePicker = (props: Props) => (useAccount().isTenant ? null : <Picker {...props} />);
