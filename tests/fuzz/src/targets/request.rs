//! Any bytes on a connection, all at once and in two pieces.

use meridian_resp::{Progress, RequestLimits, RequestParser, write_command};

use crate::samples;

/// Parses what is there; how many requests came of it.
fn parse(parser: &mut RequestParser, buffer: &mut Vec<u8>) -> usize {
    let mut count = 0;
    while let Ok(Progress::Command) = parser.parse(buffer, &RequestLimits::default()) {
        count += 1;
        assert!(parser.args(buffer).count() <= buffer.len());
        let consumed = parser.take_consumed();
        buffer.drain(..consumed);
    }
    count
}

pub(crate) fn run(bytes: &[u8]) {
    let whole = parse(&mut RequestParser::new(), &mut bytes.to_vec());
    let (first, second) = bytes.split_at(bytes.len() / 2);
    let mut parser = RequestParser::new();
    let mut buffer = first.to_vec();
    let mut pieces = parse(&mut parser, &mut buffer);
    buffer.extend_from_slice(second);
    pieces += parse(&mut parser, &mut buffer);
    assert_eq!(whole, pieces);
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut pipeline = Vec::new();
    for line in samples::VALUES.concat() {
        write_command(&mut pipeline, samples::words(line).into_iter());
    }
    vec![pipeline, b"SET \"a\\x41\" 'b'\r\nPING\n".to_vec()]
}
