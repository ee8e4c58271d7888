//! A client that reads raw replies.

use std::time::Duration;

use meridian_resp::{Value, decode, reply_length, write_command};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Timeout for every read and every wait.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `condition` holds. Panics with `what` after [`WAIT_TIMEOUT`].
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polls = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, polls).await.expect(what);
}

pub(crate) struct Peer<S> {
    stream: S,
    buffer: Vec<u8>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Peer<S> {
    pub(crate) fn new(stream: S) -> Peer<S> {
        Peer { stream, buffer: Vec::new() }
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        // The server may have closed the connection, which the next read will show.
        drop(self.stream.write_all(bytes).await);
    }

    /// The next reply as bytes, or none if the connection was closed.
    pub(crate) async fn reply(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(length) = reply_length(&self.buffer).expect("RESP") {
                return Some(self.buffer.drain(..length).collect());
            }
            let read = self.stream.read_buf(&mut self.buffer);
            let read = tokio::time::timeout(WAIT_TIMEOUT, read).await.expect("a reply in time");
            if !matches!(read, Ok(length) if length > 0) {
                assert!(self.buffer.is_empty(), "closed inside a reply: {:?}", self.buffer);
                return None;
            }
        }
    }

    /// Splits a line at spaces, sends it as a command, and reads the reply.
    pub(crate) async fn call(&mut self, line: &str) -> Option<Vec<u8>> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut bytes = Vec::new();
        write_command(&mut bytes, words.into_iter());
        self.send(&bytes).await;
        self.reply().await
    }

    /// Like [`Peer::call`], but decodes the reply.
    pub(crate) async fn value(&mut self, line: &str) -> Value {
        let reply = self.call(line).await.expect("a reply");
        decode(&reply.into()).expect("RESP").expect("complete").0
    }

    /// Like [`Peer::call`], but returns the text of a string reply.
    pub(crate) async fn text(&mut self, line: &str) -> String {
        self.value(line).await.as_str().expect("a text").to_owned()
    }

    /// Frees the unused part of the input buffer.
    pub(crate) fn shrink(&mut self) {
        self.buffer.shrink_to_fit();
    }

    /// The bytes that were read along with the last reply and follow it.
    pub(crate) fn arrived(&self) -> &[u8] {
        &self.buffer
    }

    /// Shuts down the write side and reads until the server closes the connection.
    pub(crate) async fn rest(&mut self) -> Vec<u8> {
        // The other side may have closed already.
        drop(self.stream.shutdown().await);
        let mut bytes = std::mem::take(&mut self.buffer);
        let read = self.stream.read_to_end(&mut bytes);
        drop(tokio::time::timeout(WAIT_TIMEOUT, read).await.expect("closed in time"));
        bytes
    }
}
