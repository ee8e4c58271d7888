// The database that is open in the data browser.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Commands } from "../../api/commands";
import type { Bytes } from "../../text/bytes";

export interface Connection {
  database: string;
  commands: Commands;
  mayWrite: boolean;
  mayScan: boolean;
  /** The token may call INFO. */
  mayInspect: boolean;
}

export const ConnectionContext = createContext<Connection | null>(null);
export const useConnection = () => useContext(ConnectionContext)!;

/** What the view of a value gets. */
export interface ValueProps {
  name: Bytes;
  /** Changes whenever the value must be read again. */
  version: number;
  onChange: () => void;
}
