//! `cargo xtask package`: the artifacts of a release for this machine's system, with their checksums.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt,
    path::{self, Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use crate::{
    licenses,
    process::{output, root, step, target_directory},
    release,
};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The notice of the C library, which a static binary contains, on Debian and Ubuntu.
const C_LIBRARY_NOTICE: &str = "/usr/share/doc/libc6/copyright";
const C_LIBRARY_LICENSE: &str = "/usr/share/common-licenses/LGPL-2.1";
/// The maintainer's address in the Debian package, unless `DEBEMAIL` gives one.
const NO_ADDRESS: &str = "maintainers@meridian.invalid";
/// Each shell, and the place of its completions below `share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/meridian"),
    ("zsh", "zsh/vendor-completions/_meridian"),
    ("fish", "fish/vendor_completions.d/meridian.fish"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Artifact {
    /// The binary with its manual pages, completions, unit and licences
    Tarball,
    /// The Debian package. It needs dpkg-deb, and takes the maintainer's address from DEBEMAIL
    Deb,
    /// The container image, as a file for `docker load`. It needs Docker
    Image,
    /// The Helm chart. It needs helm
    Chart,
}

#[derive(clap::Args)]
pub(crate) struct PackageOptions {
    /// Packs this binary, instead of the one from `cargo xtask release --static`.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// The artifacts to build [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<Artifact>,
    /// The base of the image [default: that of deploy/docker/Dockerfile.binary]
    #[arg(long, value_name = "IMAGE")]
    base: Option<String>,
    /// The directory for the artifacts [default: target/package]
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
}

impl PackageOptions {
    /// The tarball and the Debian package of `binary`, which need no tool beyond Debian's own.
    pub(crate) fn for_debian(binary: &Path) -> PackageOptions {
        let only = vec![Artifact::Tarball, Artifact::Deb];
        PackageOptions { binary: Some(binary.to_owned()), only, base: None, into: None }
    }
}

/// The folders of a run.
struct Places {
    checkout: PathBuf,
    /// Has the tree `usr`, as it is installed, and the folders in which artifacts are put together.
    staging: PathBuf,
    into: PathBuf,
}

/// Builds the artifacts and `SHA256SUMS`, and prints their paths.
///
/// # Errors
/// If a tool is missing, the binary has another version than the checkout, or a step fails.
pub(crate) fn run(options: &PackageOptions) -> Result<()> {
    let artifacts = if options.only.is_empty() { Artifact::value_variants() } else { &options.only };
    // Before the long build.
    artifacts.iter().try_for_each(|artifact| check_tool(*artifact))?;
    let notices = licenses::notices()?;
    let binary =
        options.binary.as_ref().map_or_else(|| release::build(true), |binary| Ok(path::absolute(binary)?))?;
    let version = output(Command::new(&binary).arg("--version"))?;
    ensure!(
        version.trim() == format!("meridian {VERSION}"),
        "the binary is {}, not {VERSION}",
        version.trim()
    );

    let staging = tempfile::tempdir()?;
    let into = options.into.as_ref().map_or_else(
        || Ok::<_, anyhow::Error>(target_directory()?.join("package")),
        |into| Ok(path::absolute(into)?),
    )?;
    fs::create_dir_all(&into).with_context(|| into.display().to_string())?;
    let places = Places { checkout: root()?, staging: staging.path().to_owned(), into };
    stage(&places, &binary, &notices)?;
    let mut names = Vec::new();
    for artifact in artifacts {
        names.push(match artifact {
            Artifact::Tarball => tarball(&places),
            Artifact::Deb => deb(&places),
            Artifact::Image => image(&places, options.base.as_deref()),
            Artifact::Chart => chart(&places),
        }?);
    }
    let mut sums = Command::new(if cfg!(target_os = "macos") { "shasum" } else { "sha256sum" });
    sums.args(cfg!(target_os = "macos").then_some("--algorithm=256"));
    fs::write(places.into.join("SHA256SUMS"), output(sums.args(&names).current_dir(&places.into))?)?;
    for name in names.iter() {
        eprintln!("=== {}", places.into.join(name).display());
    }
    Ok(())
}

fn check_tool(artifact: Artifact) -> Result<()> {
    let (program, argument) = match artifact {
        Artifact::Tarball => ("tar", "--version"),
        Artifact::Deb => ("dpkg-deb", "--version"),
        Artifact::Image => ("docker", "info"),
        Artifact::Chart => ("helm", "version"),
    };
    let ran = output(Command::new(program).arg(argument).stdin(Stdio::null()));
    ran.map(drop).with_context(|| format!("{artifact:?} needs {program}; --only builds the other artifacts"))
}

/// Writes a file and the folders above it.
fn write(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    fs::create_dir_all(path.parent().context("a file has a folder")?)?;
    fs::write(path, content).with_context(|| path.display().to_string())?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}

fn copy(from: &Path, to: &Path, mode: u32) -> Result<()> {
    write(to, fs::read(from).with_context(|| from.display().to_string())?, mode)
}

/// Lays out the files that the tarball, the package and the image share.
fn stage(Places { checkout, staging, .. }: &Places, binary: &Path, notices: &str) -> Result<()> {
    let usr = staging.join("usr");
    let documents = usr.join("share/doc/meridian");
    copy(binary, &usr.join("bin/meridian"), 0o755)?;
    for name in ["LICENSE", "README.md", "CHANGELOG.md"] {
        copy(&checkout.join(name), &documents.join(name), 0o644)?;
    }
    write(&documents.join("LICENSES-third-party.txt"), notices, 0o644)?;
    let sysroot = output(Command::new("rustc").args(["--print", "sysroot"]))?;
    let standard_library = Path::new(sysroot.trim()).join("share/doc/rust/COPYRIGHT-library.html");
    copy(&standard_library, &documents.join("LICENSES-rust.html"), 0o644)?;
    if is_static(binary)? {
        let read =
            |file| fs::read_to_string(file).with_context(|| format!("the licence of the C library: {file}"));
        write(
            &documents.join("LICENSES-glibc.txt"),
            read(C_LIBRARY_NOTICE)? + &read(C_LIBRARY_LICENSE)?,
            0o644,
        )?;
    }
    for (shell, place) in COMPLETIONS {
        write(
            &usr.join("share").join(place),
            output(Command::new(binary).args(["completions", shell]))?,
            0o644,
        )?;
    }
    let pages = usr.join("share/man/man1");
    fs::create_dir_all(&pages)?;
    output(Command::new(binary).arg("manual-pages").arg(&pages))?;
    output(Command::new("gzip").args(["-9", "-n", "-r"]).arg(&pages))?;
    if cfg!(target_os = "linux") {
        copy(
            &checkout.join("deploy/systemd/meridian.service"),
            &usr.join("lib/systemd/system/meridian.service"),
            0o644,
        )?;
    }
    // The modes in the package must not depend on the builder's umask.
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(staging)).map(drop)
}

fn is_static(binary: &Path) -> Result<bool> {
    if !cfg!(target_os = "linux") {
        return Ok(false);
    }
    let said = Command::new("ldd").arg(binary).output().context("cannot run ldd")?;
    Ok(!String::from_utf8_lossy(&said.stdout).contains("libc.so"))
}

/// Its folder has the layout of `/usr/local`.
fn tarball(Places { staging, into, .. }: &Places) -> Result<String> {
    let folder = format!("meridian-{VERSION}-{}-{}", env::consts::ARCH, env::consts::OS);
    let name = format!("{folder}.tar.gz");
    output(Command::new("cp").args(["-Rp", "usr", &folder]).current_dir(staging))?;
    let owner = if cfg!(target_os = "linux") { ["--owner=0", "--group=0"] } else { ["--uid=0", "--gid=0"] };
    step(
        "tarball",
        Command::new("tar").args(owner).arg("-czf").arg(into.join(&name)).arg(folder).current_dir(staging),
    )?;
    Ok(name)
}

fn deb(Places { checkout, staging, into }: &Places) -> Result<String> {
    let tree = staging.join("deb");
    let sources = checkout.join("deploy/debian");
    fs::create_dir(&tree)?;
    output(Command::new("cp").args(["-Rp", "usr", "deb/"]).current_dir(staging))?;
    let unit = tree.join("usr/lib/systemd/system/meridian.service");
    write(&unit, fs::read_to_string(&unit)?.replace("/usr/local/bin/", "/usr/bin/"), 0o644)?;
    let documents = tree.join("usr/share/doc/meridian");
    copy(&sources.join("copyright"), &documents.join("copyright"), 0o644)?;
    fs::remove_file(documents.join("LICENSE"))?;
    fs::rename(documents.join("CHANGELOG.md"), documents.join("changelog"))?;
    output(Command::new("gzip").args(["-9", "-n", "changelog"]).current_dir(&documents))?;
    // It is no conffile, because the installer of `meridian setup` replaces the machine's copy.
    copy(&sources.join("node.toml"), &tree.join("usr/share/meridian/node.toml"), 0o644)?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&sources.join(script), &tree.join("DEBIAN").join(script), 0o755)?;
    }
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let libraries = if is_static(&tree.join("usr/bin/meridian"))? { "" } else { ", libc6, libgcc-s1" };
    let size = output(Command::new("du").arg("-sk").arg(&tree))?;
    let control = fs::read_to_string(sources.join("control"))?
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", &architecture)
        .replace("@LIBRARIES@", libraries)
        .replace("@ADDRESS@", &env::var("DEBEMAIL").unwrap_or_else(|_| NO_ADDRESS.to_owned()))
        .replace("@SIZE@", size.split_whitespace().next().unwrap_or_default());
    write(&tree.join("DEBIAN/control"), control, 0o644)?;
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;
    let name = format!("meridian_{VERSION}_{architecture}.deb");
    let mut build = Command::new("dpkg-deb");
    step(
        "package",
        build.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]).arg(&tree).arg(into.join(&name)),
    )?;
    Ok(name)
}

fn image(Places { checkout, staging, into }: &Places, base: Option<&str>) -> Result<String> {
    let context = staging.join("image");
    output(Command::new("cp").args(["-Rp", "usr/share/doc/meridian", "image"]).current_dir(staging))?;
    copy(&staging.join("usr/bin/meridian"), &context.join("meridian"), 0o755)?;
    copy(&checkout.join("deploy/docker/Dockerfile.binary"), &context.join("Dockerfile"), 0o644)?;
    copy(&checkout.join("deploy/docker/node.toml"), &context.join("node.toml"), 0o644)?;
    let tag = format!("localhost/meridian:{VERSION}");
    let mut build = Command::new("docker");
    build.args(["build", "--tag", &tag, "--label", &format!("org.opencontainers.image.version={VERSION}")]);
    step("image", build.args(base.map(|base| format!("--build-arg=BASE={base}"))).arg(context))?;
    let name = format!("meridian-{VERSION}-{}-image.tar", env::consts::ARCH);
    output(Command::new("docker").args(["save", "--output", &name, &tag]).current_dir(into))?;
    output(Command::new("gzip").args(["-f", &name]).current_dir(into))?;
    Ok(name + ".gz")
}

fn chart(Places { checkout, staging, into }: &Places) -> Result<String> {
    let chart = staging.join("chart");
    output(Command::new("cp").arg("-RL").arg(checkout.join("deploy/helm")).arg(&chart))?;
    copy(&checkout.join("LICENSE"), &chart.join("LICENSE"), 0o644)?;
    step("chart", Command::new("helm").arg("package").arg(chart).arg("--destination").arg(into))?;
    Ok(format!("meridian-{VERSION}.tgz"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_and_the_changelog_have_the_version() {
        let read = |name: &str| fs::read_to_string(root().unwrap().join(name)).unwrap();
        assert!(
            read("deploy/helm/Chart.yaml")
                .contains(&format!("\nversion: {VERSION}\nappVersion: \"{VERSION}\"\n"))
        );
        assert!(read("CHANGELOG.md").contains(&format!("\n## {VERSION}\n")));
    }
}
