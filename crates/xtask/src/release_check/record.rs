//! The results of the steps of a release check, and which of them a change of the product keeps.

use std::{
    collections::BTreeMap,
    fmt::Write,
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// First seeds are below this. Each kind of the simulation's scenarios has room for 50,000.
const FIRST_SEEDS: u32 = 40_000;

/// The state of the check of one version.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StepResults {
    /// The hash of the product's sources, in hexadecimal.
    sources: String,
    build_seconds: u64,
    steps: BTreeMap<String, StepResult>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StepResult {
    has_passed: bool,
    /// The hash of the sources with which it ran.
    sources: String,
    /// Of all its runs with these sources.
    seconds: u64,
    /// The first seed that has not passed.
    seed: u32,
}

impl StepResults {
    /// An empty record if there is no file.
    pub(super) fn read(path: &Path) -> Result<StepResults> {
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(StepResults::default()),
            read => serde_json::from_slice(&read?)
                .with_context(|| format!("{} is damaged: use --restart", path.display())),
        }
    }

    pub(super) fn write(&self, path: &Path) -> Result<()> {
        let new = path.with_extension("new");
        fs::write(&new, serde_json::to_vec_pretty(self)?)?;
        fs::rename(new, path).with_context(|| path.display().to_string())
    }

    pub(super) fn add_build_time(&mut self, time: Duration) {
        self.build_seconds += time.as_secs();
    }

    /// Notes that the product has changed. While a step is failing, the change counts as its fix, and only the passed steps
    /// among `repeated` are forgotten. Any other change begins a new check.
    pub(super) fn change_sources(&mut self, sources: String, repeated: &[String]) {
        if sources == self.sources {
            return;
        }
        let is_fix = self.steps.values().any(|step| !step.has_passed);
        self.steps.retain(|name, step| is_fix && !(step.has_passed && repeated.contains(name)));
        self.sources = sources;
        self.build_seconds = 0;
    }

    /// Runs a step unless it has passed. A failed step gets the seed at which it failed, and a new one a seed that the
    /// sources give.
    pub(super) fn run(&mut self, name: &str, work: impl FnOnce(&mut u32) -> Result<()>) -> Result<()> {
        let mut seed = match self.steps.get(name) {
            Some(step) if step.has_passed => return Ok(()),
            Some(step) => step.seed,
            None => u32::from_str_radix(self.sources.get(..8).context("no hash")?, 16)? % FIRST_SEEDS,
        };
        let began = Instant::now();
        let outcome = work(&mut seed);
        let sources = self.sources.clone();
        let earlier = self.steps.get(name).filter(|step| step.sources == sources);
        let seconds = earlier.map_or(0, |step| step.seconds) + began.elapsed().as_secs();
        let result = StepResult { has_passed: outcome.is_ok(), sources, seconds, seed };
        self.steps.insert(name.to_owned(), result);
        outcome.with_context(|| format!("the step {name}"))
    }

    /// A line for each of these steps, and the total time.
    pub(super) fn report(&self, names: impl Iterator<Item = String>) -> String {
        let mut text = format!(
            "=== release check of the sources {}\n{:>6} s  Build\n",
            self.sources, self.build_seconds
        );
        for name in names {
            let (seconds, state) = match self.steps.get(&name) {
                None => (0, "not run".to_owned()),
                Some(step) if !step.has_passed => (step.seconds, "FAILED".to_owned()),
                Some(step) if step.sources == self.sources => (step.seconds, "passed".to_owned()),
                Some(step) => {
                    (step.seconds, format!("passed before a fix, with the sources {}", step.sources))
                }
            };
            // A String takes any text.
            let _ = writeln!(text, "{seconds:>6} s  {name}: {state}");
        }
        let seconds = self.build_seconds + self.steps.values().map(|step| step.seconds).sum::<u64>();
        text + &format!("{:>6} minutes in all\n", seconds.div_ceil(60))
    }
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;

    use super::*;

    /// Runs a check of three steps with these sources, and returns the steps that ran.
    fn check(record: &mut StepResults, sources: &str, failing: &str) -> Vec<&'static str> {
        record.change_sources(sources.repeat(8), &["tier".to_owned()]);
        let mut ran = Vec::new();
        let outcome = ["tier", "simulation", "fuzz"].into_iter().try_for_each(|name| {
            record.run(name, |_| {
                ran.push(name);
                ensure!(name != failing);
                Ok(())
            })
        });
        assert_eq!(outcome.is_ok(), failing.is_empty());
        ran
    }

    #[test]
    fn a_corrected_test_repeats_only_the_failed_step() {
        let record = &mut StepResults::default();
        assert_eq!(check(record, "a", "simulation"), ["tier", "simulation"]);
        assert_eq!(check(record, "a", ""), ["simulation", "fuzz"]);
        assert_eq!(check(record, "a", ""), [""; 0]);
    }

    #[test]
    fn a_fix_repeats_the_full_tier_and_the_failed_step_and_another_change_everything() {
        let record = &mut StepResults::default();
        check(record, "a", "fuzz");
        assert_eq!(check(record, "b", "tier"), ["tier"]);
        assert_eq!(check(record, "c", ""), ["tier", "fuzz"]);
        let report = record.report(["simulation".to_owned()].into_iter());
        assert!(report.contains("simulation: passed before a fix, with the sources aaaaaaaa"), "{report}");
        assert_eq!(check(record, "d", ""), ["tier", "simulation", "fuzz"]);
    }

    #[test]
    fn a_failed_seed_is_tried_again_after_a_fix() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record.json");
        let mut record = StepResults::read(&path).unwrap();
        record.change_sources("00000007".to_owned(), &[]);
        let fails_later = |seed: &mut u32| {
            *seed += 8;
            anyhow::bail!("a violation")
        };
        record.run("simulation", fails_later).expect_err("it fails");
        record.write(&path).unwrap();
        let mut record = StepResults::read(&path).unwrap();
        record.change_sources("00000100".to_owned(), &[]);
        let begins_there = |seed: &mut u32| {
            ensure!(*seed == 15, "{seed}");
            Ok(())
        };
        record.run("simulation", begins_there).unwrap();
    }
}
