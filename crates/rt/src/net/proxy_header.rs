//! Reads the header of the PROXY protocol, versions 1 and 2, with which a TCP load balancer states a client's address.

use std::{io, net::SocketAddr};

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The number of bytes that tell either version from RESP, HTTP and TLS.
pub(super) const SIGNATURE_BYTES: usize = 6;
/// The longest header of version 1.
const TEXT_BYTES_MAX: usize = 107;
/// The fixed part of a header of version 2. It ends with the length of the rest.
const BINARY_HEAD_BYTES: usize = 16;
/// The limit for that rest. Balancers add a few fields there, such as the TLS server name.
const BINARY_REST_BYTES_MAX: usize = 4096;

/// Whether the first bytes of a connection are those of a PROXY header.
pub fn is_header(first: &[u8]) -> bool {
    first.starts_with(b"PROXY ") || first.starts_with(&v2::PROTOCOL_PREFIX[..SIGNATURE_BYTES])
}

/// Consumes a header and nothing after it. Returns the client's address, or `None` if the balancer speaks for itself, as in
/// a health check.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] if there is no valid header, or the connection's error.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut header = vec![0; SIGNATURE_BYTES];
    stream.read_exact(&mut header).await?;
    if !is_header(&header) {
        return Err(invalid("the connection begins with something else"));
    }
    if header[0] == b'P' {
        while !header.ends_with(b"\n") && header.len() < TEXT_BYTES_MAX {
            header.push(stream.read_u8().await?);
        }
        return Ok(match v1::Header::try_from(&header[..]).map_err(invalid)?.addresses {
            v1::Addresses::Tcp4(ends) => Some((ends.source_address, ends.source_port).into()),
            v1::Addresses::Tcp6(ends) => Some((ends.source_address.to_canonical(), ends.source_port).into()),
            v1::Addresses::Unknown => None,
        });
    }
    header.resize(BINARY_HEAD_BYTES, 0);
    stream.read_exact(&mut header[SIGNATURE_BYTES..]).await?;
    let rest =
        usize::from(u16::from_be_bytes([header[BINARY_HEAD_BYTES - 2], header[BINARY_HEAD_BYTES - 1]]));
    if rest > BINARY_REST_BYTES_MAX {
        return Err(invalid("the header is too long"));
    }
    header.resize(BINARY_HEAD_BYTES + rest, 0);
    stream.read_exact(&mut header[BINARY_HEAD_BYTES..]).await?;
    let header = v2::Header::try_from(&header[..]).map_err(invalid)?;
    Ok(match header.addresses {
        _ if header.command == v2::Command::Local => None,
        v2::Addresses::IPv4(ends) => Some((ends.source_address, ends.source_port).into()),
        v2::Addresses::IPv6(ends) => Some((ends.source_address.to_canonical(), ends.source_port).into()),
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
    })
}

fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

    #[tokio::test]
    async fn a_header_is_read_and_nothing_after_it() {
        let with_field =
            [BINARY, b"\x21\x11\0\x10\xc0\0\x02\x07\x0a\0\0\x01\0\x33\x18\xeb\x04\0\x01x"].concat();
        for (header, client) in [
            (&b"PROXY TCP4 192.0.2.7 10.0.0.1 51 6379\r\n"[..], Some("192.0.2.7:51")),
            (b"PROXY TCP6 2001:db8::7 ::1 51 6379\r\n", Some("[2001:db8::7]:51")),
            (b"PROXY UNKNOWN\r\n", None),
            (&with_field, Some("192.0.2.7:51")),
            (&[BINARY, b"\x20\0\0\0"].concat(), None),
        ] {
            let input = [header, b"PING\r\n"].concat();
            let mut rest = &input[..];
            assert_eq!(read(&mut rest).await.unwrap(), client.map(|client| client.parse().unwrap()));
            assert_eq!(rest, b"PING\r\n");
        }
    }

    #[tokio::test]
    async fn anything_else_is_invalid() {
        for input in [
            &b"PING\r\n"[..],
            b"PROXY TCP4 192.0.2.7\r\n",
            &[&b"PROXY "[..], &[b'x'; 200]].concat(),
            &[BINARY, b"\x21\x11\xff\xff"].concat(),
            &[BINARY, b"\x21\x11\0\x01x"].concat(),
        ] {
            assert_eq!(
                read(&mut &input[..]).await.unwrap_err().kind(),
                io::ErrorKind::InvalidData,
                "{input:?}"
            );
        }
    }
}
