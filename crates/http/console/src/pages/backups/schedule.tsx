// The schedule of backups, and the form that changes it.
import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import type { Backups, Schedule, ScheduleChange } from "../../api/types";
import { visible } from "../../text/bytes";
import { DASH, duration, exactSeconds, parseSeconds } from "../../text/format";
import { FormDialog } from "../../ui/dialog";
import { changed, SelectField, TextField } from "../../ui/fields";
import { Card, Facts } from "../../ui/layout";
import { NodeLink } from "../../ui/links";
import { Empty, Warnings } from "../../ui/states";
import { LABELS } from "./labels";

const FIRST = { destination: "", every: "1 d", at: "", keep: "7d,4w,12mo", archive: "7 d", encrypt: "" };

/** Until it is chosen, a new schedule leaves the encryption to the server. */
const ENCRYPTION_DEFAULT = ["", "If the nodes have a backup key"] as const;
const ENCRYPTION = [
  ["on", "With the nodes' backup key"],
  ["off", "Off"],
] as const;

type Draft = typeof FIRST;

const toDraft = ({ destination, every_ms, at, keep, archive_ms, key }: Schedule): Draft => ({
  destination,
  every: exactSeconds(every_ms / 1000),
  at: at ?? "",
  keep,
  archive: archive_ms ? exactSeconds(archive_ms / 1000) : "",
  encrypt: key == null ? "off" : "on",
});

function readSeconds(label: string, text: string): number {
  const seconds = parseSeconds(text);
  if (seconds === null) throw new Error(`${label} must be a whole number with the unit d, h, min or s.`);
  return seconds;
}

const toChange = ({ destination, every, at, keep, archive, encrypt }: Draft): ScheduleChange => ({
  destination: destination.trim(),
  every_seconds: readSeconds("The interval", every),
  at: at.trim() || null,
  keep: keep.trim(),
  archive_seconds: archive.trim() === "" ? 0 : readSeconds("The archive's window", archive),
  ...(encrypt !== "" && { encrypt: encrypt === "on" }),
});

function ScheduleDialog(props: { schedule?: Schedule | null; onChange: () => void; onClose: () => void }) {
  const { call } = useAccount();
  const [before] = useState(() => props.schedule && toDraft(props.schedule));
  const [draft, setDraft] = useState(before ?? FIRST);
  const [review, setReview] = useState<{ of: Draft; texts: string[] }>();
  const isReviewed = review?.of === draft;
  const bind = (field: keyof Draft) => ({
    value: draft[field],
    onChange: (value: string) => setDraft({ ...draft, [field]: value }),
  });

  /** The first attempt only shows the warnings, if there are any. */
  async function save() {
    const change = before ? changed(toChange(before), toChange(draft)) : toChange(draft);
    if (!isReviewed) {
      const { losses, warnings } = await call("PATCH /v1/backups/schedule", { body: { ...change, dry_run: true } });
      if (losses.length + warnings.length > 0) {
        setReview({ of: draft, texts: [...losses, ...warnings] });
        return "stay";
      }
    }
    await call("PATCH /v1/backups/schedule", { body: { ...change, accept_losses: isReviewed } });
    props.onChange();
  }

  return (
    <FormDialog
      title="Schedule of backups"
      action={isReviewed ? "Save anyway" : "Save"}
      danger={isReviewed}
      onSubmit={save}
      onClose={props.onClose}
    >
      <TextField label={LABELS.destination} hint={DESTINATION_HINT} code required autofocus {...bind("destination")} />
      <div class="field-grid">
        <TextField label="Interval" hint="Such as 6 h or 1 d" required {...bind("every")} />
        <TextField label="Time of day" hint="In UTC, such as 02:30" placeholder="Any" {...bind("at")} />
        <TextField label="Retention" hint="7d,4w keeps 7 daily and 4 weekly backups" required {...bind("keep")} />
        <TextField
          label="Archive of changes"
          hint="How far back any time can be restored"
          placeholder="Off"
          {...bind("archive")}
        />
      </div>
      <SelectField
        label={LABELS.encrypt}
        options={before ? ENCRYPTION : [ENCRYPTION_DEFAULT, ...ENCRYPTION]}
        {...bind("encrypt")}
      />
      {isReviewed ? <Warnings texts={review.texts} /> : <p class="muted">A backup begins when you save.</p>}
    </FormDialog>
  );
}

export const DESTINATION_HINT = "s3://BUCKET/PREFIX, or the path of a folder that all nodes share";

function Summary({ schedule, backups: { running, next_in_ms } }: { schedule: Schedule; backups: Backups }) {
  const next = next_in_ms == null ? DASH : `In ${duration(next_in_ms)}`;
  const current = running && (
    <>
      Running on <NodeLink id={running.node} /> for {duration(running.elapsed_ms)}
    </>
  );
  return (
    <Facts
      facts={{
        Destination: <code>{visible(schedule.destination)}</code>,
        Interval: `Every ${duration(schedule.every_ms)}${schedule.at ? ` at ${schedule.at} UTC` : ""}`,
        "Next backup": current ?? next,
        Retention: schedule.keep,
        "Archive of changes": schedule.archive_ms == null ? "Off" : `Kept for ${duration(schedule.archive_ms)}`,
        Encryption: schedule.key == null ? "Off" : `With the key ${schedule.key}`,
      }}
    />
  );
}

interface Props {
  backups: Backups;
  onChange: () => void;
  onRemove: (schedule: Schedule) => void;
}

export function ScheduleCard({ backups, onChange, onRemove }: Props) {
  const { call, isAdmin } = useAccount();
  const { schedule } = backups;
  const [dialog, setDialog] = useState<"edit" | "remove">();
  const close = () => setDialog(undefined);
  const actions = isAdmin && (
    <>
      {schedule && (
        <button type="button" onClick={() => setDialog("remove")}>
          Remove
        </button>
      )}
      <button type="button" onClick={() => setDialog("edit")}>
        {schedule ? "Edit schedule" : "Schedule backups"}
      </button>
    </>
  );
  return (
    <Card title="Schedule" actions={actions}>
      {schedule ? (
        <Summary schedule={schedule} backups={backups} />
      ) : (
        <Empty title="No backups are scheduled">
          With a schedule, the cluster makes and tests backups, and can restore a database to any time.
        </Empty>
      )}
      {dialog === "edit" && <ScheduleDialog schedule={schedule} onChange={onChange} onClose={close} />}
      {dialog === "remove" && schedule && (
        <FormDialog
          title="Remove the schedule"
          action="Remove"
          danger
          onSubmit={() => call("DELETE /v1/backups/schedule", {}).then(() => onRemove(schedule))}
          onClose={close}
        >
          <p>The cluster makes no more backups, and archives no more changes. The existing backups are kept.</p>
        </FormDialog>
      )}
    </Card>
  );
}
