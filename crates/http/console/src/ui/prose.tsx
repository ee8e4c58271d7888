import { visible } from "../text/bytes";

/** A sentence from the server, in which backticks enclose commands. */
export function Prose({ text }: { text: string }) {
  const parts = visible(text.replace(/^[a-z]+(?=[ ,]|$)/, (word) => word[0]!.toUpperCase() + word.slice(1))).split(
    /`([^`]+)`/,
  );
  return <>{parts.map((part, at) => (at % 2 === 1 ? <code>{part}</code> : part))}</>;
}
