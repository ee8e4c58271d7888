//! `meridian dev` serves the same keys over RESP and HTTP.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Dev, HttpClient, variable};

use crate::WITHIN;

#[test]
fn a_key_is_written_and_read_over_both_protocols() -> Result<()> {
    let mut dev = Dev::start(&["--nodes", "1"])?;
    let url = variable(dev.greeting(), "KV_REST_API_URL")?;
    let address = url.strip_prefix("http://").context("no HTTP URL")?.parse()?;
    let mut http = HttpClient::connect(address, variable(dev.greeting(), "KV_REST_API_TOKEN")?, WITHIN)?;
    let mut resp = dev.client()?;
    resp.call(&["SET", "visits", "41"])?;
    let reply = http.post("/", &[], r#"["INCR","visits"]"#)?;
    ensure!(reply.body == r#"{"result":42}"#, "{reply:?}");
    ensure!(resp.call(&["GET", "visits"])?.as_str() == Some("42"));
    let exit = dev.interrupt(WITHIN)?;
    ensure!(exit.code == Some(0), "exit code {:?}\n{}", exit.code, exit.log);
    Ok(())
}
