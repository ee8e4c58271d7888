// The remedy of a finding, with a link to the button that does the same as its command.
import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import type { Finding } from "../../api/types";
import { link } from "../../route";
import { visible } from "../../text/bytes";
import { FormDialog } from "../../ui/dialog";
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

/** Gives a database the home that a finding advises. */
function SetHome({ database, home, survive }: { database: string; home: string; survive: "zone" | "region" }) {
  const { call } = useAccount();
  const [isAsking, setAsking] = useState(false);
  const title = `Make ${visible(home)} its home`;
  return (
    <>
      <button type="button" class="small" onClick={() => setAsking(true)}>
        {title}
      </button>
      {isAsking && (
        <FormDialog
          title={title}
          action="Move"
          onSubmit={async () => {
            await call("PATCH /v1/databases/{name}", { name: database, body: { placement: { home, survive } } });
          }}
          onClose={() => setAsking(false)}
        >
          <p>
            {visible(database)} stays in service while its data moves. It will survive the loss of a {survive}.
          </p>
        </FormDialog>
      )}
    </>
  );
}

export function Remedy({ finding }: { finding: Finding }) {
  const { isAdmin } = useAccount();
  const [href, text] = (isAdmin && buttonFor(finding)) || [];
  const [, home, survive] =
    (finding.check === "home_region" && /--home (.+) --survive (\w+)`/.exec(finding.remedy)) || [];
  return (
    <>
      <Prose text={finding.remedy} />{" "}
      {isAdmin && finding.database && home && (
        <SetHome database={finding.database} home={home} survive={survive === "region" ? "region" : "zone"} />
      )}{" "}
      {href && (
        <a class="nowrap" href={href}>
          {text}
        </a>
      )}
    </>
  );
}
