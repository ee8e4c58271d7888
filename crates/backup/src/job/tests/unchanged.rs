//! Jobs repeat the files of unchanged databases.

use super::*;
use crate::SavedDatabase;

async fn shop(world: &World) -> (String, SavedDatabase) {
    let mut backup = world.sound().find(None).await.unwrap();
    (backup.name, backup.manifest.databases.pop().unwrap())
}

#[tokio::test]
async fn an_unchanged_database_is_not_exported_and_every_backup_stays_whole() {
    for keys in [None, Some(masters("1"))] {
        let mut world = World::new(keys);
        world.files.1.insert(SHOP, 5);
        world.next_day().await;
        let (_, first) = shop(&world).await;
        // An export would fail.
        let file = world.files.0.remove(&SHOP).unwrap();
        for _ in 0..4 {
            assert_eq!(is_good(&world.next_day().await), [true, true]);
            world.check().await;
            let (_, saved) = shop(&world).await;
            assert_eq!((saved.unchanged, &saved.sha256, saved.shards[0].index), (true, &first.sha256, 77));
        }
        assert_eq!(world.jobs().await, [4, 5]);
        world.files.0.insert(SHOP, file);
        world.files.1.insert(SHOP, 6);
        world.next_day().await;
        assert!(!shop(&world).await.1.unchanged);
    }
}

#[tokio::test]
async fn a_damaged_file_and_one_of_another_key_are_not_repeated() {
    let mut world = World::new(None);
    world.files.1.insert(SHOP, 5);
    world.next_day().await;
    let (name, saved) = shop(&world).await;
    world.store.put(&[&name, &saved.file], vec![0; saved.bytes as usize]).await.unwrap();
    assert_eq!(is_good(&world.next_day().await), [true, true]);
    assert!(!shop(&world).await.1.unchanged);
    world.check().await;
    for digits in ["1", "21"] {
        let keys = masters(digits);
        world.map.backups.schedule.as_mut().unwrap().key = Some(keys.current().to_string());
        world.store = World::open(Arc::new(world.bucket.clone()), Some(keys));
        assert_eq!(is_good(&world.next_day().await), [true, true]);
        assert!(!shop(&world).await.1.unchanged, "{digits}");
        world.check().await;
    }
}
