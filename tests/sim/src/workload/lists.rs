//! Transactions and scripts that append to lists and read them. The checker orders them afterwards.

use std::{collections::BTreeSet, sync::Arc};

use meridian_resp::Value;
use meridian_testkit::{ListCommand, ListTransaction, TransactionOutcome};

use super::transactions::transact;
use crate::{
    client::{Client, NoReply},
    invariants::Violation,
    proxy::{Call, call},
    world::now,
};

/// The lists that clients use at one time.
const LISTS: u64 = 4;
/// One of them is replaced after so many microseconds, which keeps the reads short.
const ROTATION_US: u64 = 500_000;
const COMMANDS_MAX: u64 = 4;
/// Takes pairs of a key and an element. It reads the keys whose element is empty, and appends to the others.
const SCRIPT: &str = "local replies = {} for i = 1, #ARGV / 2 do local key, element = ARGV[2 * i - 1], ARGV[2 * i] \
    replies[i] = element == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, element) \
    end return replies";

/// The way in which a transaction is sent.
#[derive(Clone, Copy)]
enum Form {
    Multi,
    /// Its first command is a read under `WATCH`, and the others follow in `MULTI`.
    Watched,
    /// A script that declares at most so many of its keys.
    Script(usize),
}

pub(crate) async fn run(mut client: Client) {
    while !client.world.finishing() {
        client.think().await;
        let commands = (0..client.draw.between(1, COMMANDS_MAX)).map(|_| draw_command(&mut client)).collect();
        let scenario = &client.world.scenario;
        let form = match client.draw.between(0, 99) {
            0..15 if scenario.cross_shard().has_transactions() => Form::Script(1),
            0..30 => Form::Script(usize::MAX),
            30..65 if scenario.has_limits() => Form::Watched,
            _ => Form::Multi,
        };
        perform(&client, commands, form).await;
    }
}

/// Reads every list once more, so that the checker sees an acknowledged append that was lost.
pub(super) async fn audit(client: &Client) {
    let keys: BTreeSet<String> = {
        let history = client.world.lists.lock();
        history.iter().flat_map(|one| &one.commands).map(|command| key(command).to_owned()).collect()
    };
    let reads: Vec<_> = keys.into_iter().map(|key| ListCommand::Read { key, elements: Vec::new() }).collect();
    while !reads.is_empty()
        && !perform(client, reads.clone(), Form::Multi).await
        && client.world.violation().is_none()
    {}
}

fn draw_command(client: &mut Client) -> ListCommand {
    let number = now() / ROTATION_US + client.draw.between(0, LISTS - 1);
    let key = client.world.scenario.joint_key("list", number);
    if client.draw.percent(50) {
        ListCommand::Append { key, element: client.world.number() }
    } else {
        ListCommand::Read { key, elements: Vec::new() }
    }
}

pub(crate) fn key(command: &ListCommand) -> &str {
    let (ListCommand::Append { key, .. } | ListCommand::Read { key, .. }) = command;
    key
}

/// Sends a transaction, and enters it in the history. Returns whether it is known to have committed.
async fn perform(client: &Client, commands: Vec<ListCommand>, form: Form) -> bool {
    let world = Arc::clone(&client.world);
    let index = {
        // Entered first, because the host may die before the reply.
        let mut history = world.lists.lock();
        history.push(ListTransaction {
            called: now(),
            outcome: TransactionOutcome::Unknown,
            commands: commands.clone(),
        });
        history.len() - 1
    };
    let replies = match (form, &commands[..]) {
        (Form::Script(declared), all) => run_script(client, all, declared).await,
        (Form::Watched, [read @ ListCommand::Read { .. }, rest @ ..]) if !rest.is_empty() => {
            run_watched(client, read, rest).await
        }
        (_, [only]) => client.pipeline(&[call_of(client, only)]).await.into_iter().collect(),
        (_, all) => run_multi(client, all).await,
    };
    let mut history = world.lists.lock();
    let transaction = &mut history[index];
    match replies {
        Ok(replies) if fill_in(&mut transaction.commands, &replies).is_some() => {
            transaction.outcome = TransactionOutcome::Committed(now());
            return true;
        }
        Ok(replies) => {
            world.demand(Err(Violation::new(
                "transactions are executed whole",
                format!("{commands:?} -> {replies:?}"),
            )));
        }
        Err(NoReply::NotApplied) => transaction.outcome = TransactionOutcome::Aborted,
        Err(NoReply::Unknown) => {}
    }
    false
}

/// With transactions over shards, some elements make their lists too large to be copied for a script.
fn text_of(client: &Client, element: u64) -> String {
    let is_large = client.world.scenario.cross_shard().has_transactions() && element.is_multiple_of(24);
    let width = if is_large { 4200 } else { 0 };
    format!("{element:0width$}")
}

fn call_of(client: &Client, command: &ListCommand) -> Call {
    match command {
        ListCommand::Append { key, element } => call(["RPUSH", key, &text_of(client, *element)]),
        ListCommand::Read { key, .. } => call(["LRANGE", key, "0", "-1"]),
    }
}

async fn run_multi(client: &Client, commands: &[ListCommand]) -> Result<Vec<Value>, NoReply> {
    let calls: Vec<Call> = commands.iter().map(|command| call_of(client, command)).collect();
    transact(client, &calls).await.into_iter().collect()
}

async fn run_watched(
    client: &Client,
    read: &ListCommand,
    rest: &[ListCommand],
) -> Result<Vec<Value>, NoReply> {
    let [Ok(_), Ok(list)] = &client.pipeline(&[call(["WATCH", key(read)]), call_of(client, read)]).await[..]
    else {
        client.pipeline(&[call(["UNWATCH"])]).await;
        return Err(NoReply::NotApplied);
    };
    Ok([vec![list.clone()], run_multi(client, rest).await?].concat())
}

async fn run_script(
    client: &Client,
    commands: &[ListCommand],
    declared: usize,
) -> Result<Vec<Value>, NoReply> {
    let mut script = call(["EVAL", SCRIPT, &commands.len().min(declared).to_string()]);
    script.extend(call(commands.iter().map(key).take(declared)));
    script.extend(commands.iter().flat_map(|command| match command {
        ListCommand::Append { key, element } => call([key, &*text_of(client, *element)]),
        ListCommand::Read { key, .. } => call([key, ""]),
    }));
    let reply = client.pipeline(&[script]).await.remove(0)?;
    Ok(reply.as_array().unwrap_or_default().to_vec())
}

/// Stores the replies of the reads. `None` if the replies do not fit the commands.
fn fill_in(commands: &mut [ListCommand], replies: &[Value]) -> Option<()> {
    for (command, reply) in commands.iter_mut().zip(replies) {
        match command {
            ListCommand::Append { .. } => _ = reply.as_integer()?,
            ListCommand::Read { elements, .. } => {
                *elements =
                    reply.as_array()?.iter().map(|one| one.as_str()?.parse().ok()).collect::<Option<_>>()?;
            }
        }
    }
    (commands.len() == replies.len()).then_some(())
}
