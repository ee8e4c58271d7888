//! Generates `GET`s and `SET`s of which a share goes to hot keys. `redis-benchmark` knows only uniform ones, and one value.
//!
//! This crate is not optimized, so a request is only copied together, and a reply is only counted and searched for a `-`.

use std::{
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    os::fd::AsRawFd,
    sync::LazyLock,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use meridian_testkit::write_command;
use mio::{Events, Interest, Poll, Token, unix::SourceFd};
use rand::{RngExt, rng};

use super::HOT_KEYS;

const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// Values are slices of this: letters in no order, so that compression gains little.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; 4 << 20];
    rng().fill(&mut noise[..]);
    noise.iter().map(|byte| b'A' + byte % 58).collect()
});

/// The strings from `key:000000000000` on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Data {
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Get,
    Set,
    /// Sets each key once, in order, however long that takes.
    Fill,
}

/// The workload of the clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) access: Access,
    pub(super) clients: usize,
    pub(super) pipeline: u64,
    /// The share of the requests that go to the first [`HOT_KEYS`].
    pub(super) hot_percent: u64,
}

impl Traffic {
    pub(super) const FILL: Traffic =
        Traffic { access: Access::Fill, clients: 8, pipeline: 64, hot_percent: 0 };

    pub(super) const fn of(access: Access, pipeline: u64, hot_percent: u64) -> Traffic {
        Traffic { access, clients: 50, pipeline, hot_percent }
    }
}

/// The measurements of the clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct Served {
    pub(super) requests: u64,
    /// Requests per second.
    pub(super) rate: f64,
    /// Of a whole pipeline.
    pub(super) p99: Duration,
}

struct Requests {
    data: Data,
    traffic: Traffic,
    /// A request for the first key, and the position of the key's last digit.
    template: (Vec<u8>, usize),
    reply_bytes: usize,
    random: u64,
    sent: u64,
    buffer: Vec<u8>,
}

impl Requests {
    fn new(data: Data, traffic: Traffic) -> Requests {
        let key = b"key:000000000000";
        let value = &NOISE[..data.value_bytes];
        let mut request = Vec::new();
        let reply_bytes = if traffic.access == Access::Get {
            write_command(&mut request, [&b"GET"[..], key].into_iter());
            format!("${}\r\n\r\n", value.len()).len() + value.len()
        } else {
            write_command(&mut request, [&b"SET"[..], key, value].into_iter());
            "+OK\r\n".len()
        };
        let last_digit = "*2\r\n$3\r\nGET\r\n$16\r\n".len() + key.len() - 1;
        let random = rng().random::<u64>() | 1;
        Requests {
            data,
            traffic,
            template: (request, last_digit),
            reply_bytes,
            random,
            sent: 0,
            buffer: Vec::new(),
        }
    }

    /// A xorshift generator, because that of `rand` is slow without optimization.
    fn below(&mut self, end: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % end
    }

    /// Sends a pipeline, and returns the bytes of its replies.
    fn send(&mut self, mut stream: &TcpStream) -> Result<usize> {
        let Traffic { access, pipeline, hot_percent, .. } = self.traffic;
        let Data { keys, value_bytes } = self.data;
        let count = if access == Access::Fill { pipeline.min(keys - self.sent) } else { pipeline };
        self.buffer.clear();
        for _ in 0..count {
            let among = if self.below(100) < hot_percent { HOT_KEYS.min(keys) } else { keys };
            let mut number = if access == Access::Fill { self.sent } else { self.below(among) };
            let from = self.below((NOISE.len() - value_bytes) as u64) as usize;
            let mut at = self.buffer.len() + self.template.1;
            self.buffer.extend_from_slice(&self.template.0);
            let buffer = self.buffer.as_mut_slice();
            while number > 0 {
                (buffer[at], number, at) = (b'0' + (number % 10) as u8, number / 10, at - 1);
            }
            if access != Access::Get {
                let end = buffer.len() - 2;
                buffer[end - value_bytes..end].copy_from_slice(&NOISE[from..from + value_bytes]);
            }
            self.sent += 1;
        }
        let mut rest = &self.buffer[..];
        while !rest.is_empty() {
            match stream.write(rest) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
                written => rest = &rest[written?..],
            }
        }
        Ok(count as usize * self.reply_bytes)
    }
}

/// Sends requests for some seconds. An error or a missing key fails the run.
pub(super) fn run(
    address: SocketAddr,
    login: Option<&(String, String)>,
    data: Data,
    traffic: Traffic,
    seconds: f64,
) -> Result<Served> {
    let mut requests = Requests::new(data, traffic);
    let mut poll = Poll::new()?;
    let mut clients = Vec::new();
    let begun = Instant::now();
    for number in 0..traffic.clients {
        let stream = connect(address, login)?;
        poll.registry().register(&mut SourceFd(&stream.as_raw_fd()), Token(number), Interest::READABLE)?;
        clients.push((requests.send(&stream)?, Instant::now(), stream));
    }
    let mut running = clients.iter().filter(|(awaited, ..)| *awaited > 0).count();
    let mut events = Events::with_capacity(64);
    let mut input = vec![0; 1 << 20];
    let mut latencies = Vec::new();
    while running > 0 {
        match poll.poll(&mut events, Some(REPLY_TIMEOUT)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            polled => polled?,
        }
        ensure!(!events.is_empty(), "no reply within {REPLY_TIMEOUT:?}");
        for event in &events {
            let (awaited, sent_at, stream) = &mut clients[event.token().0];
            // The buffer holds all replies of a pipeline, so one read takes what has come.
            let read = match stream.read(&mut input) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                read => read?,
            };
            if read == 0 || read > *awaited || input[..read].contains(&b'-') {
                bail!(
                    "after {} requests: {:?}",
                    requests.sent,
                    String::from_utf8_lossy(&input[..read.min(300)])
                );
            }
            *awaited -= read;
            if *awaited > 0 {
                continue;
            }
            let now = Instant::now();
            latencies.push(now - std::mem::replace(sent_at, now));
            if traffic.access == Access::Fill || (now - begun).as_secs_f64() < seconds {
                *awaited = requests.send(stream)?;
            }
            if *awaited == 0 {
                poll.registry().deregister(&mut SourceFd(&stream.as_raw_fd()))?;
                running -= 1;
            }
        }
    }
    let rate = requests.sent as f64 / begun.elapsed().as_secs_f64();
    let rank = latencies.len() * 99 / 100;
    Ok(Served { requests: requests.sent, rate, p99: *latencies.select_nth_unstable(rank).1 })
}

fn connect(address: SocketAddr, login: Option<&(String, String)>) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    if let Some((user, password)) = login {
        let mut request = Vec::new();
        let mut reply = [0; 5];
        write_command(&mut request, ["AUTH", user, password].map(str::as_bytes).into_iter());
        stream.write_all(&request)?;
        stream.read_exact(&mut reply)?;
        ensure!(&reply == b"+OK\r\n", "AUTH fails");
    }
    stream.set_nonblocking(true)?;
    Ok(stream)
}
