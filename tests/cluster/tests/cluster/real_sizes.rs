//! Real libraries with large backlogs and caches, within the default budgets: they must leave the same data as in a Redis.
//!
//! A case has `ONE_SHARD` if it is too slow on four: it takes minutes there, or a call outlasts the default `command_timeout`.

mod case;
mod data;
mod growth;
mod on_disk;
mod regions;
mod search;

use anyhow::Result;

use self::case::{Case, Program};

const ONE_SHARD: &[u32] = &[1];
const ONE_AND_FOUR_SHARDS: &[u32] = &[1, 4];

const BULLMQ: Program =
    Program { interpreter: "node", file: "bullmq.cjs", probe: ["-e", "require('bullmq')"] };
const SIDEKIQ: Program =
    Program { interpreter: "ruby", file: "sidekiq.rb", probe: ["-e", "require 'sidekiq'"] };
const LARAVEL: Program = Program {
    interpreter: "php",
    file: "laravel.php",
    probe: ["-r", "require 'Illuminate/autoload.php'; new Redis();"],
};
const SYMFONY: Program = Program {
    interpreter: "php",
    file: "symfony.php",
    probe: ["-r", "require 'Symfony/Component/Cache/autoload.php'; new Redis();"],
};

#[test]
fn bullmq_jobs_fall_due_and_are_drained() -> Result<()> {
    Case::new(BULLMQ, ONE_SHARD).run(&["schedule fall_due", "drain"])
}

#[test]
fn bullmq_trims_completed_jobs() -> Result<()> {
    Case::new(BULLMQ, ONE_SHARD).run(&["complete trim"])
}

#[test]
fn bullmq_retries_failed_jobs() -> Result<()> {
    Case::new(BULLMQ, ONE_AND_FOUR_SHARDS).run(&["fail retry"])
}

#[test]
fn sidekiq_jobs_fall_due_and_are_drained() -> Result<()> {
    Case::new(SIDEKIQ, ONE_AND_FOUR_SHARDS).run(&["schedule fall_due enqueue delete_oldest", "drain"])
}

#[test]
fn sidekiq_retries_jobs_and_trims_dead_ones() -> Result<()> {
    Case::new(SIDEKIQ, ONE_AND_FOUR_SHARDS).run(&["fail_jobs retry_jobs bury trim"])
}

/// With replicas, which run the long script too.
#[test]
fn laravel_jobs_fall_due() -> Result<()> {
    Case::new(LARAVEL, ONE_SHARD).nodes(3).run(&["schedule fall_due"])
}

#[test]
fn laravel_jobs_with_long_similar_payloads_fall_due() -> Result<()> {
    Case::new(LARAVEL, ONE_SHARD).run(&["schedule_long fall_due_long"])
}

#[test]
fn laravel_retries_the_jobs_of_dead_workers() -> Result<()> {
    Case::new(LARAVEL, ONE_SHARD).run(&["abandon retry"])
}

#[test]
fn laravel_drains_a_queue() -> Result<()> {
    Case::new(LARAVEL, ONE_AND_FOUR_SHARDS).run(&["schedule drain"])
}

#[test]
fn laravel_flushes_a_cache_by_tag() -> Result<()> {
    Case::new(LARAVEL, ONE_AND_FOUR_SHARDS).run(&["fill_cache flush_tag"])
}

#[test]
fn symfony_flushes_a_cache_by_prefix() -> Result<()> {
    Case::new(SYMFONY, ONE_AND_FOUR_SHARDS).run(&["fill flush_prefix"])
}

#[test]
fn symfony_flushes_a_cache_by_tag() -> Result<()> {
    Case::new(SYMFONY, ONE_SHARD).run(&["fill_tagged flush_tag"])
}

#[test]
fn a_script_flushes_a_cache_by_prefix() -> Result<()> {
    Case::new(SYMFONY, ONE_SHARD).run(&["fill flush_prefix_in_script"])
}
