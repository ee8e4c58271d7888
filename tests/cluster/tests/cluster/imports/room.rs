//! An import with a database's token stays within the memory of the nodes, and reads its source once unless somebody writes.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Dev, RedisServer, Value, until};

use super::{expect, folder_of, real, run};
use crate::WITHIN;

/// Creates a database, and returns its URL.
fn database(dev: &Dev, name: &str, more: &[&str]) -> Result<String> {
    dev.ask(&[&["db", "create", name], more].concat())?;
    let made = dev.ask(&["db", "env", name])?;
    let url = made.lines().find_map(|line| line.strip_prefix("REDIS_URL=")).context("REDIS_URL")?;
    Ok(url.trim_matches('"').to_owned())
}

#[test]
fn keys_that_do_not_fit_are_refused_and_a_second_run_counts_only_the_growth() -> Result<()> {
    let Some((_server, mut source, from)) = real("redis-server", &["--enable-debug-command", "yes"])? else {
        return Ok(());
    };
    // These 30 MB are compressed to less than one in the file and in DUMP.
    source.call(&["DEBUG", "POPULATE", "3000", "chat", "10000"])?;
    source.call(&["SAVE"])?;
    let file = format!("{}/dump.rdb", folder_of(&mut source)?);
    let dev = Dev::start(&["--nodes", "1"])?;
    let to = database(&dev, "chat", &["--spread", "2"])?;
    dev.ask(&["config", "set", "maxmemory", "20mb"])?;
    for from in [&from, &file] {
        expect(&["import", from, "--to", &to], 1, "the keys do not fit, and nothing was written")?;
    }
    dev.ask(&["config", "set", "maxmemory", "45mb"])?;
    expect(&["import", &file, "--to", &to], 0, "3000 keys imported")?;
    expect(&["import", &from, "--to", &to], 0, "3000 exist already")?;
    expect(&["import", &file, "--to", &to, "--replace"], 0, "3000 keys imported")
}

#[test]
fn an_import_stops_before_its_neighbours_get_oom() -> Result<()> {
    let Some((_server, mut source, from)) = real("redis-server", &["--enable-debug-command", "yes"])? else {
        return Ok(());
    };
    // The quick estimate of a file samples its start, where the keys are not compressed.
    source.call(&["DEBUG", "POPULATE", "20000", "small"])?;
    source.call(&["SELECT", "1"])?;
    source.call(&["DEBUG", "POPULATE", "3000", "chat", "10000"])?;
    source.call(&["SAVE"])?;
    let file = format!("{}/dump.rdb", folder_of(&mut source)?);
    let dev = Dev::start(&["--nodes", "1"])?;
    let to = database(&dev, "chat", &[])?;
    dev.ask(&["config", "set", "maxmemory", "20mb"])?;
    expect(&["import", &file, "--to", &to], 1, "is nearly full")?;
    expect(&["import", &from, "--to", &to], 1, "do not fit")?;
    ensure!(dev.client()?.call(&["SET", "neighbour", "1"])?.as_str() == Some("OK"));
    Ok(())
}

#[test]
fn all_keys_are_compared_only_if_somebody_else_writes() -> Result<()> {
    const COMPARING: &str = "comparing all keys";
    let Some((_server, mut source, from)) = real("redis-server", &["--enable-debug-command", "yes"])? else {
        return Ok(());
    };
    source.call(&["DEBUG", "POPULATE", "5000"])?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let spread = database(&dev, "spread", &["--spread", "3"])?;
    let to = format!("redis://{}", dev.said("clients")?);
    let import = |to: &str| run(&["import", &from, "--to", to, "--replace"], |command| command);
    for to in [&to, &spread] {
        let (code, said) = import(to)?;
        ensure!(
            code == 0 && said.contains("5000 keys of the source are") && !said.contains(COMPARING),
            "{said}"
        );
    }
    for mut writer in [dev.client()?, source] {
        let is_done = AtomicBool::new(false);
        ensure!(writer.call(&["DEL", "key:7"])? == Value::Integer(1));
        writer.call(&["SET", "key:7", "0"])?;
        let (code, said) = thread::scope(|scope| {
            scope.spawn(|| {
                (0..)
                    .take_while(|_| !is_done.load(Relaxed))
                    .try_for_each(|_: u64| writer.call(&["APPEND", "key:7", "x"]).map(drop))
            });
            let imported = import(&to);
            is_done.store(true, Relaxed);
            imported
        })?;
        ensure!(
            code == 1 && said.contains(COMPARING) && said.contains("\"key:7\": the target has"),
            "{said}"
        );
    }
    Ok(())
}

#[test]
fn a_write_while_a_large_value_is_built_is_found() -> Result<()> {
    let Some((_server, mut source, from)) = real("redis-server", &[])? else { return Ok(()) };
    source.call(&["SET", "small", "imported"])?;
    let fill = "for i = 1, 300000 do redis.call('RPUSH', 'large', redis.sha1hex(i) .. redis.sha1hex(-i)) end";
    source.call(&["EVAL", fill, "0"])?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let to = format!("redis://{}", dev.said("clients")?);
    let mut target = dev.client()?;
    thread::scope(|scope| {
        let import = scope.spawn(|| expect(&["import", &from, "--to", &to], 1, "\"small\": the target has"));
        // The second key is the staging key of the list.
        until(WITHIN, "a first piece", || {
            target.call(&["DBSIZE"]).is_ok_and(|keys| keys == Value::Integer(2))
        })?;
        target.call(&["SET", "small", "overwritten"])?;
        import.join().expect("it does not panic")
    })
}

#[test]
fn the_compressed_bitmaps_of_a_file_count_with_their_plain_size() -> Result<()> {
    for program in RedisServer::programs() {
        let Some((_server, mut source, _)) = real(&program, &[])? else { continue };
        if source.call(&["CONFIG", "SET", "bitmap-default-roaring", "yes"]).is_err() {
            continue;
        }
        for number in 0..30 {
            source.call(&["SETBIT", &format!("visits:{number}"), "8000000", "1"])?;
        }
        source.call(&["SAVE"])?;
        let file = format!("{}/dump.rdb", folder_of(&mut source)?);
        let dev = Dev::start(&["--nodes", "1"])?;
        let to = database(&dev, "visits", &[])?;
        dev.ask(&["config", "set", "maxmemory", "20mb"])?;
        expect(&["import", &file, "--to", &to], 1, "the keys do not fit, and nothing was written")?;
        dev.ask(&["config", "set", "maxmemory", "45mb"])?;
        expect(&["import", &file, "--to", &to], 0, "30 keys imported")?;
    }
    Ok(())
}
