use super::*;
use crate::{ShardId, ShardInfo, SlotMap, SlotMoveError};

const SHOP: DatabaseId = DatabaseId(1);
const REDIS_7: ServerVersion =
    ServerVersion { is_valkey: false, version: [7, 0], has_json: false, has_bloom: false };

fn map() -> ClusterMap {
    let shop = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
    let shards = [1, 2].map(|shard| (ShardId(shard), ShardInfo::default()));
    ClusterMap { shards: shards.into(), databases: [(SHOP, shop.into())].into(), ..ClusterMap::default() }
}

/// Changes the current record, or a new one, and returns the fence.
fn set(map: &mut ClusterMap, change: impl FnOnce(&mut LiveMigration)) -> Result<Fence, ChangeDatabaseError> {
    let database = &map.databases[&SHOP];
    let new = || LiveMigration::new("redis://app@old:6379", LiveMethod::Psync);
    let mut next = database.live.as_deref().cloned().unwrap_or_else(new);
    let seen = next.revision;
    next.revision = seen.max(database.fence.token) + 1;
    change(&mut next);
    map.change_live_migration(SHOP, seen, LiveChange::Set(Box::new(next)), 5)?;
    Ok(map.databases[&SHOP].fence)
}

fn go(map: &mut ClusterMap, steps: &[LiveStep]) -> Vec<(DatabaseMode, u64)> {
    let fences = steps.iter().map(|step| set(map, |live| live.step = *step).unwrap());
    fences.map(|fence| (fence.mode, fence.token)).collect()
}

fn end(map: &mut ClusterMap) -> Result<Fence, ChangeDatabaseError> {
    let seen = map.databases[&SHOP].live.as_ref().unwrap().revision;
    map.change_live_migration(SHOP, seen, LiveChange::End(seen + 1), 5).map(|()| map.databases[&SHOP].fence)
}

#[test]
fn the_steps_set_the_mode_and_only_a_cutover_opens_the_database() {
    use {DatabaseMode as M, LiveStep as S};
    let mut map = map();
    assert_eq!(go(&mut map, &[S::Copying, S::Following, S::Pausing, S::Demoting]), [(M::Following, 1); 4]);
    assert_eq!(end(&mut map), Err(LiveMigrationError::Switching(S::Demoting).into()));
    assert_eq!(set(&mut map, |live| live.restriction = Some(REDIS_7)), Ok(Fence::new(M::Following, 1)));
    let open = Fence { restriction: Some(REDIS_7), ..Fence::new(M::Open, 6) };
    assert_eq!(set(&mut map, |live| live.step = S::CutOver), Ok(open));
    assert_eq!(end(&mut map.clone()), Ok(Fence::new(M::Open, 7)));
    assert_eq!(go(&mut map, &[S::Draining, S::Promoting, S::RolledBack]), [(M::ReadOnly, 7); 3]);
    for step in
        <LiveStep as strum::VariantArray>::VARIANTS.iter().copied().filter(|step| *step != S::RolledBack)
    {
        assert_eq!(
            set(&mut map, |live| live.step = step),
            Err(LiveMigrationError::Step(S::RolledBack, step).into())
        );
    }
    assert_eq!(end(&mut map), Ok(Fence::new(M::ReadOnly, 10)));
    assert_eq!(go(&mut map, &[S::Copying]), [(M::Following, 11)]);
    assert_eq!(end(&mut map), Ok(Fence::new(M::ReadOnly, 12)));
}

#[test]
fn a_report_keeps_its_stale_keys_only_from_format_6_on() {
    for (feature, kept) in [(Feature::ConsistencyChecks, None), (Feature::StaleKeyCounts, Some(2))] {
        let mut map = ClusterMap { format: feature.format(), ..map() };
        go(&mut map, &[LiveStep::Copying]);
        let report = LiveChange::Report(LiveProgress { stale_keys: Some(2), ..LiveProgress::default() });
        map.change_live_migration(SHOP, 1, report, 9).unwrap();
        assert_eq!(map.databases[&SHOP].live.as_ref().unwrap().progress.stale_keys, kept);
    }
}

#[test]
fn a_change_needs_the_current_revision_and_a_new_runner_gets_a_new_token() {
    let mut map = map();
    go(&mut map, &[LiveStep::Copying]);
    let error = Some("é".repeat(300));
    let report = LiveChange::Report(LiveProgress { lag_ms: 3, error, ..LiveProgress::default() });
    assert_eq!(map.change_live_migration(SHOP, 1, report.clone(), 9), Ok(()));
    let runner = LiveRunner { address: "host:1".into(), secret: "secret".into() };
    assert_eq!(set(&mut map, |live| live.runner = Some(runner)).unwrap().token, 2);
    let live = map.databases[&SHOP].live.clone().unwrap();
    assert_eq!((live.started_ms, live.progress.lag_ms, live.silent_ms(10)), (5, 3, 1));
    assert_eq!(live.progress.error.as_ref().unwrap().len(), 512);
    let before = map.clone();
    let late = LiveChange::Set(Box::new(LiveMigration { revision: 9, ..*live }));
    for (seen, change) in
        [(1, report), (1, late.clone()), (0, late), (1, LiveChange::End(9)), (2, LiveChange::End(2))]
    {
        assert_eq!(
            map.change_live_migration(SHOP, seen, change, 9),
            Err(ChangeDatabaseError::Changed("shop".into()))
        );
    }
    assert_eq!(map, before);
}

#[test]
fn a_migration_excludes_moves_and_restores() {
    let mut moving = map();
    let mut loading = map();
    let mut map = map();
    let closed = Fence::new(DatabaseMode::Loading, 9);
    moving.begin_slot_move(SHOP, ShardId(2), &[]).unwrap();
    assert_eq!(set(&mut moving, |_| {}), Err(LiveMigrationError::Moving("shop".into()).into()));
    loading.set_fence(SHOP, 0, closed, None).unwrap();
    assert_eq!(set(&mut loading, |_| {}), Err(LiveMigrationError::Loading("shop".into()).into()));
    go(&mut map, &[LiveStep::Copying]);
    let in_progress = LiveMigrationError::InProgress("shop".into());
    assert_eq!(map.begin_slot_move(SHOP, ShardId(2), &[]), Err(SlotMoveError::Live(in_progress.clone())));
    assert_eq!(map.set_fence(SHOP, 1, closed, None), Err(in_progress.into()));
    map.drop_database("shop").unwrap();
    assert_eq!(map.databases[&SHOP].live, None);
}

#[test]
fn a_record_has_no_password_and_a_bounded_size() {
    let changes: [fn(&mut LiveMigration); 5] = [
        |live| live.source = "redis://:secret@old:6379".into(),
        |live| live.source = "app:p@ss@old".into(),
        |live| live.streams = vec![LiveStream::default(); 1025],
        |live| live.details = [("users".into(), "x".repeat(1 << 16))].into(),
        |live| live.step = LiveStep::CutOver,
    ];
    for change in changes {
        assert!(matches!(
            set(&mut map(), change),
            Err(ChangeDatabaseError::Live(LiveMigrationError::Invalid(_)))
        ));
    }
}
