//! Decodes request bodies: decompresses gzip, and strips a byte order mark before JSON.

use std::io::Read;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{ACCEPT_ENCODING, CONTENT_ENCODING},
};
use meridian_command::ReplyError;
use meridian_rt::blocking;

use crate::answer::{self, Body};

/// Bytes that are decompressed between two checks of the limits.
const STEP: u64 = 256 << 10;

/// Decodes a body according to its `Content-Encoding`. As the output grows, `reserve` is called with the bytes held so
/// far, and may reject the request.
///
/// # Errors
/// Returns the error response: 415 for an encoding other than gzip, 413 beyond `limit` bytes, 400 for corrupt data, or
/// the one for `reserve`'s error.
pub(crate) fn decoded(
    body: Bytes,
    headers: &HeaderMap,
    limit: u64,
    reserve: impl FnMut(usize) -> Result<(), ReplyError>,
) -> Result<Bytes, Box<Response<Body>>> {
    let values = headers.get_all(CONTENT_ENCODING).into_iter();
    let mut codings = values
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii))
        .filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case(b"identity"));
    let is_gzip =
        |coding: &[u8]| coding.eq_ignore_ascii_case(b"gzip") || coding.eq_ignore_ascii_case(b"x-gzip");
    match (codings.next(), codings.next()) {
        (None, _) => Ok(body),
        _ if body.is_empty() => Ok(body),
        // Even a short body may expand a thousandfold, so decompression always counts as blocking work.
        (Some(coding), None) if is_gzip(coding) => blocking::in_place(|| gunzip(&body, limit, reserve)),
        _ => {
            let line = b"ERR Content-Encoding must be gzip, or left out";
            let mut response = answer::error_as(StatusCode::UNSUPPORTED_MEDIA_TYPE, line);
            response.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
            Err(Box::new(response))
        }
    }
}

fn gunzip(
    body: &[u8],
    limit: u64,
    mut reserve: impl FnMut(usize) -> Result<(), ReplyError>,
) -> Result<Bytes, Box<Response<Body>>> {
    let refuse = |status, line: String| Box::new(answer::error_as(status, line.as_bytes()));
    let mut decoder = MultiGzDecoder::new(body);
    let mut whole = Vec::new();
    loop {
        let read = decoder.by_ref().take(STEP).read_to_end(&mut whole);
        let read = read.map_err(|error| {
            refuse(StatusCode::BAD_REQUEST, format!("ERR the body is not valid gzip: {error}"))
        })?;
        if read == 0 {
            return Ok(whole.into());
        }
        if whole.len() as u64 > limit {
            let line = format!("ERR max request size exceeded after decompression. Limit: {limit} bytes");
            return Err(refuse(StatusCode::PAYLOAD_TOO_LARGE, line));
        }
        reserve(body.len() + whole.len()).map_err(|error| Box::new(answer::error(error.line())))?;
    }
}

/// Strips the byte order mark that some Windows programs put before JSON.
pub(crate) fn without_bom(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, bufread::GzEncoder};

    use super::*;

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut packed = Vec::new();
        GzEncoder::new(plain, Compression::fast()).read_to_end(&mut packed).expect("memory does not fail");
        packed
    }

    fn decode(coding: &'static str, body: &[u8]) -> Result<Bytes, u16> {
        let headers = HeaderMap::from_iter([(CONTENT_ENCODING, HeaderValue::from_static(coding))]);
        decoded(Bytes::copy_from_slice(body), &headers, 1000, |_| Ok(()))
            .map_err(|refused| refused.status().as_u16())
    }

    #[test]
    fn gzip_is_decoded_whole_or_refused() {
        let packed = gzip(b"hello");
        assert_eq!(decode("GZIP", &packed), Ok("hello".into()));
        assert_eq!(decode("identity, x-gzip", &packed.repeat(2)), Ok("hellohello".into()));
        assert_eq!(decode("identity", b"hello"), Ok("hello".into()));
        assert_eq!(decode("gzip", &packed[..packed.len() - 1]), Err(400));
        assert_eq!(decode("gzip", b"hello"), Err(400));
        assert_eq!(decode("gzip", &gzip(&[0; 1000])).map(|body| body.len()), Ok(1000));
        assert_eq!(decode("gzip", &gzip(&[0; 1001])), Err(413));
        assert_eq!([decode("br", &packed), decode("gzip, gzip", &packed)], [Err(415), Err(415)]);
    }
}
