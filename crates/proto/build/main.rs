//! Compiles `/proto` with protox, so that no protoc is needed.

#![expect(clippy::print_stdout, reason = "a build script talks to Cargo that way")]

mod boxed;

use std::{env, fs, path::Path};

const PACKAGES: [&str; 10] =
    ["exec", "raft", "meta", "admin", "pubsub", "slots", "copies", "consistency", "spools", "activity"];
/// The packages whose services are not on the path of commands.
const BOXED: [&str; 5] = ["admin", "slots", "copies", "consistency", "spools"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new("../../proto");
    println!("cargo:rerun-if-changed=../../proto");
    let files = PACKAGES.map(|package| root.join(format!("meridian/{package}/v1/{package}.proto")));
    let descriptors = protox::compile(files, [root])?;
    for package in BOXED {
        let name = format!("meridian.{package}.v1");
        let mut files = descriptors.file.iter().filter(|file| file.package() == name);
        let service = files.find_map(|file| file.service.first()).ok_or(format!("{name} has no service"))?;
        let path = Path::new(&env::var("OUT_DIR")?).join(format!("{name}.boxed.rs"));
        let calls = if package == "admin" { boxed::generate_calls(service) } else { String::new() };
        fs::write(path, boxed::generate(service) + &calls)?;
    }
    tonic_prost_build::configure().bytes(".").btree_map(".").compile_fds(descriptors)?;
    Ok(())
}
