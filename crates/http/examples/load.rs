//! The load of `cargo xtask bench --only http`, and what it is compared with: a server that does nothing else than speak HTTP.
//!
//! `load constant BODY` answers every request with that body; it prints its address.
//! `load run PROTOCOL ADDRESS CONNECTIONS SECONDS REQUEST REPLY` sends a request over so many connections, each time when the
//! last is answered, and prints requests per second and the median latency in microseconds. PROTOCOL is `http` or `resp`; an
//! answer other than REPLY (of HTTP the body) ends it with an error.

#![expect(clippy::print_stdout, reason = "a program for another program")]

use std::{
    convert::Infallible,
    env,
    error::Error,
    net::SocketAddr,
    sync::Arc,
    thread::available_parallelism,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::Builder,
    task::JoinSet,
};

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    // As many threads as `meridian start` has by default: where there are two cores, one.
    let threads = available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1));
    Builder::new_multi_thread().worker_threads(threads).enable_all().build()?.block_on(run(&arguments))
}

async fn run(arguments: &[String]) -> Result<(), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words[..] {
        ["constant", body] => constant(Bytes::copy_from_slice(body.as_bytes())).await,
        ["run", protocol, address, connections, seconds, request, reply] => {
            let answers = match protocol {
                "http" => Answers::Http,
                "resp" => Answers::Resp,
                other => return Err(format!("no protocol: {other}").into()),
            };
            let run = Run {
                answers,
                address: address.parse()?,
                until: Instant::now() + Duration::from_secs_f64(seconds.parse()?),
                request: request.as_bytes().to_vec(),
                reply: reply.as_bytes().to_vec(),
            };
            run.load(connections.parse()?).await
        }
        _ => {
            Err("usage: load constant BODY | load run PROTOCOL ADDRESS CONNECTIONS SECONDS REQUEST REPLY"
                .into())
        }
    }
}

async fn constant(body: Bytes) -> Result<(), Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let body = body.clone();
        let answer = service_fn(move |request: Request<Incoming>| {
            let body = body.clone();
            async move {
                // As a server must that has to know what it is asked.
                drop(request.into_body().collect().await);
                let answer =
                    Response::builder().header(CONTENT_TYPE, "application/json").body(Full::new(body));
                Ok::<_, Infallible>(answer.expect("a valid header"))
            }
        });
        tokio::spawn(async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            if let Err(error) = builder.serve_connection(TokioIo::new(stream), answer).await {
                eprintln!("a connection has ended early: {error}");
            }
        });
    }
}

#[derive(Clone, Copy)]
enum Answers {
    Http,
    Resp,
}

impl Answers {
    /// Where the answer begins and ends that counts, if all of it is there.
    fn whole(self, bytes: &[u8]) -> Result<Option<(usize, usize)>, Failure> {
        match self {
            Answers::Resp => Ok(meridian_resp::reply_length(bytes)?.map(|length| (0, length))),
            Answers::Http => {
                let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
                    return Ok(None);
                };
                let head = std::str::from_utf8(&bytes[..end])?.to_ascii_lowercase();
                if !head.starts_with("http/1.1 200 ") {
                    return Err(head.into());
                }
                let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
                let length: usize = length.ok_or("an answer without a length")?.trim().parse()?;
                let begin = end + 4;
                Ok((bytes.len() >= begin + length).then_some((begin, begin + length)))
            }
        }
    }
}

struct Run {
    answers: Answers,
    address: SocketAddr,
    until: Instant,
    request: Vec<u8>,
    reply: Vec<u8>,
}

impl Run {
    async fn load(self, connections: usize) -> Result<(), Failure> {
        let run = Arc::new(self);
        let began = Instant::now();
        let mut clients = JoinSet::new();
        for _ in 0..connections {
            clients.spawn(Arc::clone(&run).client());
        }
        let mut latencies = Vec::new();
        while let Some(client) = clients.join_next().await {
            latencies.append(&mut client??);
        }
        let rate = latencies.len() as f64 / began.elapsed().as_secs_f64();
        latencies.sort_unstable();
        let median = latencies.get(latencies.len() / 2).ok_or("no request was answered in time")?;
        println!("{rate:.0} {}", median.as_secs_f64() * 1e6);
        Ok(())
    }

    /// One connection; the latencies of its requests.
    async fn client(self: Arc<Run>) -> Result<Vec<Duration>, Failure> {
        let mut stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let mut latencies = Vec::new();
        let mut buffer = Vec::new();
        while Instant::now() < self.until {
            let sent = Instant::now();
            stream.write_all(&self.request).await?;
            buffer.clear();
            let (begin, end) = loop {
                if stream.read_buf(&mut buffer).await? == 0 {
                    return Err("the server has closed the connection".into());
                }
                if let Some(whole) = self.answers.whole(&buffer)? {
                    break whole;
                }
            };
            latencies.push(sent.elapsed());
            if buffer[begin..end] != self.reply || end != buffer.len() {
                return Err(format!("unexpected answer: {}", buffer.escape_ascii()).into());
            }
        }
        Ok(latencies)
    }
}
