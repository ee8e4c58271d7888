//! What the tests of whole clusters are made of.
//!
//! Blocking and without a runtime: a test should read like what an operator and a client do, one thing after the other.
//! [`Cluster`] starts real processes and hurts them; [`Client`] speaks RESP; [`Load`] writes all the while and keeps
//! count of what was acknowledged; [`History`] records what clients saw, and [`check`] says whether it is linearizable.
//! [`check_lists`] says whether transactions are strictly serializable.
//! Nothing here knows the inside of a server: only the binary, its ports and its files.

mod address;
mod client;
mod cluster;
mod contents;
mod dev;
mod environment;
mod external;
mod history;
mod http;
mod linearize;
mod list_append;
mod load;
mod memory_group;
mod network;
mod paused_machine;
mod power_cuts;
mod preload;
mod process;
mod redis_server;
mod release;
mod seeds;
mod skip;
mod slow_sync;
mod tmpfs;
mod usage;
mod wait;
mod wall_clock;

pub use address::Addresses;
pub use client::{CallError, Client};
pub use cluster::{Cluster, Node, Setup, Shard, SharedTest, Status, binary, log_complaints, test_build};
pub use contents::{contents, fill, fill_with_string};
pub use dev::Dev;
pub use environment::{login, variable};
pub use external::{External, client_folder};
pub use history::{Event, History, Operation, Recorded};
pub use http::{HttpClient, HttpReply};
pub use linearize::{Verdict, check};
pub use list_append::{Anomaly, Dependency, ListCommand, ListTransaction, TransactionOutcome, check_lists};
pub use load::{Load, LoadOptions, LoadRecord, Write, WriteOutcome};
pub use memory_group::MemoryGroups;
pub use meridian_resp::{Value, write_command};
pub use network::Network;
pub use paused_machine::PausedMachine;
pub use power_cuts::PowerCuts;
pub use preload::can_preload;
pub use process::{Exit, Process};
pub use redis_server::RedisServer;
pub use release::Release;
pub use seeds::seeds;
pub use skip::{SKIP_REPORT_VARIABLE, skip};
pub use slow_sync::SlowSync;
pub use tmpfs::Tmpfs;
pub use usage::{allow_many_files, cpu_time, disk_traffic, memory, peak_memory};
pub use wait::{lasts, paced, until, within, within_every};
pub use wall_clock::WallClock;
