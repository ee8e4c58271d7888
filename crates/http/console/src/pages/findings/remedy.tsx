// The remedy of a finding, with a link to the button that does the same as its command.
import { useAccount } from "../../api/account";
import type { Finding } from "../../api/types";
import { link } from "../../route";
import { Prose } from "../../ui/prose";

/** The page that has a button for a command of the remedy, and the text of the link. */
function buttonFor({ remedy, database, nodes }: Finding): [string, string] | undefined {
  const [node] = nodes;
  const buttons: [RegExp, string | false, string][] = [
    [/`meridian db alter/, !!database && link("databases", database), "Alter the database"],
    [/`meridian db (rotate|token)/, !!database && link("databases", database), "Manage its tokens"],
    [/`meridian node (drain|remove)/, node !== undefined && link("nodes", node), "Drain or remove the node"],
    [/`meridian backup (create|schedule)/, link("backups"), "Manage the backups"],
    [/`meridian prices/, link("usage"), "Set prices"],
    [/`meridian scaling set/, link("scaling"), "Change the mode"],
    [/`meridian (config set|admin token)|maxmemory/, link("settings"), "Change the settings"],
  ];
  const [, href, text] = buttons.find(([command, href]) => href && command.test(remedy)) ?? [];
  return href && text ? [href, text] : undefined;
}

export function Remedy({ finding }: { finding: Finding }) {
  const [href, text] = (useAccount().isAdmin && buttonFor(finding)) || [];
  return (
    <>
      <Prose text={finding.remedy} />{" "}
      {href && (
        <a class="nowrap" href={href}>
          {text}
        </a>
      )}
    </>
  );
}
