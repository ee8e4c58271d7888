//! A TCP relay in front of a source, which holds a connection at a chosen command. A test can then kill its sender at exactly
//! that step.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use anyhow::Result;
use meridian_testkit::{Client, until};
use parking_lot::Mutex;

use super::rig::info;
use crate::WITHIN;

/// The first request with this text gets no reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trap {
    text: &'static str,
    is_executed: bool,
}

impl Trap {
    /// The server does not get the request.
    pub(super) fn before(text: &'static str) -> Trap {
        Trap { text, is_executed: false }
    }

    /// The server executes the request.
    pub(super) fn after(text: &'static str) -> Trap {
        Trap { text, is_executed: true }
    }
}

#[derive(Default)]
struct State {
    armed: Option<Trap>,
    has_sprung: bool,
    checks_role: bool,
}

/// It serves until the test's process ends.
pub(super) struct Relay {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Relay {
    /// Listens at the IP address of the server.
    pub(super) fn start(server: SocketAddr) -> Result<Relay> {
        let listener = TcpListener::bind((server.ip(), 0))?;
        let state = Arc::<Mutex<State>>::default();
        let relay = Relay { address: listener.local_addr()?, state: Arc::clone(&state) };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                thread::spawn(move || serve(&client, server, &state));
            }
        });
        Ok(relay)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn arm(&self, trap: Trap) {
        let mut state = self.state.lock();
        state.armed = Some(trap);
        state.has_sprung = false;
    }

    /// Closes new connections while the server is a replica, as a balancer with a health check does.
    pub(super) fn serve_only_masters(&self) {
        self.state.lock().checks_role = true;
    }

    pub(super) fn has_sprung(&self) -> bool {
        self.state.lock().has_sprung
    }

    pub(super) fn wait_sprung(&self) -> Result<()> {
        until(WITHIN, "the trap", || self.has_sprung())
    }
}

fn serve(client: &TcpStream, server: SocketAddr, state: &Mutex<State>) -> io::Result<()> {
    let checks_role = state.lock().checks_role;
    let role = || anyhow::Ok(info(&mut Client::connect(server, WITHIN)?, "role")? == "master");
    if checks_role && !role().unwrap_or(false) {
        return Ok(());
    }
    let server = &TcpStream::connect(server)?;
    let is_held = &Mutex::new(false);
    [client, server].into_iter().try_for_each(|socket| socket.set_nodelay(true))?;
    thread::scope(|scope| {
        scope.spawn(|| {
            pump(server, client, |_| {
                let is_held = *is_held.lock();
                state.lock().has_sprung |= is_held;
                !is_held
            })
        });
        pump(client, server, |bytes| {
            let mut state = state.lock();
            let is_in =
                |trap: &mut Trap| bytes.windows(trap.text.len()).any(|part| part == trap.text.as_bytes());
            let Some(trap) = state.armed.take_if(is_in) else { return true };
            // A request that is executed springs the trap with its reply.
            (*is_held.lock(), state.has_sprung) = (true, !trap.is_executed);
            trap.is_executed
        });
    });
    Ok(())
}

/// Forwards the bytes that `passes` lets through, until either side closes.
fn pump(mut from: &TcpStream, mut to: &TcpStream, mut passes: impl FnMut(&[u8]) -> bool) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if passes(&buffer[..count]) && to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    for socket in [from, to] {
        // The other direction may have closed it already.
        drop(socket.shutdown(Shutdown::Both));
    }
}
