//! Search indexes and Bloom filters are exported and imported.

use anyhow::Result;
use meridian_testkit::Dev;

use super::import;
use crate::backups::indexes::{check, fill};

#[test]
fn indexes_and_filters_come_along_from_files_and_from_a_server() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let source = Dev::start(&["--nodes", "1"])?;
    let target = Dev::start(&["--nodes", "1"])?;
    fill(&mut source.client()?)?;
    let mut origins = vec![format!("redis://{}", source.said("clients")?)];
    for name in ["data.rdb", "data.jsonl"] {
        let file = folder.path().join(name).display().to_string();
        source.ask(&["export", &file, "--db", "default"])?;
        origins.push(file);
    }
    let mut client = target.client()?;
    for origin in &origins {
        client.call(&["FLUSHALL"])?;
        // The second run finds everything in place.
        for _ in 0..2 {
            import(origin, &target, &[])?;
            check(&mut client)?;
        }
        client.call(&["FT.DROPINDEX", "books"])?;
        client.call(&["FT.CREATE", "books", "SCHEMA", "other", "TAG"])?;
        import(origin, &target, &["--replace"])?;
        check(&mut client)?;
    }
    Ok(())
}
