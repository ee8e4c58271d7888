//! Any bytes as the session token of follower reads. An accepted token is the same after it is encoded and parsed again.

use meridian_proxy::{SessionToken, TOKEN_BYTES};
use meridian_topology::ShardId;

pub(crate) fn run(bytes: &[u8]) {
    let Some(token) = SessionToken::parse(bytes) else { return };
    let shortest = encode(&token);
    assert!(shortest.len() <= bytes.len() && bytes.len() <= TOKEN_BYTES);
    assert_eq!(SessionToken::parse(&shortest), Some(token));
}

/// A second implementation of the format, with zeros for the client id and the serial number.
fn encode(token: &SessionToken) -> Vec<u8> {
    let flags = u8::from(token.has_more) | u8::from(token.is_reliable) << 1;
    let mut bytes = [&[1, flags][..], &token.origin, &[0; 6]].concat();
    for mut number in token.positions.iter().flat_map(|(shard, index)| [u64::from(shard.0), *index]) {
        while number >= 0x80 {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        bytes.push(number as u8);
    }
    bytes
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let positions = [(ShardId::META, 2), (ShardId(1), 300), (ShardId(u32::MAX), u64::MAX)];
    let seed = |count| {
        let token = SessionToken {
            origin: *b"origin..",
            has_more: count > 1,
            is_reliable: count % 2 == 1,
            positions: positions[..count].to_vec(),
        };
        let bytes = encode(&token);
        assert_eq!(SessionToken::parse(&bytes), Some(token));
        bytes
    };
    (0..=positions.len()).map(seed).collect()
}
