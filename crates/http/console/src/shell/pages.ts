// The pages, and which of them a user gets. The server checks each request again.
import type { ComponentType } from "preact";
import type { Session } from "../api/types";
import { ActivityPage } from "../pages/activity/page";
import { BackupsPage } from "../pages/backups/page";
import { NodePage } from "../pages/cluster/node";
import { ClusterPage } from "../pages/cluster/page";
import { ShardPage } from "../pages/cluster/shard";
import { DataPage } from "../pages/data/page";
import { DatabasesPage } from "../pages/databases/page";
import { FindingsPage } from "../pages/findings/page";
import { AuditPage } from "../pages/history/audit";
import { EventsPage } from "../pages/history/events";
import { ScalingPage } from "../pages/history/scaling";
import { SettingsPage } from "../pages/settings/page";
import { UsagePage } from "../pages/usage/page";
import type { Route } from "../route";
import type { IconName } from "../ui/icon";

export interface PageProps extends Route {
  /** The subject, except that a tenant always gets its own database. */
  database: string | null;
}

export interface Entry {
  name: string;
  title: string;
  View: ComponentType<PageProps>;
  isFor: (session: Session) => boolean;
  /** A page without an icon is not in the navigation. It is part of the cluster page, and its subject is a number. */
  icon?: IconName;
  /** Its link in the navigation leads to the chosen database. */
  isScoped?: boolean;
}

const administers = (session: Session) => session.role != null;
const isAdmin = (session: Session) => session.role === "admin";
const inspects = (session: Session) => administers(session) || session.may_inspect;
const runsCommands = (session: Session) => isAdmin(session) || session.database != null;

export const PAGES: Entry[] = [
  { name: "cluster", title: "Cluster", icon: "cluster", View: ClusterPage, isFor: administers },
  { name: "nodes", title: "Node", View: NodePage, isFor: administers },
  { name: "shards", title: "Shard", View: ShardPage, isFor: administers },
  { name: "databases", title: "Databases", icon: "databases", View: DatabasesPage, isFor: inspects },
  { name: "data", title: "Data browser", icon: "data", View: DataPage, isFor: runsCommands, isScoped: true },
  { name: "activity", title: "Activity", icon: "activity", View: ActivityPage, isFor: inspects, isScoped: true },
  { name: "findings", title: "Findings", icon: "findings", View: FindingsPage, isFor: inspects, isScoped: true },
  { name: "events", title: "Events", icon: "events", View: EventsPage, isFor: administers, isScoped: true },
  { name: "scaling", title: "Scaling", icon: "scaling", View: ScalingPage, isFor: administers },
  { name: "backups", title: "Backups", icon: "backups", View: BackupsPage, isFor: inspects, isScoped: true },
  { name: "usage", title: "Usage", icon: "usage", View: UsagePage, isFor: inspects, isScoped: true },
  { name: "audit", title: "Audit log", icon: "audit", View: AuditPage, isFor: isAdmin, isScoped: true },
  { name: "settings", title: "Settings", icon: "settings", View: SettingsPage, isFor: administers },
];
