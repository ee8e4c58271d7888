// The parts of the management API's responses that the console reads. /v1/openapi.json describes them in full.

export interface Session {
  name: string;
  role: "admin" | "backup" | "view" | null;
  database: string | null;
  may_inspect: boolean;
  may_write: boolean;
  may_scan: boolean;
}

export interface Cluster {
  cluster: string;
  nodes: ClusterNode[];
  shards: Shard[];
  blockers: { text: string; remedy: string }[] | null;
  migrations: Migration[];
  round_trips: { from: number; to: number; ms: number }[];
}

export interface ClusterNode {
  id: number;
  region: string;
  zone: string;
  address: string;
  version: string;
  up: boolean;
  draining: boolean;
  drained: boolean;
  disk_full: boolean;
  uptime_ms: number | null;
}

export interface Shard {
  id: number;
  name: string;
  databases: string[];
  state: "ok" | "few_copies" | "few_regions" | "down" | "diverged";
  copies: number;
  copies_wanted: number;
  leader: number | null;
  term: number | null;
  keys: number | null;
  replicas: Replica[];
}

export interface Replica {
  node: number;
  state: "open" | "stopped" | "closed" | "unknown";
  voter: boolean;
  leader: boolean;
  lag: number | null;
}

export interface Migration {
  database: string;
  source: string;
  step: string;
  copied_keys: number;
  source_keys: number;
  problem?: string | null;
}

export interface Region {
  name: string;
  nodes: number;
}

export interface Findings {
  healthy: boolean;
  findings: {
    check: string;
    severity: "critical" | "warning" | "advice";
    subject: string;
    database: string | null;
    evidence: string;
    remedy: string;
  }[];
}

export interface Rates {
  commands_per_second: number;
  reads_per_second: number;
  writes_per_second: number;
  errors_per_second: number;
  throttled_per_second: number;
  evictions_per_second: number;
  connections_per_second: number;
  input_bytes_per_second: number;
  output_bytes_per_second: number;
  clients: number;
  p50_ms: number | null;
  p99_ms: number | null;
  hit_rate: number | null;
  memory_bytes: number;
  keys: number;
}

export interface Load {
  seconds: number;
  databases: (Rates & { name: string })[];
  nodes: NodeLoad[];
}

export interface NodeLoad {
  node: number;
  region: string;
  up: boolean;
  commands_per_second: number;
  clients: number;
  data_bytes: number;
  memory_limit_bytes: number;
  write_ms: { queue: number; sync: number; replication: number; apply: number } | null;
}

export interface KeyReference {
  database: string;
  key: string | null;
  key_base64: string | null;
}

export interface Activity {
  step_seconds: number;
  points: (Rates & { time_ms: number })[];
  shows_keys: boolean;
  slow_log: {
    time_ms: number;
    duration_us: number;
    database: string;
    command: string[];
    client: string;
    process: string;
  }[];
  hot_keys: (KeyReference & { calls_per_second: number; share: number })[];
  big_keys: (KeyReference & { number: number; type: string; bytes: number; elements: number })[];
  missing: string[];
}

export interface Limits {
  memory_bytes?: number;
  eviction?: string;
  connections?: number;
  commands_per_second?: number;
  burst?: number;
  commands_per_day?: number;
  request_bytes?: number;
  allowed_ips?: string[];
  archive?: boolean;
  rpo_seconds?: number;
  rto_seconds?: number;
  budget?: number;
  budget_throttle?: number;
}

export interface Placement {
  home: string | null;
  survive: "zone" | "region";
  read_regions: string[];
  voters: number;
  spread: number;
}

export interface Database {
  name: string;
  project?: string;
  mode: string;
  reads: string;
  limits: Limits;
  placement: Placement;
  slots: { shards: number; moving: number };
  usage: { memory_bytes: number; keys: number; connections: number; commands_per_second: number };
  endpoints: { redis: { url: string } | null; http: { url: string } | null };
}

export interface Token {
  id: string;
  access: "full" | "read-only";
  admin: boolean;
  label: string;
  created?: string | null;
  expires?: string | null;
  last_used?: string | null;
}

export interface CreatedToken {
  id: string;
  access: Token["access"];
  token: string;
}

export interface Explanation {
  latency: { region: string; write_ms: number | null; read_ms: number | null; follower_read_ms: number | null }[];
  failures: { loss: string; available: boolean; effect: string }[];
  cost: {
    copies: number;
    remote_copies: number;
    currency: string | null;
    per_gb_stored: number | null;
    per_gb_written: number | null;
  };
}

export interface Backups {
  schedule: {
    destination: string;
    every_ms: number;
    at: string | null;
    keep: string;
    key: string | null;
    archive_ms: number | null;
  } | null;
  running: { job: number; node: number; elapsed_ms: number } | null;
  next_in_ms: number | null;
  error: string | null;
  archive_error: string | null;
  archive_gap: boolean;
  databases: DatabaseBackups[];
}

export interface DatabaseBackups {
  name: string;
  backup: string | null;
  age_ms: number | null;
  test_ms: number | null;
  lag_ms: number | null;
  restorable_ms: [number, number] | null;
  last_open_ms: number | null;
  archive_gap: boolean;
  problems: string[];
  error: string | null;
}

export interface Amounts {
  commands: number;
  input_bytes: number;
  output_bytes: number;
  region_bytes: number;
  memory_gb_hours: number;
  storage_gb_hours: number;
  cost: number | null;
}

export interface Totals {
  total: Amounts;
  projected: Amounts | null;
}

export interface DatabaseUsage extends Totals {
  name: string;
  project: string;
  dropped: boolean;
  budget: number | null;
  periods: (Amounts & { start: string })[];
}

export interface Usage extends Totals {
  month: string;
  currency: string | null;
  projects: (Totals & { project: string })[];
  databases: DatabaseUsage[];
}

export interface Prices {
  currency: string;
  million_commands: number;
  input_gb: number;
  output_gb: number;
  region_gb: number;
  memory_gb_hour: number;
  storage_gb_hour: number;
}
