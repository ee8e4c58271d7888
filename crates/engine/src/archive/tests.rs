use meridian_command::{EngineCommand, wire};
use meridian_topology::DatabaseMode;

use super::*;
use crate::{
    Engine,
    entry::{Builder, Header, SectionHead},
    fence::encode_fence,
};

fn apply(engine: &mut Engine, format: Format, index: u64, seed: u64, call: Option<(EngineCommand, Vec<u8>)>) {
    let mut entry = Builder::with_format(format, Header { time_ms: 1000, seed: seed << 32 });
    if let Some((command, argument)) = call {
        entry.section(
            SectionHead { count: 1, ..SectionHead::default() },
            &wire::record(command, &[&argument]),
        );
    }
    engine.apply(index, &entry.finish()).unwrap();
}

fn order(order: &ArchiveOrder) -> (EngineCommand, Vec<u8>) {
    (EngineCommand::Archive, order.encode())
}

/// An engine whose first entry has switched the archive on.
fn recording(format: Format, seed: u64) -> Engine {
    let mut engine = Engine::new(7);
    let scope = ArchiveScope { generation: 3, ..ArchiveScope::default() };
    apply(&mut engine, format, 1, seed, Some(order(&ArchiveOrder::Configure { epoch: 3, scope })));
    engine
}

#[test]
fn two_histories_have_other_branches_from_the_first_index_at_which_they_differ() {
    let [mut lost, mut current] = [(); 2].map(|()| recording(Format::NEWEST, 1));
    apply(&mut lost, Format::NEWEST, 2, 2, None);
    apply(&mut lost, Format::NEWEST, 4, 3, None);
    apply(&mut current, Format::NEWEST, 3, 4, None);
    apply(&mut current, Format::NEWEST, 4, 3, None);
    let agree = |index| lost.archive().lineage.branch_at(index) == current.archive().lineage.branch_at(index);
    assert_eq!([1, 2, 3, 4].map(agree), [true, false, false, false]);
}

#[test]
fn only_a_handover_keeps_the_timeline_and_the_changes_that_are_not_uploaded() {
    let before = recording(Format::NEWEST, 1).archive().clone();
    let scope = ArchiveScope { generation: 5, ..ArchiveScope::default() };
    for (change, keeps) in [
        (ArchiveOrder::HandOver { epoch: 5, scope: scope.clone() }, true),
        (ArchiveOrder::Configure { epoch: 5, scope: scope.clone() }, false),
    ] {
        let mut engine = recording(Format::NEWEST, 1);
        apply(&mut engine, Format::NEWEST, 2, 2, Some(order(&change)));
        let after = engine.archive();
        assert_eq!(after.scope, scope);
        assert_eq!([after.timeline == before.timeline, after.archived == before.archived], [keeps; 2]);
    }
}

#[test]
fn timelines_are_random_and_entries_have_branches_only_from_format_6_on() {
    let older = Feature::Archive.format();
    let timelines = |format| [1, 2].map(|seed| recording(format, seed).archive().timeline);
    assert_eq!((timelines(older), timelines(Format::NEWEST)), ([3, 3], [4, 5]));
    let mut engine = recording(older, 1);
    apply(&mut engine, older, 3, 2, None);
    assert!(engine.archive().lineage.is_empty());
    apply(&mut engine, Format::NEWEST, 4, 3, None);
    assert_eq!([3, 4].map(|index| engine.archive().lineage.branch_at(index) != 0), [false, true]);
}

#[test]
fn the_lineage_has_the_fences_until_they_are_archived_and_is_limited() {
    let mut engine = recording(Format::NEWEST, 1);
    for (index, mode) in [(2, DatabaseMode::Loading), (4, DatabaseMode::Open), (6, DatabaseMode::ReadOnly)] {
        let set = (EngineCommand::SetFence, encode_fence(Fence::new(mode, index)));
        apply(&mut engine, Format::NEWEST, index, 1, Some(set));
    }
    let before = engine.archive().clone();
    assert!(
        before.lineage.fences.iter().map(|mark| (mark.index, mark.is_closed)).eq([(2, true), (4, false)])
    );
    let archived = ArchiveOrder::Archived { timeline: before.timeline, index: 4, time_ms: 1000 };
    apply(&mut engine, Format::NEWEST, 7, 1, Some(order(&archived)));
    assert_eq!(
        engine.archive().lineage,
        Lineage { branches: before.lineage.branches[1..].into(), fences: vec![] }
    );

    for election in 0..LINEAGE_LENGTH_MAX as u64 {
        apply(&mut engine, Format::NEWEST, 9 + 2 * election, 1, None);
    }
    let state = engine.archive();
    assert!(state.needs_base && state.timeline > before.timeline && state.lineage.len() < 4, "{state:?}");
}

#[test]
fn a_loss_of_writes_begins_a_timeline_and_an_older_map_cannot_lower_the_durability() {
    use meridian_topology::{Durability, Epoch, WriteLoss};

    use crate::{
        DurabilityOrder::{Resume, Set},
        DurabilityState,
    };
    let mut engine = recording(Format::NEWEST, 1);
    let timeline = engine.archive().timeline;
    for (index, order) in
        (2..).zip([Set(Durability::Disk, Epoch(9)), Set(Durability::Memory, Epoch(8)), Resume(4)])
    {
        apply(&mut engine, Format::NEWEST, index, 1, Some((EngineCommand::Durability, order.encode())));
    }
    let loss = WriteLoss { term: 4, kept_ms: 1000 };
    assert_eq!(engine.durability(), DurabilityState { level: Durability::Disk, epoch: Epoch(9), loss });
    assert!(engine.archive().timeline > timeline && engine.archive().needs_base);
}

#[test]
fn the_newest_database_counts_as_archived_with_the_next_upload() {
    let older = Feature::Lineage.format();
    let mut engine = recording(Format::NEWEST, 1);
    for (format, index, database) in [(older, 2, 9), (Format::NEWEST, 3, 5), (Format::NEWEST, 4, 4)] {
        let mut entry = Builder::with_format(format, Header { time_ms: 1000, seed: 1 });
        entry.section(SectionHead { database: DatabaseId(database), ..SectionHead::default() }, &[]);
        engine.apply(index, &entry.finish()).unwrap();
    }
    let newest = |state: &ArchiveState| [state.newest_database.0, state.newest_archived_database.0];
    assert_eq!(newest(engine.archive()), [5, 0]);
    let uploaded = ArchiveOrder::Archived { timeline: engine.archive().timeline, index: 4, time_ms: 1000 };
    apply(&mut engine, Format::NEWEST, 5, 1, Some(order(&uploaded)));
    assert_eq!(newest(engine.archive()), [5, 5]);
}
