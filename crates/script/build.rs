//! Builds Lua with our changes, for the binding to link: see `lua/README.md`.

use std::{
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use diffy::patch_set::{FileOperation, ParseOptions, PatchSet};
// Only the files of this package are read.
use lua_src as _;

/// The package that holds Lua's sources, and their folder in it.
const PACKAGE: &str = "lua-src";
const FOLDER: &str = "lua-5.1.5";

/// Our files, and our changes to Lua's.
const OWN: &str = "lua";
const PATCH: &str = "work.patch";

fn main() -> ExitCode {
    println!("cargo::rerun-if-changed={OWN}");
    match build() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("cargo::error={error}");
            ExitCode::FAILURE
        }
    }
}

fn build() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let sources = out.join(FOLDER);
    if sources.exists() {
        fs::remove_dir_all(&sources)?;
    }
    fs::create_dir(&sources)?;
    let (original, version) = lua_sources()?;
    copy(&original, &sources)?;
    copy(Path::new(OWN), &sources)?;
    patch(&sources).map_err(|error| {
        format!("{OWN}/{PATCH} does not fit {FOLDER} of the package {PACKAGE} {version}: {error}")
    })?;

    let mut build = cc::Build::new();
    for path in files(&sources)? {
        if path.extension().is_some_and(|extension| extension == "c") {
            build.file(path);
        }
    }
    build.include(&sources).define("LUA_USE_LINUX", None).flag_if_supported("-fno-common");
    // A fused multiply-add rounds differently, and only some processors have it.
    build.flag_if_supported("-ffp-contract=off");
    // Lua checks for an overflow after it, as in `unpack`. The compiler would remove those checks.
    build.flag("-fwrapv");
    // It would be kept for the sake of debug information, and costs a register.
    build.force_frame_pointer(false);
    build.warnings(false).cargo_metadata(false).try_compile("lua5.1")?;
    println!("cargo::rustc-link-search=native={}", out.display());
    // Whole, since the linker may come to the binding, which calls most of it, only behind this crate.
    println!("cargo::rustc-link-lib=static:+whole-archive,-bundle=lua5.1");
    Ok(())
}

/// Where Cargo keeps Lua's sources, and the version of their package. A package cannot tell its folder itself.
fn lua_sources() -> Result<(PathBuf, String), Box<dyn Error>> {
    let mut cargo = Command::new(env::var("CARGO")?);
    // Packages for other platforms may not be there.
    cargo.args(["metadata", "--format-version=1", "--locked", "--filter-platform"]).arg(env::var("HOST")?);
    let output = cargo.output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(format!("cargo metadata: {}", said.trim().replace('\n', " ")).into());
    }
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages.into_iter().find(|package| package["name"] == PACKAGE);
    let package = package.ok_or_else(|| format!("cargo metadata does not name the package {PACKAGE}"))?;
    let field = |name: &str| package[name].as_str().ok_or_else(|| format!("{PACKAGE} has no {name}"));
    Ok((Path::new(field("manifest_path")?).with_file_name(FOLDER), field("version")?.to_owned()))
}

fn files(folder: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let entries = fs::read_dir(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, Box<dyn Error>>>()?;
    paths.sort();
    Ok(paths)
}

fn copy(from: &Path, to: &Path) -> Result<(), Box<dyn Error>> {
    for path in files(from)? {
        // Written anew: the packages' files may be read-only.
        fs::write(to.join(path.file_name().unwrap_or_default()), fs::read(&path)?)?;
    }
    Ok(())
}

/// Changes Lua's files as the patch says.
fn patch(sources: &Path) -> Result<(), Box<dyn Error>> {
    let text = fs::read_to_string(sources.join(PATCH))?;
    for change in PatchSet::parse(&text, ParseOptions::unidiff()) {
        let change = change?;
        let FileOperation::Modify { original: name, .. } = change.operation() else {
            return Err("it may only change files".into());
        };
        let hunks = change.patch().as_text().ok_or("it may only change text")?;
        let path = sources.join(name.as_ref());
        let file = fs::read_to_string(&path).map_err(|error| format!("{name}: {error}"))?;
        fs::write(&path, diffy::apply(&file, hunks).map_err(|error| format!("{name}: {error}"))?)?;
    }
    Ok(())
}
