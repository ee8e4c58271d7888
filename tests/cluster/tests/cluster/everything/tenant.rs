//! The connections of one application, and the errors that a fault may cause.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use meridian_testkit::{CallError, Client, Value, within};
use parking_lot::Mutex;

use super::machines::Machines;
use crate::{WITHIN, databases::login};

/// A client leaves a node that is silent for so long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// One use in so many ends its connection, so that returning nodes get clients.
const USES_PER_CONNECTION: u32 = 30;
const TRANSIENT: [&str; 4] = ["CLUSTERDOWN", "TIMEOUT", "LOADING", "TRYAGAIN"];

pub(super) struct Tenant {
    addresses: Vec<SocketAddr>,
    authority: PathBuf,
    login: (String, String),
    idle: Mutex<Vec<Client>>,
}

impl Tenant {
    pub(super) fn create(machines: &Machines, name: &str, options: &str) -> Result<Tenant> {
        machines.admin(&format!("db create {name} {options}"))?;
        let login = login(&machines.admin(&format!("db env {name}"))?.replace("rediss:", "redis:"))?;
        Ok(Tenant::new(machines, login))
    }

    pub(super) fn administrator(machines: &Machines) -> Result<Tenant> {
        let password = std::fs::read_to_string(machines.file("password"))?;
        Ok(Tenant::new(machines, ("default".to_owned(), password.trim().to_owned())))
    }

    fn new(machines: &Machines, login: (String, String)) -> Tenant {
        Tenant {
            addresses: machines.client_addresses(),
            authority: machines.file("ca.crt"),
            login,
            idle: Mutex::default(),
        }
    }

    /// The same login with a pool of its own.
    pub(super) fn with_new_pool(&self) -> Tenant {
        let Tenant { addresses, authority, login, .. } = self;
        Tenant {
            addresses: addresses.clone(),
            authority: authority.clone(),
            login: login.clone(),
            idle: Mutex::default(),
        }
    }

    /// A new connection to any node.
    pub(super) fn connect(&self) -> Result<Client> {
        let address = self.addresses[rand::random_range(0..self.addresses.len())];
        let mut client = Client::connect_with_tls(address, &self.authority, REPLY_TIMEOUT)?;
        client
            .call(&["AUTH", &self.login.0, &self.login.1])
            .with_context(|| format!("the login at {address}"))?;
        Ok(client)
    }

    /// Lends a connection of the pool. An error closes it.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Client) -> Result<T>) -> Result<T> {
        let idle = self.idle.lock().pop();
        let mut client = idle.map_or_else(|| self.connect(), Ok)?;
        let result = work(&mut client)?;
        self.idle.lock().extend((!rand::random_ratio(1, USES_PER_CONNECTION)).then_some(client));
        Ok(result)
    }

    pub(super) fn call(&self, line: &str) -> Result<Value> {
        self.with(|client| Ok(client.call(&line.split(' ').collect::<Vec<_>>())?))
    }

    /// The replies to a transaction.
    pub(super) fn transact(&self, lines: &[String]) -> Result<Vec<Value>> {
        let lines = ["MULTI"].into_iter().chain(lines.iter().map(String::as_str)).chain(["EXEC"]);
        let commands: Vec<Vec<&str>> = lines.map(|line| line.split(' ').collect()).collect();
        self.with(|client| {
            let replies = client.pipeline(&commands)?;
            if let Some(Value::Error(text)) = replies.iter().find(|reply| matches!(reply, Value::Error(_))) {
                return Err(CallError::Refused(text.clone()).into());
            }
            Ok(replies.last().and_then(Value::as_array).context("no array")?.to_vec())
        })
    }
}

/// Whether a failed call may have taken effect.
pub(super) fn is_in_doubt<T>(outcome: &Result<T>) -> bool {
    outcome.as_ref().is_err_and(|error| error.downcast_ref().is_some_and(CallError::may_be_applied))
}

fn is_transient(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(CallError::Refused(text)) => TRANSIENT.iter().any(|code| text.starts_with(code)),
        other => other.is_some(),
    }
}

/// `None` for an error that the client of a faulty node may get.
pub(super) fn unless_transient<T>(outcome: Result<T>) -> Result<Option<T>> {
    outcome.map(Some).or_else(|error| if is_transient(&error) { Ok(None) } else { Err(error) })
}

/// Repeats idempotent work after such errors.
pub(super) fn retry<T>(work: impl Fn() -> Result<T>) -> Result<T> {
    // A last attempt names the error.
    within(WITHIN, "an answer", || unless_transient(work()).transpose()).unwrap_or_else(|_| work())
}
