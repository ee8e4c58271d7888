// Which database a page is about. A tenant has no choice.
import { useAccount, useResource } from "../api/account";
import { chosenDatabase, navigate } from "../route";
import { type Option, SelectField } from "./fields";

interface Props {
  page: string;
  database: string | null;
  /** The page cannot show all databases at once. */
  single?: boolean;
}

function Picker({ page, database, single }: Props) {
  const names = useResource("GET /v1/databases", {}).data?.map(({ name }) => name) ?? [];
  const options: Option[] = database === null || names.includes(database) ? names : [database, ...names];
  function choose(name: string) {
    chosenDatabase.set(name || null);
    navigate(page, name);
  }
  return (
    <SelectField
      label="Database"
      value={database ?? ""}
      options={single ? options : [["", "All databases"], ...options]}
      onChange={choose}
    />
  );
}

export const DatabasePicker = (props: Props) => (useAccount().isTenant ? null : <Picker {...props} />);
