//! Compares [`slot_of`] with the `crc16` crate: `cargo run --release --package meridian-topology --example crc16`.

#![allow(clippy::print_stdout, reason = "the figures are this program's output")]

use std::{hint::black_box, time::Instant};

use meridian_topology::{SLOT_COUNT, hash_tag, slot_of};

const KEYS: u32 = 1000;
const ROUNDS: usize = 2000;

/// The time per key in the fastest round.
fn nanos_per_key(keys: &[String], slot: impl Fn(&[u8]) -> u16) -> f64 {
    let round = |_| {
        let start = Instant::now();
        for key in keys {
            black_box(slot(black_box(key.as_bytes())));
        }
        start.elapsed().as_secs_f64() * 1e9 / f64::from(KEYS)
    };
    (0..ROUNDS).map(round).fold(f64::INFINITY, f64::min)
}

fn main() {
    for length in [8, 16, 40, 100] {
        let keys: Vec<String> = (0..KEYS).map(|number| format!("{number:0length$}")).collect();
        let ours = nanos_per_key(&keys, |key| slot_of(key).number());
        let library = nanos_per_key(&keys, |key| {
            crc16::State::<crc16::XMODEM>::calculate(hash_tag(key).unwrap_or(key)) % SLOT_COUNT
        });
        println!("{length:3} bytes: {ours:5.1} ns, with the crc16 crate {library:5.1} ns");
    }
}
