import { asBytes, asList, asText, type Reply } from "../../api/resp";
import { preview } from "../../text/bytes";
import { DASH } from "../../text/format";
import { usePoll } from "../../ui/hooks";
import { Failure } from "../../ui/states";
import { Table } from "../../ui/table";
import { useConnection, type ValueProps } from "./context";
import { PAGE_ROWS } from "./paging";

function field(group: Reply[], name: string): string {
  const value = group[group.findIndex((item, at) => at % 2 === 0 && asText(item) === name) + 1];
  return value == null ? DASH : preview(asBytes(value));
}

export function ConsumerGroups({ name, version }: ValueProps) {
  const { commands } = useConnection();
  const { data, error } = usePoll(
    async () => asList(await commands.run("XINFO", "GROUPS", name)).map(asList),
    [],
    undefined,
    version,
  );
  if (!data?.length) return <Failure error={error} />;
  return (
    <Table
      label="Consumer groups"
      rows={data.slice(0, PAGE_ROWS)}
      columns={[
        { title: "Consumer group", kind: "code", cell: (group) => field(group, "name") },
        { title: "Last delivered", kind: "code", cell: (group) => field(group, "last-delivered-id") },
        { title: "Consumers", kind: "number", cell: (group) => field(group, "consumers") },
        { title: "Pending", kind: "number", cell: (group) => field(group, "pending") },
        { title: "Lag", kind: "number", cell: (group) => field(group, "lag") },
      ]}
    />
  );
}
