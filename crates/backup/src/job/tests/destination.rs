//! Jobs at a destination that is lost, damaged or locked.

use super::*;
use crate::{Surveyor, check_destination};

impl World {
    fn change(&mut self, change: BackupChange) {
        self.map.backups.change(change, 0).unwrap();
    }

    /// Gives the schedule a marker, as the first check after an upgrade does.
    async fn mark(&mut self) {
        let check = check_destination(&self.store, &self.map.backups, 5).await.unwrap();
        self.change(BackupChange::Check(check));
        assert_eq!(self.map.backups.schedule.as_ref().unwrap().marker, Some(5));
        self.store =
            World::open(Arc::new(self.bucket.clone()), self.store.master_keys.clone()).expecting(Some(5));
    }

    /// Deletes the objects whose paths contain `part`, and returns them.
    async fn take(&self, part: &str) -> Vec<(Path, Bytes)> {
        let mut taken = self.objects().await;
        taken.retain(|(path, _)| path.as_ref().contains(part));
        for (path, _) in &taken {
            self.bucket.objects.delete(path).await.unwrap();
        }
        taken
    }

    async fn put_back(&self, objects: Vec<(Path, Bytes)>) {
        for (path, bytes) in objects {
            self.bucket.objects.put(&path, bytes.into()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn nothing_is_written_to_a_destination_without_its_marker() {
    let mut world = World::new(None);
    world.next_day().await;
    // A schedule of an earlier version does not adopt an empty destination.
    let mounted = world.take("").await;
    let refused = check_destination(&world.store, &world.map.backups, 5).await.unwrap_err();
    assert!(refused.to_string().contains("none of the last good backups"), "{refused}");
    world.put_back(mounted).await;
    world.mark().await;

    let mounted = world.take("").await;
    world.sound().write_marker(6).await.unwrap();
    assert!(check_destination(&world.store, &world.map.backups, 7).await.is_err());
    assert!(world.next_day().await.error.is_some_and(|error| error.contains("marker")));
    assert!(world.store.put(&["archive", "segment"], Vec::new()).await.is_err());
    assert!(prune(&world.store, &world.map, false).await.is_err());
    assert_eq!(world.take("").await.len(), 1, "only the foreign marker is there");
    world.put_back(mounted).await;
    assert_eq!(is_good(&world.next_day().await), [true, true]);
}

#[tokio::test]
async fn a_folder_that_is_gone_is_not_created_again() {
    let folder = std::env::temp_dir().join(format!("meridian-marker-{:x}", meridian_rt::random::next_u64()));
    let open = || {
        BackupStore::open_or_create(
            folder.to_str().unwrap(),
            Vec::new(),
            Duration::ZERO,
            BackupReporter::new(|_| ()),
        )
    };
    let [unmarked, marked] = [open().unwrap(), open().unwrap().expecting(Some(5))];
    unmarked.write_marker(5).await.unwrap();
    marked.put(&["archive", "segment"], Vec::new()).await.unwrap();
    std::fs::remove_dir_all(&folder).unwrap();
    for store in [&unmarked, &marked] {
        assert!(store.put(&["archive", "segment"], Vec::new()).await.is_err() && !folder.exists());
    }
    std::fs::create_dir(&folder).unwrap();
    assert!(
        marked.ensure_private_folder("archive").is_err() && marked.put(&["file"], Vec::new()).await.is_err()
    );
    std::fs::remove_dir(&folder).expect("the mount point is still empty");
}

#[tokio::test]
async fn a_survey_finds_deleted_keys_and_asks_for_a_job() {
    let mut world = World::new(Some(masters("a")));
    world.mark().await;
    world.next_day().await;
    let mut surveyor = Surveyor::default();
    assert_eq!(surveyor.step(&world.store, &world.map).await.unwrap(), None);
    world.take("keys/").await;
    let survey = surveyor.step(&world.store, &world.map).await.unwrap().unwrap();
    assert!(survey.lost.len() == 2 && survey.lost[&SHOP].contains("data key"), "{survey:?}");
    world.change(BackupChange::Survey(survey));
    assert!(world.map.backups.databases[&SHOP].tested.is_none() && world.map.backups.due_ms() < DAY_MS);
}

#[tokio::test]
async fn a_survey_finds_an_emptied_key_or_manifest() {
    for (part, reason) in [("keys/", "truncated"), ("manifest.json", "cannot be read")] {
        let mut world = World::new(Some(masters("a")));
        world.mark().await;
        world.next_day().await;
        let emptied = world.take(part).await.into_iter().map(|(path, _)| (path, Bytes::new()));
        world.put_back(emptied.collect()).await;
        let mut surveyor = Surveyor::default();
        let first = surveyor.step(&world.store, &world.map).await.unwrap();
        let survey = first.or(surveyor.step(&world.store, &world.map).await.unwrap()).unwrap();
        assert!(survey.lost[&SHOP].contains(reason), "{survey:?}");
    }
}

#[tokio::test]
async fn a_missing_file_costs_no_other_copy_and_displaces_none() {
    let mut world = World::new(None);
    for _ in 1..=2 {
        world.next_day().await;
    }
    world.take("-2/shop.rdb").await;
    world.next_day().await;
    assert_eq!(world.jobs().await, [1, 2, 3], "each database has two good days");
    world.next_day().await;
    assert_eq!(world.jobs().await, [3, 4]);
}

#[tokio::test]
async fn a_backup_that_cannot_be_deleted_keeps_no_other() {
    let mut world = World::new(None);
    world
        .bucket
        .inject(|request| (request.starts_with("DELETE") && request.contains("-1/")).then_some(Fault::Fail));
    for _ in 1..=5 {
        world.next_day().await;
    }
    assert_eq!(world.jobs().await, [1, 4, 5]);
    assert!(world.map.backups.error.as_ref().is_some_and(|error| error.contains("-1/manifest.json")));
    world.bucket.inject(|_| None);
    assert_eq!((world.next_day().await.error, world.jobs().await), (None, vec![5, 6]));
}

#[tokio::test]
async fn the_marker_of_a_restore_expires_by_no_wall_clock() {
    let mut world = World::new(None);
    for _ in 1..=2 {
        world.next_day().await;
    }
    let names = world.store.names().await.unwrap();
    for (name, expiry_ms) in names.iter().zip([5, u64::MAX]) {
        world.store.put(&[&format!("restoring.{name}.{expiry_ms}")], Vec::new()).await.unwrap();
    }
    world.next_day().await;
    assert_eq!(world.jobs().await, [1, 2, 3], "a restore whose clock is behind has lost its backup");
    world.next_day().await;
    assert_eq!(world.jobs().await, [3, 4], "neither marker was renewed for a day");
}

#[tokio::test]
async fn nothing_of_a_diverged_database_is_pruned() {
    let mut world = World::new(None);
    for _ in 1..=2 {
        world.next_day().await;
    }
    world.map.backups.schedule.as_mut().unwrap().keep = Retention([0, 1, 0, 0]);
    world.map.databases.update(SHOP, |shop| shop.limits.rto_seconds = DIVERGED).unwrap();
    for _ in 3..=6 {
        assert_eq!(is_good(&world.next_day().await), [true, false]);
    }
    assert_eq!(world.jobs().await, [1, 2, 5, 6]);
}
