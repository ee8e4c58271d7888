// Links to the things that have a page. A user who may not open that page gets the plain name.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { useAccount } from "../api/account";
import type { Finding } from "../api/types";
import { link } from "../route";
import { type Bytes, escape, preview, visible } from "../text/bytes";
import { count, DASH } from "../text/format";
import { Prose } from "./prose";

const LINKS_FIRST = 6;
/** Escaped twice, a longer name could exceed the 2 MB that browsers allow in a URL. */
const LINKED_KEY_BYTES_MAX = 256 * 1024;

function ClusterLink({ href, children }: { href: string; children: ComponentChildren }) {
  return useAccount().isTenant ? (
    <>{children}</>
  ) : (
    <a class="nowrap" href={href}>
      {children}
    </a>
  );
}

export const shardTitle = (id: number) => (id === 0 ? "Meta shard" : `Shard ${id}`);

export const NodeLink = ({ id }: { id: number | null | undefined }) =>
  id == null ? <>{DASH}</> : <ClusterLink href={link("nodes", id)}>Node {id}</ClusterLink>;
export const ShardLink = ({ id }: { id: number }) => (
  <ClusterLink href={link("shards", id)}>{shardTitle(id)}</ClusterLink>
);
export const DatabaseLink = ({ name }: { name: string }) => <a href={link("databases", name)}>{visible(name)}</a>;

export const FindingLink = ({ finding: { id, title } }: { finding: Finding }) => (
  <a href={link("findings", null, { id })}>
    <Prose text={title} />
  </a>
);

export const keyLink = (database: string, name: Bytes) =>
  name.length > LINKED_KEY_BYTES_MAX ? undefined : link("data", database, { key: escape(name) });

export function KeyLink({ database, name }: { database: string; name: Bytes }) {
  const { isAdmin, session } = useAccount();
  const text = preview(name) || "(empty name)";
  return isAdmin || session.database === database ? <a href={keyLink(database, name)}>{text}</a> : <>{text}</>;
}

/** A thousand databases can share a shard, so only the first links are shown at once. `total` counts unlisted ones too. */
export function Links(props: { databases?: string[]; total?: number; nodes?: number[]; shards?: number[] }) {
  const { databases = [], total = 0, nodes = [], shards = [] } = props;
  const unlisted = Math.max(0, total - databases.length);
  const [showsAll, setShowsAll] = useState(false);
  const all = [
    ...nodes.map((id) => <NodeLink id={id} />),
    ...shards.map((id) => <ShardLink id={id} />),
    ...databases.map((name) => <DatabaseLink name={name} />),
  ];
  const shown = showsAll ? all : all.slice(0, LINKS_FIRST);
  return (
    <span>
      {all.length === 0 && DASH}
      {shown.map((item, at) => [at > 0 && ", ", item])}{" "}
      {shown.length < all.length && (
        <button type="button" class="link" onClick={() => setShowsAll(true)}>
          and {count(all.length - shown.length + unlisted)} more
        </button>
      )}
      {shown.length === all.length && unlisted > 0 && `and ${count(unlisted)} more`}
    </span>
  );
}
