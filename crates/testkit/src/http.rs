//! A small blocking HTTP client that keeps its connection.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};

/// One connection, with the token of a user.
#[derive(Debug)]
pub struct HttpClient {
    stream: BufReader<TcpStream>,
    token: String,
}

/// What a request was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpReply {
    /// The status code.
    pub status: u16,
    /// Names in small letters.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: String,
}

impl HttpReply {
    /// The value of a header, by its name in small letters.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

impl HttpClient {
    /// Connects; every answer may take as long as `timeout`.
    ///
    /// # Errors
    /// If nobody accepts.
    pub fn connect(address: SocketAddr, token: &str, timeout: Duration) -> Result<HttpClient> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(HttpClient { stream: BufReader::new(stream), token: token.to_owned() })
    }

    /// Asks for a path.
    ///
    /// # Errors
    /// As [`HttpClient::post`].
    pub fn get(&mut self, path: &str) -> Result<HttpReply> {
        self.send("GET", path, &[], "")?;
        self.reply()
    }

    /// Sends a body, with further headers.
    ///
    /// # Errors
    /// If there is no answer, or none that is text.
    pub fn post(&mut self, path: &str, headers: &[(&str, &str)], body: &str) -> Result<HttpReply> {
        self.send("POST", path, headers, body)?;
        self.reply()
    }

    /// Sends a request without waiting for the answer.
    ///
    /// # Errors
    /// If the connection is broken.
    pub fn send(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Result<()> {
        let mut head =
            format!("{method} {path} HTTP/1.1\r\nhost: test\r\nauthorization: Bearer {}\r\n", self.token);
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        head += &format!("content-length: {}\r\n\r\n", body.len());
        self.stream.get_mut().write_all((head + body).as_bytes()).context("the request was not taken")
    }

    /// Sends a request, and reads its response.
    ///
    /// # Errors
    /// If the connection is broken, or the response is no HTTP.
    pub fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<HttpReply> {
        self.send(method, path, headers, body)?;
        self.reply()
    }

    fn reply(&mut self) -> Result<HttpReply> {
        let line = self.line()?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.with_context(|| format!("no status: {line}"))?;
        let mut headers = Vec::new();
        loop {
            let line = self.line()?;
            let Some((name, value)) = line.split_once(':') else { break };
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
        let mut reply = HttpReply { status, headers, body: String::new() };
        let mut body = Vec::new();
        if let Some(length) = reply.header("content-length") {
            body.resize(length.parse()?, 0);
            self.stream.read_exact(&mut body)?;
        } else if reply.header("transfer-encoding") == Some("chunked") {
            loop {
                let length = usize::from_str_radix(&self.line()?, 16)?;
                let start = body.len();
                body.resize(start + length, 0);
                self.stream.read_exact(&mut body[start..])?;
                ensure!(self.line()?.is_empty(), "a chunk is longer than it says");
                if length == 0 {
                    break;
                }
            }
        }
        reply.body = String::from_utf8(body)?;
        Ok(reply)
    }

    /// The next line, without its end.
    ///
    /// # Errors
    /// If there is none.
    pub fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.stream.read_line(&mut line)? > 0, "the connection was closed");
        line.truncate(line.trim_end_matches(['\r', '\n']).len());
        Ok(line)
    }
}
