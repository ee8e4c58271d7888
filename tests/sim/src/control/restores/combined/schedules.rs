//! Orders of messages that random faults hardly ever bring about. No other fault runs meanwhile.

use std::{future::poll_fn, task::Poll, time::Duration};

use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, ParticipantReply, PrepareHead, PrepareKind, TransactionId},
};
use meridian_router::{ShardCall, with_deadline};
use meridian_rt::clock::{Instant, wall_ms};
use meridian_topology::NodeId;

use super::{Run, TENANT};
use crate::{
    control::{restores::faults::pause, scenario::Action},
    draw::Draw,
    invariants::Violation,
};

/// Keys of the first and the last shard.
const KEYS: [&str; 2] = ["{b}contested", "{a}contested"];

/// The number of transactions that time out, and their timeout. It ends well before the resolvers begin.
const RACES: usize = 8;
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

/// The reply to a command that the operator's host coordinates.
async fn transact(run: &Run, command: EngineCommand, args: &[&str]) -> String {
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
    let reply = run.router.transact((TENANT, 0), &wire::record(command, &args)).await;
    String::from_utf8_lossy(&reply).into_owned()
}

/// A program adds one key to another. Its coordinator pauses until its locks have ended, and a rival has changed the sum.
pub(super) async fn pause_after_each_message(run: &Run) -> Result<(), Violation> {
    let [sum, one] = KEYS;
    let increment = async |key| transact(run, EngineCommand::Zincrby, &[key, "1", "member"]).await;
    increment(one).await;
    let args = [sum, "2", sum, one];
    for round in 1.. {
        let mut program = Box::pin(transact(run, EngineCommand::Zunionstore, &args));
        let mut polls = 0;
        let early = poll_fn(|context| {
            polls += 1;
            match program.as_mut().poll(context) {
                Poll::Pending if polls == round => Poll::Ready(None),
                outcome => outcome.map(Some),
            }
        })
        .await;
        if early.is_some() {
            break;
        }
        let replies = [
            increment(sum).await,
            program.await,
            transact(run, EngineCommand::Zscore, &[sum, "member"]).await,
        ];
        if !replies[2].ends_with(&format!("\n{}\r\n", 2 * round)) {
            return Err(Violation::new("no update is lost", format!("round {round}: {replies:?}")));
        }
    }
    Ok(())
}

/// Holds back the messages between the operator's host and all nodes, or delivers them.
fn hold(run: &Run, is_held: bool) {
    (1..=run.world.scenario.nodes)
        .for_each(|node| run.world.request(Action::HoldOperator(NodeId(node), is_held)));
}

/// A write reaches its leader only after its deadline, so the leader must refuse it.
pub(super) async fn write_arrives_late(run: &Run) -> Result<(), Violation> {
    let draw = &mut Draw::new(run.world.scenario.seed, 48);
    let key = KEYS[0].as_bytes();
    let call = async |command| {
        let table = run.router.table();
        let link = table.link(table.owner_of_key(TENANT, key).ok_or(ReplyError::NO_MAP)?);
        let call = ShardCall::of(TENANT, command, std::iter::once(key));
        let replies =
            run.router.execute(link, call.planned_at(table.version_on(TENANT, link.shard()))).await?;
        replies.first().map(|reply| String::from_utf8_lossy(reply).into_owned())
    };
    let first = call(EngineCommand::Incr).await;
    hold(run, true);
    pause(draw, 20, 30).await;
    let late = with_deadline(Instant::now() + SHORT_TIMEOUT, call(EngineCommand::Incr)).await;
    pause(draw, 20, 100).await;
    hold(run, false);
    let last = call(EngineCommand::Incr).await;
    match [first.as_deref(), late.as_deref(), last.as_deref()] {
        [Ok(":1\r\n"), Err(_), Ok(":2\r\n")] => Ok(()),
        other => Err(Violation::new("no write is applied after its deadline", format!("{other:?}"))),
    }
}

/// A coordinator is cut off around its prepares, and times out. Its next messages arrive while the resolvers decide.
pub(super) async fn timeout_races_with_resolvers(run: &Run) -> Result<(), Violation> {
    let draw = &mut Draw::new(run.world.scenario.seed, 47);
    for round in 0..RACES {
        let [first, second] = KEYS.map(|key| format!("{key}{round}"));
        let pairs = [&first, "1", &second, "1"];
        let write = with_deadline(Instant::now() + SHORT_TIMEOUT, transact(run, EngineCommand::Mset, &pairs));
        tokio::join!(write, async {
            pause(draw, 5, 25).await;
            hold(run, true);
            pause(draw, 350, 450).await;
            hold(run, false);
        });
        let written = transact(run, EngineCommand::Exists, &[&first, &second]).await;
        if written != ":0\r\n" && written != ":2\r\n" {
            return Err(Violation::new(
                "transactions are executed whole",
                format!("round {round}: {written:?} of 2 keys exist"),
            ));
        }
    }
    Ok(())
}

/// Two transactions lock two shards in opposite orders. The younger must not wait. Both are left to the resolvers.
pub(super) async fn opposite_orders(run: &Run) -> Result<(), Violation> {
    let now_ms = wall_ms();
    let [older, younger] =
        [0, 1].map(|number| TransactionId { age_ms: now_ms + number, number, expires_ms: now_ms + 60_000 });
    let first = tokio::join!(prepare(run, older, KEYS[0]), prepare(run, younger, KEYS[1]));
    match [first.0, first.1, prepare(run, younger, KEYS[0]).await] {
        [Ok(true), Ok(true), Ok(false)] => Ok(()),
        other => Err(Violation::new("a transaction waits only for younger ones", format!("{other:?}"))),
    }
}

/// Whether the key's shard has prepared, or is busy. Any other reply is an error.
async fn prepare(run: &Run, id: TransactionId, key: &str) -> Result<bool, ReplyError> {
    let table = run.router.table();
    let shards = table.owners(TENANT).map(|link| table.link(link).shard()).collect();
    let head =
        PrepareHead { id, kind: PrepareKind::Commands, patience_ms: 1000, epoch: table.epoch().0, shards };
    let delete = wire::record(EngineCommand::Del, &[key.as_bytes()]);
    let record = wire::record(EngineCommand::TxPrepare, &[&[], &delete, &head.encode(), &[]]);
    let link = table.link(table.owner_of_key(TENANT, key.as_bytes()).ok_or(ReplyError::NO_MAP)?);
    let call =
        ShardCall::encoded(TENANT, true, 1, record.into()).planned_at(table.version_on(TENANT, link.shard()));
    let replies = run.router.execute(link, call).await?;
    let reply = replies.first()?;
    match ParticipantReply::decode(reply) {
        Some(ParticipantReply::Prepared(..)) => Ok(true),
        Some(ParticipantReply::Busy) => Ok(false),
        _ => Err(ReplyError::from_text(format!("ERR {}", reply.escape_ascii()))),
    }
}
