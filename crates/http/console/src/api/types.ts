// Short names for parts of the generated types.
import type { Body, Result } from "./routes";

export type Session = Result<"GET /v1/session">;

export type Cluster = Result<"GET /v1/cluster">;
export type ClusterNode = Cluster["nodes"][number];
export type Shard = Cluster["shards"][number];
export type Replica = Shard["replicas"][number];
export type Region = Result<"GET /v1/regions">[number];
export type Setting = Result<"GET /v1/settings">[number];
export type Administrator = Result<"GET /v1/administrators">[number];

export type Findings = Result<"GET /v1/findings">;
export type Finding = Findings["findings"][number];
export type Mute = Result<"GET /v1/mutes">[number];
export type ScalingDecision = Result<"GET /v1/scaling">["decisions"][number];
export type ClusterEvent = Result<"GET /v1/events">[number];
export type AuditRecord = Result<"GET /v1/audit">["records"][number];

export type Load = Result<"GET /v1/load">;
export type NodeLoad = Load["nodes"][number];
export type Activity = Result<"GET /v1/activity">;
export type ActivityPoint = Activity["points"][number];
export type KeyReference = Pick<Activity["hot_keys"][number], "database" | "key_base64">;

export type Database = Result<"GET /v1/databases/{name}">;
export type CreatedDatabase = Result<"POST /v1/databases">;
export type DatabaseChange = Body<"PATCH /v1/databases/{name}">;
export type Limits = Database["limits"];
export type Placement = Database["placement"];
export type Explanation = Result<"POST /v1/explain">;
export type Token = Result<"GET /v1/databases/{name}/tokens">[number];
export type NewToken = Body<"POST /v1/databases/{name}/tokens">;
export type CreatedToken = Result<"POST /v1/databases/{name}/tokens">;

export type Backups = Result<"GET /v1/backups">;
export type DatabaseBackups = Backups["databases"][number];
export type Schedule = NonNullable<Backups["schedule"]>;
export type ScheduleChange = Body<"PATCH /v1/backups/schedule">;
export type Backup = Result<"GET /v1/backups/list">[number];
export type Flush = Result<"GET /v1/backups/flushes">[number];
export type Restore = Body<"POST /v1/databases/{name}/restore">;
export type Job = Result<"GET /v1/jobs/{id}">;

export type Usage = Result<"GET /v1/usage">;
export type DatabaseUsage = Usage["databases"][number];
export type Amounts = Usage["total"];
export type Prices = Result<"GET /v1/prices">;
