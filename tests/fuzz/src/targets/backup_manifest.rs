//! Any bytes as the manifest of a backup. A manifest that is accepted is the same after it is written and parsed again.

use meridian_backup::{Manifest, SavedDatabase, SavedSettings, SavedUser};
use meridian_topology::{AllowList, Database, ReadLevel, Region, ShardId, SlotMap, Token, User};

pub(crate) fn run(bytes: &[u8]) {
    let Ok(manifest) = Manifest::parse(bytes) else { return };
    // A missing home is written as `null`, and a restore takes both for none.
    let contents = |manifest: &Manifest| format!("{manifest:?}").replace("home: Some(None)", "home: None");
    let written = Manifest::parse(&manifest.to_json()).expect("a written manifest is valid");
    assert_eq!(contents(&written), contents(&manifest));
    for saved in &manifest.databases {
        assert!(saved.keys <= manifest.keys() && saved.bytes <= manifest.bytes());
        // Settings of a later version are refused, so either verdict is right.
        let _verdict = saved.settings.validate();
        saved.users.iter().map(SavedUser::change).for_each(drop);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let plain = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
    let mut full = plain.clone();
    full.limits.eviction = "allkeys-lru".to_owned();
    full.limits.allowed = AllowList::parse(["10.0.0.0/8", "::1"]).expect("they are networks");
    full.placement.home = Some(Region("fra".into()));
    full.placement.read_regions.insert(Region("iad".into()));
    full.reads = ReadLevel::Session;
    let token =
        Token { label: "web".to_owned(), created_ms: Some(1), expires_ms: Some(2), ..Token::default() };
    let rules = vec![b"on".to_vec(), b"~100%\xff".to_vec()];
    full.users.insert(b"app".to_vec(), User { made: 1, revision: 1, rules, token });
    let seed = |database: Database| {
        let mut manifest = Manifest::begin("cluster".to_owned());
        manifest.databases.push(SavedDatabase {
            name: database.name.clone(),
            taken: manifest.begun.clone(),
            file: "shop.rdb".to_owned(),
            keys: 3,
            bytes: 100,
            sha256: "0".repeat(64),
            settings: SavedSettings::of(&database),
            users: SavedUser::of(&database),
            ..SavedDatabase::default()
        });
        manifest.to_json()
    };
    [plain, full].map(seed).into()
}
