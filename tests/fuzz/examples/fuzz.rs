//! The fuzzer: libFuzzer with the target that `MERIDIAN_FUZZ_TARGET` names. It first writes the target's seeds into the folder
//! `MERIDIAN_FUZZ_SEEDS`, if that is set.
//!
//! It is an example so that clippy checks it, and building the tests does not link it.

#![cfg_attr(feature = "libfuzzer", no_main)]

use std::{env, fs, path::Path, sync::LazyLock};

use meridian_fuzz::{FuzzTarget, TARGETS};

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let name = env::var("MERIDIAN_FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).expect("MERIDIAN_FUZZ_TARGET names a target")
});

fn write_seeds() {
    let Some(folder) = env::var_os("MERIDIAN_FUZZ_SEEDS") else { return };
    for (number, seed) in (TARGET.seeds)().iter().enumerate() {
        fs::write(Path::new(&folder).join(format!("seed-{number}")), seed).expect("the folder is writable");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| (TARGET.run)(input));

#[cfg(not(feature = "libfuzzer"))]
fn main() -> Result<(), &'static str> {
    Err("this build has no libFuzzer: run `cargo xtask fuzz`")
}
