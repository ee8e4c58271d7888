//! Latency at a fixed rate, counted from when each request was due: a server that stalls does not slow the clock.

use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use rand::{RngExt, rng};

use super::{Effort, table::Spread};

const RATE: u32 = 1000;
const KEYS: u64 = 100_000;
/// A reply that takes longer is a stall.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Requests at a fixed rate, in turns over some connections.
pub(super) struct OpenLoopLoad {
    pub(super) connections: usize,
    pub(super) interval: Duration,
    pub(super) lasts: Duration,
    /// What every request is answered with.
    pub(super) reply: &'static str,
}

/// An answered request.
pub(super) struct TimedReply {
    /// When it was to be sent.
    pub(super) due: Instant,
    /// How long after that the answer had come.
    pub(super) latency: Duration,
}

/// Median and 99th percentile in milliseconds, over the rounds.
pub(super) fn measure(address: SocketAddr, effort: Effort) -> Result<[Spread; 2]> {
    let rounds = (0..effort.rounds).map(|_| round(address, effort)).collect::<Result<Vec<_>>>()?;
    Ok([0, 1].map(|index| Spread::of(rounds.iter().map(|round| round[index]).collect())))
}

/// Median and 99th percentile of one round, in milliseconds.
pub(super) fn round(address: SocketAddr, effort: Effort) -> Result<[f64; 2]> {
    let load = OpenLoopLoad {
        connections: 50,
        interval: Duration::from_secs(1) / RATE,
        lasts: Duration::from_secs_f64(effort.seconds * 2.0),
        reply: "+OK\r\n",
    };
    let value = "o".repeat(64);
    let set = || {
        let key = format!("key:{:012}", rng().random_range(0..KEYS));
        format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n", key.len(), value.len())
    };
    let mut latencies: Vec<Duration> = load.run(address, set)?.iter().map(|answer| answer.latency).collect();
    latencies.sort();
    Ok([50, 99].map(|part| {
        let index = (latencies.len() * part / 100).min(latencies.len() - 1);
        latencies[index].as_secs_f64() * 1e3
    }))
}

impl OpenLoopLoad {
    /// Sends the requests, and waits for all answers.
    pub(super) fn run(&self, address: SocketAddr, request: impl Fn() -> String) -> Result<Vec<TimedReply>> {
        let mut senders = Vec::new();
        let mut readers = Vec::new();
        for _ in 0..self.connections {
            let stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
            let (due, dues) = mpsc::channel::<Instant>();
            let mut replies = stream.try_clone()?;
            let expected = self.reply.as_bytes();
            readers.push(thread::spawn(move || -> Result<Vec<TimedReply>> {
                let mut answers = Vec::new();
                let mut reply = vec![0; expected.len()];
                for due in dues {
                    replies.read_exact(&mut reply)?;
                    answers.push(TimedReply { due, latency: due.elapsed() });
                    ensure!(reply == expected, "open loop: {:?}", String::from_utf8_lossy(&reply));
                }
                Ok(answers)
            }));
            senders.push((stream, due));
        }
        let begun = Instant::now();
        let count = u32::try_from(self.lasts.as_nanos() / self.interval.as_nanos())?;
        for number in 0..count {
            let due = begun + self.interval * number;
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let (stream, dues) = &mut senders[number as usize % self.connections];
            let request = request();
            dues.send(due).map_err(|_| anyhow!("open loop: a reader has ended early"))?;
            stream.write_all(request.as_bytes())?;
        }
        let streams: Vec<TcpStream> = senders.into_iter().map(|(stream, _)| stream).collect();
        let mut answers = Vec::new();
        for reader in readers {
            answers.extend(reader.join().map_err(|_| anyhow!("open loop: a reader panicked"))??);
        }
        for stream in streams {
            stream.shutdown(Shutdown::Both).context("open loop: close")?;
        }
        Ok(answers)
    }
}
