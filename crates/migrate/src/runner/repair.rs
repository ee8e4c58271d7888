//! Copies keys that differ from the database to a source that is written to as a client.
//!
//! The way back goes on meanwhile, and may apply a command to a copy that has its effect already. A key that is written while
//! it is copied is therefore marked as stale, and copied again in the pause of a rollback.

use meridian_client::{RoutedRequest, ServerClient, info_field};
use meridian_resp::Value;
use meridian_transfer::{DumpedKey, server::replace_keys};

use crate::{
    DifferingKey, MigrateEvent, MigrateReporter,
    compare::{Differing, NAMED_MAX, Sides, each_page_of},
    error::{MigrateError, Result},
    source::info_number,
    way_back::{
        WayBack,
        bookkeeping::{set_stale, stale_keys},
    },
    written::WrittenKeys,
};

/// A source that evicts counts as full from this percentage of its limit on.
const FULL_PERCENT: u64 = 90;

/// The keys that may be replaced at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consent {
    /// Those that the way back has marked. Any other difference may be a client's write there.
    Stale,
    /// All, and each is named.
    Named,
    /// All, and only the first are named.
    All,
}

/// The differences of one rollback or `--resync`.
pub(super) struct Repair<'r> {
    pub(super) consent: Consent,
    /// A replica takes no copies.
    pub(super) can_copy: bool,
    pub(super) way: &'r WayBack,
    pub(super) written: &'r WrittenKeys,
    pub(super) catch_up: &'r dyn Fn() -> Result<()>,
    pub(super) reporter: &'r MigrateReporter,
    pub(super) counts: RepairCounts,
}

#[derive(Debug, Default)]
pub(super) struct RepairCounts {
    /// Keys that were replaced or deleted with [`Consent::All`].
    copied: usize,
    /// Keys that a full source lacks.
    evicted: usize,
}

impl Repair<'_> {
    fn note(&self, line: String) {
        (self.reporter)(MigrateEvent::Note(line));
    }

    /// As [`Repair::copy`], while the database takes writes. The `changing` keys become stale if they may lack
    /// writes and may be replaced, so that the pause of a rollback compares them.
    pub(super) fn resolve(
        &mut self,
        sides: &mut Sides,
        db: u64,
        differing: Vec<Differing>,
        changing: &[Vec<u8>],
    ) -> Result<Vec<Differing>> {
        let (mut copied, left) = self.copy(sides, db, differing)?;
        let may_lack_writes =
            self.consent == Consent::All || self.consent == Consent::Named && self.way.has_changed_keys();
        if may_lack_writes && db < sides.db_count {
            copied.extend_from_slice(changing);
        }
        self.mark_written(sides, db, &copied.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        Ok(left)
    }

    fn mark_written(&self, sides: &mut Sides, db: u64, names: &[&[u8]]) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        (self.catch_up)()?;
        let written: Vec<&[u8]> =
            names.iter().copied().filter(|name| self.written.may_have(db, name)).collect();
        self.mark(sides, db, &written, true)
    }

    fn mark(&self, sides: &mut Sides, db: u64, names: &[&[u8]], is_stale: bool) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let marked =
            self.way.write_directly(&mut sides.source, |source| set_stale(source, db, names, is_stale));
        self.way.invalidate_stale_count();
        marked
    }

    /// Removes the marks of the keys that were not written since a comparison of all has begun, which has left no difference.
    pub(super) fn unmark_unwritten(&self, sides: &mut Sides) -> Result<()> {
        each_page_of(&stale_keys(&mut sides.source)?, |db, names| {
            let unwritten: Vec<&[u8]> =
                names.iter().copied().filter(|name| !self.written.may_have(db, name)).collect();
            self.mark(sides, db, &unwritten, false)?;
            self.mark_written(sides, db, &unwritten)
        })
    }

    /// Copies the keys that it may. Returns their names, and the differences that stand in the way of a rollback.
    pub(super) fn copy(
        &mut self,
        sides: &mut Sides,
        db: u64,
        differing: Vec<Differing>,
    ) -> Result<(Vec<Vec<u8>>, Vec<Differing>)> {
        let can_copy = self.can_copy && db < sides.db_count && !differing.is_empty();
        let names: Vec<&[u8]> = differing.iter().map(|(pair, _)| &pair.name[..]).collect();
        let stale = if can_copy {
            self.way.are_only_stale(&mut sides.source, db, &names)?
        } else {
            vec![false; names.len()]
        };
        let bytes = differing.iter().map(|(pair, _)| pair.bytes() as u64).sum();
        let policy = if can_copy && self.consent != Consent::Stale {
            policy_if_full(&mut sides.source, bytes)?
        } else {
            None
        };
        let is_evicted = |key: &DumpedKey| {
            policy.as_ref().is_some_and(|policy| policy.starts_with("allkeys") || key.expires_at.is_some())
        };
        let mut left = Vec::new();
        let mut values = Vec::new();
        let mut deletions = Vec::new();
        let mut replaced = Vec::new();
        let mut deleted = Vec::new();
        for ((pair, difference), is_stale) in differing.into_iter().zip(stale) {
            let named = DifferingKey::new(db, &pair.name, &difference);
            if self.consent == Consent::Stale && !is_stale || pair.target.is_err() {
                self.note(format!(
                    "{}: {named}",
                    if can_copy { "would be replaced at the source" } else { "differs" }
                ));
                left.push((pair, difference));
                continue;
            }
            if !can_copy {
                self.note(format!("stays as it is at the source: {named}"));
                continue;
            }
            match pair.target.unwrap_or_default() {
                Some(key) if pair.source == Ok(None) && is_evicted(&key) => {
                    self.counts.evicted += 1;
                    continue;
                }
                Some(key) => {
                    values.push(key);
                    replaced.push(named);
                }
                None => {
                    deletions.push(pair.name);
                    deleted.push(named);
                }
            }
        }
        self.write(&mut sides.source, db, &values, &deletions, replaced.into_iter().chain(deleted))?;
        Ok((values.into_iter().map(|key| key.name).chain(deletions).collect(), left))
    }

    /// Replaces and deletes keys, and reports the outcome of each. `differences` has those of `values` first.
    fn write(
        &mut self,
        source: &mut ServerClient,
        db: u64,
        values: &[DumpedKey],
        deletions: &[Vec<u8>],
        differences: impl Iterator<Item = DifferingKey>,
    ) -> Result<()> {
        if values.is_empty() && deletions.is_empty() {
            return Ok(());
        }
        let requests: Vec<_> = deletions.iter().map(|name| RoutedRequest::keyed(&[b"DEL", name])).collect();
        let names: Vec<&[u8]> =
            values.iter().map(|key| &key.name).chain(deletions).map(Vec::as_slice).collect();
        let refusals = self.way.replace_directly(source, db, &names, |source| {
            let mut refusals = replace_keys(source, db, values)?;
            refusals.extend(
                source.run(db, &requests)?.iter().map(|reply| reply.value.as_str().map(str::to_owned)),
            );
            Ok::<_, MigrateError>(refusals)
        })?;
        let mut failure = None;
        for (named, refusal) in differences.zip(refusals) {
            let Some(reason) = refusal else {
                // A client may have written a stale key too, so a rollback names all.
                self.counts.copied += usize::from(self.consent == Consent::All);
                if self.counts.copied <= NAMED_MAX {
                    self.note(format!("replaced at the source: {named}"));
                }
                continue;
            };
            let line = format!("the source does not take the key {}", DifferingKey { reason, ..named });
            if self.consent == Consent::Stale {
                failure.get_or_insert(format!("{line}; --accept-differences rolls back without it"));
            } else {
                self.note(line);
            }
        }
        failure.map_or(Ok(()), |line| Err(MigrateError::failed(line)))
    }

    /// Replaces the source's libraries of functions.
    pub(super) fn copy_functions(&self, sides: &mut Sides) -> Result<()> {
        let libraries = sides.own_functions()?;
        let mut is_replaced = true;
        for master in sides.source.masters() {
            let loads =
                libraries.iter().map(|code| RoutedRequest::at(&master, &[b"FUNCTION", b"LOAD", code]));
            for request in std::iter::once(RoutedRequest::at(&master, &[b"FUNCTION", b"FLUSH"])).chain(loads)
            {
                let load = |source: &mut ServerClient| source.call(0, request).map_err(MigrateError::from);
                if let Value::Error(refusal) = self.way.write_directly(&mut sides.source, load)? {
                    self.note(format!("{master} does not take a library of functions: {refusal}"));
                    is_replaced = false;
                }
            }
        }
        if is_replaced {
            self.note("replaced at the source: the libraries of functions".to_owned());
        }
        Ok(())
    }

    /// Reports the keys that were not named.
    pub(super) fn summarize(&self) {
        let RepairCounts { copied, evicted } = self.counts;
        if copied > NAMED_MAX {
            self.note(format!("{} more keys were replaced at the source", copied - NAMED_MAX));
        }
        if evicted > 0 {
            self.note(format!("the source is full and lacks {evicted} keys, which were not copied because it would evict others"));
        }
    }
}

/// The eviction policy of a master that has no room for `bytes` more.
fn policy_if_full(source: &mut ServerClient, bytes: u64) -> Result<Option<String>> {
    for master in source.masters() {
        let info = source.call(0, RoutedRequest::at(&master, &[b"INFO", b"memory"]))?;
        let info = info.as_str().unwrap_or_default();
        let memory = info_number(info, "used_memory").zip(info_number(info, "maxmemory"));
        let policy = info_field(info, "maxmemory_policy").filter(|policy| *policy != "noeviction");
        if policy.is_some()
            && memory.is_some_and(|(used, limit)| limit > 0 && used + bytes > limit / 100 * FULL_PERCENT)
        {
            return Ok(policy.map(str::to_owned));
        }
    }
    Ok(None)
}
