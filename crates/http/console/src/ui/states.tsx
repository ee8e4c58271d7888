// What is shown instead of data: loading, empty and failed.
import type { ComponentChildren } from "preact";
import { visible } from "../text/bytes";
import { duration } from "../text/format";
import { type Poll, useStaleness } from "./hooks";
import type { Tone } from "./layout";
import { Prose } from "./prose";

export function Notice({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      {children}
    </div>
  );
}

export const Failure = ({ error }: { error?: string | null }) =>
  error ? <Notice tone="bad">{visible(error)}</Notice> : null;

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children && <div class="muted">{children}</div>}
    </div>
  );
}

export const Loading = () => (
  <div class="empty loading" role="status">
    <span class="spinner" /> Loading…
  </div>
);

/** The style sheet takes the colour out of everything that follows this notice. */
function Stale({ poll }: { poll: Poll<unknown> }) {
  const ageMs = useStaleness(poll);
  if (ageMs === undefined && poll.error === undefined) return null;
  return (
    <div class="notice warning stale" role="status">
      <span>
        <strong>This data is {ageMs === undefined ? "stale" : `${duration(ageMs)} old`}. </strong>
        <Prose text={poll.error ?? "The server is slow to answer."} />
      </span>
      <Retry poll={poll} />
    </div>
  );
}

const Retry = ({ poll }: { poll: Poll<unknown> }) => (
  <button type="button" class="small" onClick={poll.reload}>
    Retry
  </button>
);

/** Shows the data of a poll. After a failure the last data stays, with its age. */
export function Loaded<T>({ poll, children }: { poll: Poll<T>; children: (data: T) => ComponentChildren }) {
  const { data, error } = poll;
  if (data !== undefined) {
    return (
      <>
        <Stale poll={poll} />
        {children(data)}
      </>
    );
  }
  if (error === undefined) return <Loading />;
  return (
    <Notice tone="bad">
      <span>
        <Prose text={error} />
      </span>
      <Retry poll={poll} />
    </Notice>
  );
}

/** The server's warnings about a change. */
export const Warnings = ({ texts }: { texts: string[] }) => (
  <>
    {texts.map((text) => (
      <Notice tone="warning">
        <span>
          <Prose text={text} />
        </span>
      </Notice>
    ))}
  </>
);
