// What is shown instead of data: loading, empty and failed.
import type { ComponentChildren } from "preact";
import { visible } from "../text/bytes";
import type { Poll } from "./hooks";
import type { Tone } from "./layout";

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

/** Shows the data of a poll. After a failure the last data stays, marked as stale. */
export function Loaded<T>({ poll, children }: { poll: Poll<T>; children: (data: T) => ComponentChildren }) {
  const { data, error, reload } = poll;
  return (
    <>
      {error !== undefined && (
        <Notice tone={data === undefined ? "bad" : "warning"}>
          <span>
            {data !== undefined && <strong>This data is stale. </strong>}
            {visible(error)}
          </span>
          <button type="button" class="small" onClick={reload}>
            Retry
          </button>
        </Notice>
      )}
      {data !== undefined ? children(data) : error === undefined && <Loading />}
    </>
  );
}
