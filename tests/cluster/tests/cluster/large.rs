//! Large replies, and large keys.

use anyhow::{Result, ensure};
use meridian_testkit::{Setup, Value};

const VALUE_BYTES: usize = 60 << 20;

#[test]
fn an_enormous_reply_is_refused_and_a_large_one_is_not() {
    Setup::new(3).run(|cluster| {
        let leader = cluster.busiest()?;
        cluster.client(leader)?.call(&["SET", "large", &"x".repeat(VALUE_BYTES)])?;
        for node in [leader, (leader + 1) % 3] {
            let mut client = cluster.client(node)?;
            let mut mget = |count: usize| -> Result<Value> {
                let call: Vec<&str> =
                    std::iter::once("MGET").chain(std::iter::repeat_n("large", count)).collect();
                client.send(&call)?;
                Ok(client.read()?)
            };
            let Value::Array(values) = mget(2)? else { anyhow::bail!("MGET answers an array") };
            ensure!(
                values.iter().all(|value| matches!(value, Value::Bulk(bytes) if bytes.len() == VALUE_BYTES))
            );
            drop(values);
            // 1.2 GB.
            let refused = mget(20)?;
            ensure!(
                matches!(&refused, Value::Error(text) if text.contains("longer than 512 MB")),
                "{refused:?}"
            );
            ensure!(client.call(&["STRLEN", "large"])?.as_integer() == i64::try_from(VALUE_BYTES).ok());
        }
        Ok(())
    });
}

mod timed {
    use std::{process::Command, thread, time::Duration};

    use meridian_testkit::{Load, LoadOptions, binary, memory, until};

    use super::*;
    use crate::{
        WITHIN,
        databases::{Application, db},
        is_debug_build,
    };

    /// `MERIDIAN_MEMBERS` sets another size.
    const MEMBERS: usize = 500_000;
    const WAIT_MAX: Duration = Duration::from_millis(200);
    /// The debug build takes several times as long for a piece, and seconds for the whole key.
    const DEBUG_WAIT_MAX: Duration = Duration::from_millis(800);

    #[test]
    fn a_large_key_is_backed_up_and_restored_in_pieces() -> Result<()> {
        let members = std::env::var("MERIDIAN_MEMBERS").map_or(Ok(MEMBERS), |members| members.parse())?;
        let folder = tempfile::tempdir()?;
        let place = folder.path().display().to_string();
        Setup::timed(1).run(|cluster| {
            db(cluster, &["create", "large"])?;
            let mut client = Application::new(cluster, "large")?.client(cluster, 0)?;
            for first in (0..members).step_by(1000) {
                let pairs =
                    (first..first + 1000).flat_map(|member| [member.to_string(), format!("m{member}")]);
                client.call(
                    &["ZADD".to_owned(), "key".to_owned()].into_iter().chain(pairs).collect::<Vec<_>>(),
                )?;
            }
            client.call(&["EXPIRE", "key", "100000"])?;
            let address = cluster.nodes()[0].listen().to_string();
            let backup = |arguments: &[&str]| {
                let mut command = Command::new(binary()?);
                let output = command.arg("backup").args(arguments).args(["--address", &address]).output()?;
                ensure!(output.status.success(), "{output:?}");
                Ok(())
            };
            let process = cluster.process_ids()[0];
            let load = Load::start(LoadOptions::new(cluster.client_addresses()));
            let before = memory(process)?;
            let mut peak = 0;
            thread::scope(|scope| {
                let running = scope.spawn(|| backup(&["create", &place, "--db", "large"]));
                until(10 * WITHIN, "the backup", || {
                    peak = peak.max(memory(process).unwrap_or(u64::MAX));
                    running.is_finished()
                })?;
                running.join().expect("it runs")
            })?;
            backup(&["restore", &place, "--db", "large", "--as", "copy"])?;
            let record = load.stop()?;
            let longest =
                record.writes().iter().map(|write| write.answered - write.sent).max().unwrap_or_default();
            let extra = peak.saturating_sub(before);
            eprintln!("{members} members: {} MB of extra memory, longest wait {longest:?}", extra >> 20);
            let wait_max = if is_debug_build() { DEBUG_WAIT_MAX } else { WAIT_MAX };
            ensure!(extra <= 64 << 20 && longest <= wait_max);

            let mut copy = Application::new(cluster, "copy")?.client(cluster, 0)?;
            for question in
                [&["DBSIZE"][..], &["ZCARD", "key"], &["EXPIRETIME", "key"], &["ZRANGE", "key", "-3", "-1"]]
            {
                ensure!(copy.call(question)? == client.call(question)?, "{question:?}");
            }
            Ok(())
        });
        Ok(())
    }
}
