//! Renders the `haproxy.cfg` of a region, which passes TLS through to the nodes.

use super::plan::{Plan, with_port};
use crate::config::{CLIENT_TLS_PORT, HTTPS_PORT};

/// The tested configuration. Its timeouts keep a late write from overtaking its retry.
const SHIPPED: &str = include_str!("../../../../deploy/haproxy/haproxy.cfg");

pub(super) fn render(plan: &Plan, region: &str) -> String {
    let mut text = format!(
        "# HAProxy 2.6 or later for the clients in {region}. It uses the ports of a node, so it needs another machine.\n\
         # `meridian setup` writes this file anew at every run.\n\n"
    );
    let sections =
        SHIPPED.lines().skip_while(|line| *line != "global").take_while(|line| !line.starts_with("frontend"));
    let is_about_proxy = |line: &&str| line.contains("send-proxy") || line.contains("PROXY protocol");
    for line in sections.filter(|line| !plan.balancers.is_empty() || !is_about_proxy(line)) {
        text += &format!("{line}\n");
    }
    let bind = if plan.machines.iter().any(|machine| machine.host.contains(':')) { ":::" } else { ":" };
    for (name, port) in [("redis", CLIENT_TLS_PORT), ("https", HTTPS_PORT)] {
        let servers = servers(plan, region, port);
        text += &format!(
            "frontend {name}
    bind {bind}{port}
    use_backend {name}_ready if {{ nbsrv({name}_ready) gt 0 }}
    default_backend {name}_running

backend {name}_ready
{servers}
backend {name}_running
    option httpchk GET /healthz
{servers}
"
        );
    }
    text.replace("\n\n\n", "\n\n").trim_end().to_owned() + "\n"
}

fn servers(plan: &Plan, region: &str, port: u16) -> String {
    let shipped = SHIPPED
        .lines()
        .find_map(|line| line.split_once(" tcp-ut ").filter(|(start, _)| start.contains("server ")));
    let (_, timeout) = shipped.expect("the shipped servers have a timeout");
    let lines = (1..).zip(&plan.machines).map(|(number, machine)| {
        let backup = if machine.region == region { "" } else { " backup" };
        format!(
            "    server {}-{number} {} tcp-ut {timeout}{backup}\n",
            machine.region,
            with_port(&machine.host, port)
        )
    });
    lines.collect()
}
