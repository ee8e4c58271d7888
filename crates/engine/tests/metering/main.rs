//! Compares the CPU time and the memory of every command with the units of work that it was charged.
//!
//! The calls come from the grammar in the command table ([`calls`]), so a new command is covered without a line here.
//! Each runs against large states ([`states`]), alone and in a script's loop, with and without observers. The times are
//! relative to a loop of the cheapest commands in the same build, so they do not depend on the machine's speed.
//!
//! `MERIDIAN_METERING=XREAD` tries only the commands whose names begin with that word, and `--nocapture` prints the
//! highest ratios.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test may stop where it fails, and print its figures"
)]
#![expect(clippy::disallowed_methods, reason = "a test may look at the environment")]

mod calls;
mod probe;
mod shard;
mod states;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use calls::{Call, Generator};
use meridian_command::{CommandSpec, EngineCommand, rows};
use shard::{BUDGET, Measured, Shard};
use states::{STATES, State};

/// A unit of any command may take this many times as long as a unit of the cheapest ones.
const TIME_RATIO_MAX: f64 = 16.0;
/// The floor of the reference unit, in nanoseconds. A faster processor does not speed up the commands that wait for memory.
const UNIT_NS_MIN: f64 = 4.0;
/// Bytes that a command may allocate per unit, including those that it frees again.
const BYTES_PER_UNIT_MAX: f64 = 512.0;
/// Bytes that a command may hold at once: eight times the limit of its reply, which a growing buffer exceeds.
const PEAK_BYTES_MAX: usize = 256 << 20;
/// The work of an entry besides its commands.
const ENTRY_UNITS: f64 = 2000.0;
/// Random calls of each command and state in the long test, which also makes plain ones.
const LONG_SAMPLES: usize = 24;
/// Calls in a script's loop.
const ROUNDS: usize = 24;
/// Other work on the machine disturbs some measurements, so every call is measured this often, and its lowest time counts.
const PASSES: usize = 3;

/// Commands that the generator never calls in a way that succeeds.
const ALWAYS_REFUSED: [&str; 3] = ["SCRIPT|KILL", "FUNCTION|KILL", "PFSELFTEST"];

#[derive(Default)]
struct Judge {
    /// Nanoseconds per unit of the cheapest commands.
    unit_ns: f64,
    findings: Vec<String>,
    /// The lowest time and the highest allocation of each call, as a share of their limits.
    shares: BTreeMap<String, (f64, f64)>,
    answered: BTreeSet<&'static str>,
    refusals: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Alone,
    Loop,
}

impl Judge {
    fn new() -> Judge {
        let mut shard = Shard::new(&STATES[0]);
        let cheap = vec![vec![b"EXISTS".to_vec(), b"absent".to_vec()]; 1000];
        let per_unit = |measured: Measured| measured.nanoseconds / measured.units as f64;
        let unit_ns = (0..10).map(|_| per_unit(shard.in_script(&cheap))).fold(f64::INFINITY, f64::min);
        Judge { unit_ns: unit_ns.max(UNIT_NS_MIN), ..Judge::default() }
    }

    /// Runs a call, and returns its time and its allocation as shares of their limits.
    fn measure(&mut self, shard: &mut Shard, call: &Call, form: Form) -> (f64, f64, Measured) {
        shard.repair();
        let (measured, credit_ns, credit_bytes) = match form {
            // One command may pass over its data once, to free, index or move it. Building the data has paid for that.
            // A long string takes hardly any time to build, but costs a unit for 8 bytes like all data.
            Form::Alone => {
                let paid_ns = (shard.built_bytes() / 8) as f64 * self.unit_ns;
                (shard.alone(&call.words(0)), paid_ns.max(shard.built_ns() / 4.0), 2 * shard.built_bytes())
            }
            // The first loop takes those passes.
            Form::Loop => {
                let rounds = call.rounds(ROUNDS);
                shard.in_script(&call.in_loop(0..rounds));
                (shard.in_script(&call.in_loop(rounds..2 * rounds)), 0.0, 0)
            }
        };
        let units = measured.units as f64 + ENTRY_UNITS;
        let time = (measured.nanoseconds - credit_ns) / (TIME_RATIO_MAX * self.unit_ns * units);
        let bytes = measured.allocated.saturating_sub(credit_bytes) as f64 / (BYTES_PER_UNIT_MAX * units);
        (time, bytes, measured)
    }

    /// Returns false if the call breaks a rule.
    fn judge(&mut self, shard: &mut Shard, call: &Call, form: Form) -> bool {
        let (time, bytes, measured) = self.measure(shard, call, form);
        let title = format!("{call} ({form:?}, {})", shard.title());
        let mut faults = String::new();
        if bytes >= 1.0 {
            write!(faults, " allocates {:.0} bytes per unit;", bytes * BYTES_PER_UNIT_MAX).unwrap();
        }
        if measured.peak > PEAK_BYTES_MAX {
            write!(faults, " holds {} MB;", measured.peak >> 20).unwrap();
        }
        // Replies and added data are charged after the command, by their bytes.
        if measured.units > 2 * (BUDGET + measured.peak as u64) {
            write!(faults, " goes on for {} budgets;", measured.units / BUDGET).unwrap();
        }
        if form == Form::Alone && measured.is_over_budget() {
            self.refusals += 1;
            if call.spec.is_write() && shard.changes_although_refused(&call.words(0)) {
                faults.push_str(" exceeds its budget, but has an effect;");
            }
        }
        if !measured.reply.starts_with(b"-") && form == Form::Alone {
            self.answered.insert(call.spec.name);
        }
        if !faults.is_empty() {
            let finding = format!("{title}:{faults} {} units", measured.units);
            // A faulty command may keep the run from ending.
            println!("{finding}");
            self.findings.push(finding);
        }
        let shares = self.shares.entry(title).or_insert((time, bytes));
        *shares = (shares.0.min(time), shares.1.max(bytes));
        faults.is_empty()
    }

    /// Tries up to `samples` different calls of every command that works on a state.
    fn try_state(&mut self, state: &'static State, samples: usize) {
        let mut shard = Shard::new(state);
        for spec in chosen_commands().filter(|spec| state.concerns(spec)) {
            let mut generator = Generator::new(spec, state, &shard);
            // Commands for keys of any type meet every state, so each state gets fewer of their calls.
            let samples = if state.groups.contains(&spec.group) { samples } else { samples / 8 };
            let mut calls: BTreeSet<Call> = (0..samples).map(|_| generator.call()).collect();
            if samples >= LONG_SAMPLES {
                calls.extend(generator.plain_calls());
            }
            let forms = if is_of_engine(spec) { &[Form::Alone, Form::Loop][..] } else { &[Form::Loop] };
            calls.iter().enumerate().all(|(at, call)| {
                shard.observe(at % 2 == 0);
                forms.iter().all(|form| self.judge(&mut shard, call, *form))
            });
        }
    }

    fn assert_sound(mut self) {
        println!(
            "{} measurements, {} refusals, {:.1} ns per unit",
            self.shares.len(),
            self.refusals,
            self.unit_ns
        );
        let mut shares: Vec<_> = self.shares.into_iter().collect();
        shares.sort_by(|(_, one), (_, other)| other.0.total_cmp(&one.0));
        for (title, (time, _)) in shares.iter().take(10) {
            println!("time ratio {:.1}: {title}", time * TIME_RATIO_MAX);
        }
        shares.sort_by(|(_, one), (_, other)| other.1.total_cmp(&one.1));
        for (title, (_, bytes)) in shares.iter().take(5) {
            println!("{:.0} bytes per unit: {title}", bytes * BYTES_PER_UNIT_MAX);
        }
        for (title, (time, _)) in shares.iter().filter(|(_, (time, _))| *time >= 1.0) {
            self.findings.push(format!("{title}: takes {:.0} times as long per unit", time * TIME_RATIO_MAX));
        }
        assert!(self.findings.is_empty(), "{}", self.findings.join("\n"));
    }
}

/// All commands that clients can call.
fn commands() -> impl Iterator<Item = &'static CommandSpec> {
    rows().filter(|spec| !spec.is_container() && !spec.is_internal())
}

/// The commands that `MERIDIAN_METERING` chooses.
fn chosen_commands() -> impl Iterator<Item = &'static CommandSpec> {
    let prefix = std::env::var("MERIDIAN_METERING").unwrap_or_default();
    commands().filter(move |spec| spec.name.starts_with(&prefix))
}

/// Whether a shard executes the command itself. The others reach it only from scripts.
fn is_of_engine(spec: &CommandSpec) -> bool {
    EngineCommand::ALL.iter().any(|command| command.spec().name == spec.name)
}

fn judge_all(samples: usize) -> Judge {
    probe::keep_freed_pages();
    let mut judge = Judge::new();
    for _ in 0..PASSES {
        for state in STATES.iter() {
            judge.try_state(state, samples);
        }
    }
    judge
}

#[test]
fn every_group_of_commands_has_a_large_state() {
    let has_state = |spec: &CommandSpec| STATES.iter().any(|state| state.groups.contains(&spec.group));
    let missing = commands().filter(|spec| is_of_engine(spec) && !has_state(spec));
    assert_eq!(missing.map(|spec| spec.name).collect::<Vec<_>>(), [""; 0]);
}

mod timed {
    use super::*;

    #[test]
    fn a_sample_of_calls_is_charged_for_its_time_and_memory() {
        judge_all(2).assert_sound();
    }

    #[test]
    fn every_command_is_charged_for_its_time_and_memory() {
        let judge = judge_all(LONG_SAMPLES);
        let names = chosen_commands().filter(|spec| is_of_engine(spec)).map(|spec| spec.name);
        let unanswered =
            names.filter(|name| !judge.answered.contains(name) && !ALWAYS_REFUSED.contains(name));
        let unanswered: Vec<&str> = unanswered.collect();
        let refusals = judge.refusals;
        judge.assert_sound();
        assert!(unanswered.is_empty(), "only ever answered by errors: {unanswered:?}");
        if std::env::var_os("MERIDIAN_METERING").is_none() {
            assert!(refusals > 0, "no call has reached a budget");
        }
    }
}
