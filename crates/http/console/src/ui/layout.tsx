// The building blocks of a page.
import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";

export type Tone = "good" | "warning" | "bad" | "info" | "neutral";

interface Section {
  title: string;
  note?: ComponentChildren;
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

export function Page({ title, state, note, actions, children }: Section & { state?: ComponentChildren }) {
  return (
    <>
      <header class="page-header">
        <div>
          <div class="actions">
            <h1>{title}</h1>
            {state}
          </div>
          {note && <p class="muted">{note}</p>}
        </div>
        <div class="actions">{actions}</div>
      </header>
      {children}
    </>
  );
}

export function Card({ title, note, actions, children }: Section) {
  const id = useId();
  return (
    <section class="card" aria-labelledby={id}>
      <header>
        <div>
          <h2 id={id}>{title}</h2>
          {note && <p class="muted">{note}</p>}
        </div>
        <div class="actions">{actions}</div>
      </header>
      {children}
    </section>
  );
}

export function Tile({
  label,
  value,
  note,
  tone,
}: {
  label: string;
  value: string;
  note?: ComponentChildren;
  tone?: Tone;
}) {
  return (
    <div class="tile" role="group" aria-label={label}>
      <span class="muted">{label}</span>
      <strong class={tone}>{value}</strong>
      {note && <small class="muted">{note}</small>}
    </div>
  );
}

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ComponentChildren }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Facts({ facts, wide }: { facts: Record<string, ComponentChildren>; wide?: boolean }) {
  return (
    <dl class={wide ? "facts wide" : "facts"}>
      {Object.entries(facts).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** How much of a limit is used. It has one colour: a full cache is healthy, and only findings say otherwise. */
export function Meter({ share, label }: { share: number; label: string }) {
  const percent = Math.min(100, Math.round(share * 100));
  return (
    <span class="meter info" role="meter" aria-label={label} aria-valuenow={percent}>
      <span style={{ width: `${percent}%` }} />
    </span>
  );
}
