//! In the middle of an upgrade, every administration command works: with both programs, through both kinds of node, and with
//! the leaders on either.

use std::{collections::BTreeSet, process::Stdio};

use meridian_testkit::RedisServer;

use super::*;

/// The commands of one round, each after its exit code. `#` is the round's number, `@` its folder, and `SOURCE` a Redis.
const ROUND: &str = "0 status, 0 node list, 0 top --once, 0 events, 0 slowlog, 0 usage, ? doctor
0 name cluster-#, 0 mute wrong_clock --for 1m, 0 config set trace_one_in 10#, 0 config get trace_one_in
0 config list, 0 scaling set basic, 0 scaling log, 0 prices set --million-commands 1#, 0 prices show, 0 prices remove
0 endpoint set local redis://kv.example.com:6379, 0 endpoint list, 0 endpoint remove local, ? key status, ? key rotate
0 admin token create operator-# --role view, 0 admin token list, 0 admin token revoke operator-#
0 db create shop-#, 0 db list, 0 db show shop-#, 0 db alter shop-# --memory 50mb, 0 db explain shop-#, 0 db open shop-#
0 db env shop-# --host redis://kv.example.com:6379, 0 db token create shop-# --label extra, 0 db token list shop-#
1 db token revoke shop-# unknown, 0 db rotate shop-# --host redis://kv.example.com:6379 --yes, ? db accept-loss shop-#
? db move shop-# --to 1, 0 export @/keys.rdb --db default, 0 backup create @/backups, 0 backup list @/backups
0 backup verify @/backups, 0 backup export @/backups --db default --to @/saved.rdb
0 backup restore @/backups --db default --as restored-#, 0 db drop restored-# --yes
0 backup schedule @/scheduled --every 1d --yes, ? backup status, ? backup events, 0 backup prune, ? backup rotate-key
0 backup unschedule, 0 migrate assess SOURCE --db shop-#, 0 migrate status, 2 migrate compare shop-#
2 migrate cutover shop-#, 2 migrate rollback shop-#, ? migrate finish shop-#, 0 db drop shop-# --yes
0 node drain 3 --undo, 1 node remove 9 --yes, 2 check";
/// The commands that call no node, and those that other tests run: they last, start a node or stop one.
const OTHERS: &str = "help, health, dev, setup, start, completions, config print, cert, audit, key create, key decrypt, import, \
    init, recover, drill, migrate start";
/// Parts of the errors with which a process blames the release of another.
const BLAME: [&str; 4] = ["runs a release", "does not know: run", "Unimplemented", "malformed"];

/// The commands that a program's help lists below `path`.
fn commands(program: &Path, path: &[&str]) -> Result<BTreeSet<String>> {
    let help = String::from_utf8(Command::new(program).args(path).arg("-h").output()?.stdout)?;
    let lists =
        help.split("\n\n").filter(|part| part.lines().next().is_some_and(|head| head.ends_with("ommands:")));
    let names = lists.flat_map(str::lines).filter_map(|line| line.strip_prefix("  ")?.split_once(' '));
    let mut found = BTreeSet::new();
    for (name, _) in names.filter(|(name, _)| !["", "help"].contains(name)) {
        found.extend(commands(program, &[path, &[name]].concat())?);
    }
    Ok(if found.is_empty() { [path.join(" ")].into() } else { found })
}

fn lines() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUND.lines().flat_map(|line| line.split(", ")).filter_map(|line| line.split_once(' '))
}

#[test]
fn a_round_has_every_command() -> Result<()> {
    let mut missing = commands(&binary()?, &[])?;
    missing.retain(|name| {
        !lines().any(|(_, line)| line.starts_with(name))
            && !OTHERS.split(", ").any(|other| name.starts_with(other))
    });
    ensure!(missing.is_empty(), "{missing:?}");
    Ok(())
}

/// Returns the commands that have not ended as expected.
fn run_round(program: &Path, address: &str, source: &str, round: usize) -> Result<Vec<String>> {
    let folder = tempfile::tempdir()?;
    let mut failures = Vec::new();
    for (code, line) in lines() {
        let line = line.replace('#', &round.to_string()).replace('@', &folder.path().display().to_string());
        let line = line.replace("SOURCE", source);
        let mut command = Command::new(program);
        command.args(line.split(' ')).env("MERIDIAN_ADDRESS", address).env("XDG_STATE_HOME", folder.path());
        let output = command.stdin(Stdio::null()).output()?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let is_refused_call = said.contains("Usage: ") || BLAME.iter().any(|part| said.contains(part));
        if is_refused_call || code != "?" && output.status.code() != Some(code.parse()?) {
            failures.push(format!("{line}: {}: {said}", output.status));
        }
    }
    Ok(failures)
}

#[test]
fn every_command_works_while_both_releases_run() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let Some(source) = RedisServer::of("redis-server", &[])? else { return Ok(()) };
    let source = format!("redis://{}", source.address());
    let new = binary()?;
    Setup::new(3).shards(1).binary(release.binary().to_owned()).run(|cluster| {
        fill(&mut cluster.client(0)?)?;
        cluster.node(0).stop(WITHIN)?;
        cluster.node(0).set_binary(&new);
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let mut round = 0;
        for leader in [0, 1] {
            until(WITHIN, "both leaders on one node", || {
                [DATA, META].into_iter().all(|shard| let_lead(cluster, shard, leader).is_ok())
                    && cluster.leaders().is_ok_and(|leaders| leaders == [leader; 2])
            })?;
            for (program, node) in [release.binary(), &new].into_iter().flat_map(|one| [(one, 0), (one, 1)]) {
                round += 1;
                let failures =
                    run_round(program, &cluster.nodes()[node].listen().to_string(), &source, round)?;
                let case = format!("{} through node {node}, while node {leader} leads", program.display());
                ensure!(failures.is_empty(), "{case}:\n{}", failures.join("\n"));
            }
        }
        Ok(())
    });
    Ok(())
}
