//! Transfers between accounts, by scripts and under `WATCH`, and reads of all accounts at once.

use meridian_resp::Value;

use super::transactions::transact;
use crate::{
    client::{Client, number},
    invariants::bank::{self, OVERDRAFT},
    proxy::{Call, call},
};

const ACCOUNTS: u64 = 4;
/// Moves `ARGV[1]` from the first key to the second, unless the first would fall below `ARGV[2]`.
const TRANSFER: &str = "if (redis.call('GET', KEYS[1]) or 0) - ARGV[1] < tonumber(ARGV[2]) then return 0 end \
    redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) return 1";
/// Like [`TRANSFER`], but `ARGV[3]` names the second key. The script finds that it needs another shard after its first write.
const TRANSFER_TO_UNDECLARED: &str = "if (redis.call('GET', KEYS[1]) or 0) - ARGV[1] < tonumber(ARGV[2]) then return 0 end \
    redis.call('DECRBY', KEYS[1], ARGV[1]) redis.pcall('INCRBY', ARGV[3], ARGV[1]) return 1";
/// Exchanges two balances by commands that combine shards.
const EXCHANGE: &str = "redis.call('INCRBY', KEYS[1], 0) redis.call('INCRBY', KEYS[2], 0) redis.call('COPY', KEYS[1], ARGV[1]) \
    redis.call('RENAME', KEYS[2], KEYS[1]) redis.call('RENAME', ARGV[1], KEYS[2]) return 1";

/// The readers judge the transfers, so their outcomes are not kept.
pub(crate) async fn run(mut client: Client) {
    let accounts: Vec<String> =
        (0..ACCOUNTS).map(|one| client.world.scenario.joint_key("account", one)).collect();
    while !client.world.finishing() {
        client.think().await;
        let from = client.draw.pick(&accounts);
        let to = client.draw.pick(&accounts);
        let amount = client.draw.between(1, OVERDRAFT as u64) as i64;
        let crosses = client.world.scenario.cross_shard().has_transactions();
        let [text, lowest] = [amount, -OVERDRAFT].map(|number| number.to_string());
        match client.draw.between(0, 99) {
            choice @ 0..10 if crosses => {
                let transfer = call(["EVAL", TRANSFER_TO_UNDECLARED, "1", from, &text, &lowest, to]);
                drop(client.pipeline(&vec![transfer; 1 + choice as usize % 3]).await);
            }
            10..15 if crosses => {
                drop(client.pipeline(&[call(["EVAL", EXCHANGE, "2", from, to, "in-transit"])]).await)
            }
            15..20 if crosses => {
                let both = [[from, to], [to, &accounts[0]]];
                drop(
                    client
                        .pipeline(
                            &both.map(|[from, to]| call(["EVAL", TRANSFER, "2", from, to, &text, &lowest])),
                        )
                        .await,
                )
            }
            // The key exists only within an exchange, whose locks this read claims at once.
            20..22 if crosses => {
                drop(client.pipeline(&[call(["XREAD", "STREAMS", "in-transit", "$"])]).await)
            }
            0..25 => drop(client.pipeline(&[call(["EVAL", TRANSFER, "2", from, to, &text, &lowest])]).await),
            25..60 => transfer_under_watch(&client, from, to, amount).await,
            choice => read(&client, &accounts, choice < 80).await,
        }
    }
}

/// Writes absolute balances, so that a missed conflict changes the total.
async fn transfer_under_watch(client: &Client, from: &str, to: &str, amount: i64) {
    let reads = [call(["WATCH", from, to]), call(["GET", from]), call(["GET", to])];
    let writes = match &client.pipeline(&reads).await[..] {
        [Ok(_), Ok(source), Ok(target)] if from != to && number(source) - amount >= -OVERDRAFT => vec![
            call(["MULTI"]),
            call(["SET", from, &(number(source) - amount).to_string()]),
            call(["SET", to, &(number(target) + amount).to_string()]),
            call(["EXEC"]),
        ],
        _ => vec![call(["UNWATCH"])],
    };
    client.pipeline(&writes).await;
}

async fn read(client: &Client, accounts: &[String], as_transaction: bool) {
    let keys = accounts.iter().map(String::as_str);
    let balances: Result<Vec<Value>, _> = if as_transaction {
        let reads: Vec<Call> = keys.map(|key| call(["GET", key])).collect();
        transact(client, &reads).await.into_iter().collect()
    } else {
        let reply = client.pipeline(&[call(["MGET"].into_iter().chain(keys))]).await.remove(0);
        reply.map(|reply| reply.as_array().unwrap_or_default().to_vec())
    };
    if let Ok(balances) = balances {
        client.world.demand(bank::judge(&balances.iter().map(number).collect::<Vec<_>>(), accounts.len()));
    }
}
