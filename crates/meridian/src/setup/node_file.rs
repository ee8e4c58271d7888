//! Renders a machine's `node.toml`. In an existing file, only the settings that follow from the plan change.

use std::{fs, path::Path};

use toml::{Value, de::DeTable};

use super::{
    about,
    plan::{CLIENTS_CERT, CLIENTS_KEY, Machine, Plan, with_port},
    secrets::{BACKUP_KEY, CLUSTER_SECRET, DATA_KEY, PASSWORD},
};
use crate::{
    config::{CLIENT_TLS_PORT, Config, HTTPS_PORT, METRICS_PORT, NODE_PORT},
    failure::Failure,
};

pub(super) const NAME: &str = "node.toml";

/// The new text of the file.
///
/// # Errors
/// Fails if the existing file is invalid.
pub(super) fn render(
    dir: &Path,
    plan: &Plan,
    machine: &Machine,
    had_balancers: bool,
) -> Result<String, Failure> {
    let path = dir.join(&machine.host).join(NAME);
    let mut has_own_certificate = false;
    let mut text = if path.exists() {
        has_own_certificate = !Config::of_file(&path)?.tls_cert.as_os_str().is_empty();
        fs::read_to_string(&path)
            .map_err(|error| about(&path, &error))?
            .trim_start_matches('\u{feff}')
            .to_owned()
    } else {
        template(plan)
    };
    let join: Vec<String> = plan.machines.iter().map(|other| with_port(&other.host, NODE_PORT)).collect();
    let mut settings = vec![
        ("region", Value::from(&*machine.region)),
        ("zone", Value::from(&*machine.zone)),
        ("advertise", Value::from(with_port(&machine.host, NODE_PORT))),
        ("join", Value::from(join)),
    ];
    if plan.tls_cert.is_some() || !has_own_certificate {
        settings.extend([("tls_cert", CLIENTS_CERT.into()), ("tls_key", CLIENTS_KEY.into())]);
    }
    if let Some(command) = &plan.key_command {
        settings.extend([("key_command", command.as_str().into()), ("key_file", "".into())]);
    }
    // The nodes must expect the PROXY protocol exactly if haproxy.cfg sends it.
    if !plan.balancers.is_empty() || had_balancers {
        settings.push(("proxy_protocol_from", plan.balancers.clone().into()));
    }
    for (key, value) in settings {
        set(&mut text, key, &value)
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    }
    Ok(text)
}

fn template(plan: &Plan) -> String {
    let has_ipv6 = plan.machines.iter().any(|machine| machine.host.contains(':'));
    let any = if has_ipv6 { "[::]" } else { "0.0.0.0" };
    format!(
        r#"# `meridian setup` maintains region, zone, advertise, join and the settings of its options, and keeps other changes.
region = ""
zone = ""
advertise = ""
join = []
data = "/var/lib/meridian"

listen = "{any}:{NODE_PORT}"
client_listen = ""
client_tls_listen = "{any}:{CLIENT_TLS_PORT}"
https_listen = "{any}:{HTTPS_PORT}"
metrics_listen = "{any}:{METRICS_PORT}"
client_topology = "none"
shutdown_delay = "3s"

node_ca = "ca.crt"
node_cert = "node.crt"
node_key = "node.key"
tls_cert = ""
tls_key = ""
cluster_secret_file = "{CLUSTER_SECRET}"
password_file = "{PASSWORD}"
key_file = "{DATA_KEY}"
backup_key_file = "{BACKUP_KEY}"
"#
    )
}

/// Replaces the value of a key. A new key goes before the first one, where no table can claim it.
fn set(text: &mut String, key: &str, value: &Value) -> Result<(), toml::de::Error> {
    let table = DeTable::parse(text)?;
    let entries = || table.get_ref().iter();
    let existing = entries().find(|(known, _)| known.get_ref() == key).map(|(_, old)| old.span());
    let first = entries().map(|(known, _)| known.span().start).min().unwrap_or(0);
    match existing {
        Some(span) => text.replace_range(span, &value.to_string()),
        None => {
            text.insert_str(text[..first].rfind('\n').map_or(0, |end| end + 1), &format!("{key} = {value}\n"))
        }
    }
    Ok(())
}
