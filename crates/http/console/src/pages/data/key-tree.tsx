// The keys as a tree of their prefixes, which end with a colon. A prefix of one key gets no branch.
import { useMemo, useState } from "preact/hooks";
import type { Bytes } from "../../text/bytes";
import { count, plural } from "../../text/format";
import { prefixPattern } from "../../text/pattern";
import { usePoll } from "../../ui/hooks";
import { Icon } from "../../ui/icon";
import { Empty, Failure, Loading } from "../../ui/states";
import { useConnection } from "./context";
import { collator, describeKeys, KeyItem } from "./key-item";
import { type Search, useMatches } from "./matches";
import { PAGE_ROWS } from "./paging";

const SEPARATOR = ":";

/** The escaped text of a name, and its bytes. */
type Name = [string, Bytes];

interface Tree {
  selected: Bytes | null;
  opened: ReadonlySet<string>;
  onToggle: (prefix: string) => void;
  /** Shows the keys of a pattern in the list. */
  onList: (pattern: string) => void;
}

function split(names: Name[], prefix: string) {
  const folders = new Map<string, Name[]>();
  const leaves: Name[] = [];
  for (const name of names) {
    const end = name[0].indexOf(SEPARATOR, prefix.length);
    // A name that ends with the separator has nothing below it.
    if (end < 0 || end === name[0].length - 1) {
      leaves.push(name);
    } else {
      const folder = name[0].slice(0, end + 1);
      if (!folders.get(folder)?.push(name)) folders.set(folder, [name]);
    }
  }
  for (const [folder, inside] of folders) {
    if (inside.length === 1 && folders.delete(folder)) leaves.push(...inside);
  }
  const byName = ([a]: [string, unknown], [b]: [string, unknown]) => collator.compare(a, b);
  return { folders: [...folders].sort(byName), leaves: leaves.sort(byName) };
}

function Level({ names, prefix, ...tree }: Tree & { names: Name[]; prefix: string }) {
  const { commands } = useConnection();
  const { folders, leaves } = useMemo(() => split(names, prefix), [names]);
  const keys = usePoll(
    () =>
      describeKeys(
        commands,
        leaves.slice(0, PAGE_ROWS).map(([, name]) => name),
      ),
    [leaves],
  );
  const rest = Math.max(0, folders.length - PAGE_ROWS) + Math.max(0, leaves.length - PAGE_ROWS);
  return (
    <>
      {folders.slice(0, PAGE_ROWS).map(([folder, inside]) => (
        <li key={folder}>
          <button type="button" aria-expanded={tree.opened.has(folder)} onClick={() => tree.onToggle(folder)}>
            <Icon name="next" /> <span class="code">{folder.slice(prefix.length, prefix.length + 200)}</span>{" "}
            <small class="muted">{plural(inside.length, "key")}</small>
          </button>
          {tree.opened.has(folder) && (
            <ul>
              <Level {...tree} names={inside} prefix={folder} />
            </ul>
          )}
        </li>
      ))}
      {keys.data?.map((key) => (
        <KeyItem item={key} selected={tree.selected} skipped={prefix.length} />
      ))}
      {keys.error && (
        <li>
          <Failure error={keys.error} />
        </li>
      )}
      {rest > 0 && (
        <li>
          <button type="button" class="link" onClick={() => tree.onList(prefixPattern(prefix))}>
            {count(rest)} more: show as a list
          </button>
        </li>
      )}
    </>
  );
}

export function KeyTree(props: Pick<Tree, "selected" | "onList"> & { search: Search; version: number }) {
  const { search, version, ...tree } = props;
  const { names, state, error, resume } = useMatches(search, version);
  const all = useMemo(() => (state === "searching" ? [] : [...names]), [names, state]);
  const [opened, setOpened] = useState<ReadonlySet<string>>(new Set());

  function toggle(prefix: string) {
    const changed = new Set(opened);
    if (!changed.delete(prefix)) changed.add(prefix);
    setOpened(changed);
  }

  if (state === "searching") return <Loading />;
  return (
    <>
      <Failure error={error} />
      {all.length === 0 ? (
        <Empty title={state === "complete" ? "No key found" : "No key found so far"} />
      ) : (
        <ul class="keys" aria-label="Prefixes">
          <Level {...tree} names={all} prefix="" opened={opened} onToggle={toggle} />
        </ul>
      )}
      {state !== "complete" && (
        <div class="pager">
          <span class="muted">
            Only the first {plural(all.length, "key")}. {state === "full" && "A pattern finds the others."}
          </span>
          {state === "paused" && (
            <button type="button" class="small" onClick={resume}>
              Keep searching
            </button>
          )}
        </div>
      )}
    </>
  );
}
