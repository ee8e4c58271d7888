//! Tests which scripts run on every replica and which on the leader only.

use meridian_command::EngineCommand as C;
use meridian_proxy::ProcessSettings;
use meridian_resp::write_command;
use tokio::net::TcpStream;

use crate::{memory::Running, peer::Peer};

/// Sends all lines at once and reads the replies.
async fn pipeline(client: &mut Peer<TcpStream>, lines: &[&str]) -> Vec<Vec<u8>> {
    let mut bytes = Vec::new();
    for line in lines {
        write_command(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    }
    client.send(&bytes).await;
    let mut replies = Vec::new();
    for _ in lines {
        replies.push(client.reply().await.unwrap());
    }
    replies
}

#[tokio::test]
async fn scripts_that_only_read_are_kept_apart_from_the_writes_around_them() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut client = running.connect().await;
    let reads = "EVAL #!lua\tflags=no-writes\nreturn 0";
    let lines =
        ["SET k 1", "EVAL_RO x 0", "GET k", "SET k 2", reads, "EVAL x 0", "FCALL_RO f 0", "GET k", "SET k 3"];
    let replies = pipeline(&mut client, &lines).await;
    // The mock shards do not implement scripts, so only the GET replies are checked.
    assert_eq!((&replies[2][..], &replies[7][..]), (&b"$1\r\n1\r\n"[..], &b"$1\r\n2\r\n"[..]));
    let all = true;
    let leader = false;
    assert_eq!(
        running.take_queued(),
        [
            (all, vec![C::Set]),
            (leader, vec![C::EvalRo, C::Get]),
            (all, vec![C::Set]),
            (leader, vec![C::EvalRo]),
            (all, vec![C::Eval]),
            (leader, vec![C::FcallRo, C::Get]),
            (all, vec![C::Set]),
        ]
    );
    // With no write in flight, reads are answered at once and not enqueued.
    pipeline(&mut client, &["EVAL_RO x 0", "GET k"]).await;
    assert_eq!(running.take_queued(), []);
}

#[tokio::test]
async fn scripts_stay_in_their_batch_in_transactions_and_with_client_tracking() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut client = running.connect().await;
    pipeline(&mut client, &["MULTI", "SET k 1", "EVAL_RO x 0", "EXEC"]).await;
    assert_eq!(running.take_queued(), [(true, vec![C::ExecuteAll])]);
    pipeline(&mut client, &["HELLO 3", "CLIENT TRACKING ON"]).await;
    pipeline(&mut client, &["SET k 1", "EVAL_RO x 0", "SET k 2"]).await;
    assert_eq!(running.take_queued(), [(true, vec![C::Set, C::EvalRo, C::Set])]);
}
