import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { isOutcomeUnknown, messageOf } from "../../api/http";
import { ReplyError } from "../../api/resp";
import { type Bytes, decode, visible } from "../../text/bytes";
import { printReply, printReport } from "../../text/reply";
import { splitWords } from "../../text/words";
import { ConfirmDialog } from "../../ui/dialog";
import { Form } from "../../ui/fields";
import { useAction } from "../../ui/hooks";
import { Card } from "../../ui/layout";
import { useConnection } from "./context";

const ENTRIES_KEPT = 50;
/** These destroy more than the keys that they name. */
const DESTRUCTIVE = /^(FLUSHALL|FLUSHDB|SWAPDB|SHUTDOWN|FUNCTION (FLUSH|RESTORE)|ACL DELUSER)( |$)/;
const REPORTS = /^(INFO|LOLWUT|(LATENCY|MEMORY) DOCTOR|CLIENT (LIST|INFO)|CLUSTER (INFO|NODES))( |$)/;

interface Entry {
  line: string;
  output: string;
  isError: boolean;
}

const commandName = (words: Bytes[]) => words.slice(0, 2).map(decode).join(" ").toUpperCase();

export function CommandLine({ onRun }: { onRun: () => void }) {
  const { commands, database } = useConnection();
  const [line, setLine] = useState("");
  // Commands can hold secrets, so the history is never stored.
  const [entries, setEntries] = useState<Entry[]>([]);
  const [stepsBack, setStepsBack] = useState(0);
  const [unconfirmed, setUnconfirmed] = useState<Bytes[]>();
  const { run, isBusy } = useAction();
  const log = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => log.current?.scrollTo(0, log.current.scrollHeight), [entries]);

  function record(output: string, isError: boolean) {
    setEntries((old) => [...old, { line, output, isError }].slice(-ENTRIES_KEPT));
    setLine((current) => (current === line ? "" : current));
    setStepsBack(0);
  }

  function fail(error: unknown) {
    const doubt = isOutcomeUnknown(error) ? " The command may have been executed." : "";
    record(`(error) ${visible(messageOf(error))}${doubt}`, true);
  }

  async function execute(words: Bytes[]) {
    const [reply = null] = await commands.pipeline([words]);
    record((REPORTS.test(commandName(words)) ? printReport : printReply)(reply), reply instanceof ReplyError);
    onRun();
  }

  async function submit() {
    const words = splitWords(line);
    if (DESTRUCTIVE.test(commandName(words))) setUnconfirmed(words);
    else if (words.length > 0) await execute(words);
  }

  function recall(event: KeyboardEvent) {
    const steps = stepsBack + ({ ArrowUp: 1, ArrowDown: -1 }[event.key] ?? NaN);
    if (!(steps >= 0 && steps <= entries.length)) return;
    event.preventDefault();
    setStepsBack(steps);
    setLine(entries[entries.length - steps]?.line ?? "");
  }

  const clear = entries.length > 0 && (
    <button type="button" class="small" onClick={() => setEntries([])}>
      Clear
    </button>
  );
  return (
    <Card
      title="Command line"
      note="Quotes work as in redis-cli. The up arrow recalls earlier commands."
      actions={clear}
    >
      <div class="terminal code">
        <div ref={log} role="log" aria-label="Replies" tabIndex={entries.length > 0 ? 0 : undefined}>
          {entries.map((entry) => (
            <div key={entry}>
              <div class="muted clamped">
                {database}&gt; {visible(entry.line)}
              </div>
              <pre class={entry.isError ? "bad" : undefined}>{entry.output}</pre>
            </div>
          ))}
        </div>
        <Form onSubmit={() => run(() => submit().catch(fail))}>
          <span class="muted">{database}&gt;</span>
          <input
            aria-label="Command"
            placeholder="GET greeting"
            spellcheck={false}
            autocomplete="off"
            autocapitalize="off"
            value={line}
            onInput={(event) => setLine(event.currentTarget.value)}
            onKeyDown={recall}
          />
          <button class="small" aria-busy={isBusy}>
            Run
          </button>
        </Form>
      </div>
      {unconfirmed && (
        <ConfirmDialog
          title="Run a destructive command"
          action="Run"
          database={database}
          onSubmit={() => execute(unconfirmed)}
          onClose={() => setUnconfirmed(undefined)}
        >
          <code>{visible(line)}</code> cannot be undone.
        </ConfirmDialog>
      )}
    </Card>
  );
}
