//! `meridian cert`: creates a private certificate authority (CA), and issues, renews and revokes node and admin
//! certificates.
//!
//! Each certificate gets a directory with its key and the CA certificate, to be copied to the machine that uses it.
//! The CA key is never copied.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use meridian_rt::net::tls::{Certificate, without_byte_order_marks};
use meridian_topology::{AdministratorChange, DatabaseChange};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, SubjectPublicKeyInfo,
};
use x509_parser::{extensions::GeneralName, pem::Pem, time::ASN1Time};

use crate::{
    cluster::target::{ClusterTarget, report_revocation},
    failure::Failure,
    output, process,
};

const NEW_AUTHORITY: &str = "create a new CA with `meridian cert ca --dir DIR`";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Names added to every node certificate, because administrators often connect to the node on their own machine.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Debug, clap::Args)]
pub(crate) struct CertArguments {
    #[command(subcommand)]
    verb: CertVerb,
}

#[derive(Debug, clap::Subcommand)]
enum CertVerb {
    /// Create the cluster's certificate authority (CA), once. Its key can grant access to the cluster, so keep it off
    /// the nodes
    Ca {
        #[command(flatten)]
        place: CertDirectory,
        /// Validity in days
        #[arg(long, default_value_t = 3650, value_parser = days())]
        days: u32,
    },
    /// Create a node certificate, in a directory named after the first HOST
    Node {
        /// The host in the node's `advertise` or `listen` setting, and any other names or IP addresses that nodes or
        /// clients use for it
        #[arg(required = true, value_name = "HOST", value_parser = host)]
        names: Vec<String>,
        #[command(flatten)]
        place: CertDirectory,
        /// Validity in days
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Create an admin certificate for commands such as `meridian status`, in a directory named NAME
    Admin {
        #[arg(default_value = "admin", value_parser = host)]
        name: String,
        #[command(flatten)]
        place: CertDirectory,
        /// Validity in days
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Extend the validity of certificates. Their names and keys stay the same
    Renew {
        /// Certificate files to renew
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Directory of the CA
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
        /// Validity in days from now
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Revoke a node or admin certificate in the cluster, including all its renewals
    Revoke {
        /// Certificate file
        file: PathBuf,
        /// Undo the revocation, so that the certificate is accepted again
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

#[derive(Debug, clap::Args)]
struct CertDirectory {
    /// Directory of the CA and of the certificates that it issues
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    overwrite: bool,
}

fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=36_500)
}

/// Parses a bare host name or IP address, without a scheme or port.
fn host(text: &str) -> Result<String, String> {
    let is_name = |text: &str| {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte);
        !text.is_empty() && text.bytes().all(fits) && text.bytes().any(|byte| byte != b'.')
    };
    match text.parse::<IpAddr>().is_ok() || is_name(text) {
        true => Ok(text.to_owned()),
        false => Err("write a host name or an IP address, without a port, like 10.0.0.1".to_owned()),
    }
}

pub(crate) fn run(arguments: &CertArguments) -> Result<(), Failure> {
    match &arguments.verb {
        CertVerb::Ca { place, days } => make_authority(place, *days),
        CertVerb::Node { names, place, days } => {
            let all = names.iter().map(String::as_str).chain(LOCAL);
            let mut params = params(&names[0], all.map(str::to_owned).collect(), *days)?;
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            make(params, place, &names[0], "node")
        }
        CertVerb::Admin { name, place, days } => {
            let mut params = params(name, Vec::new(), *days)?;
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            make(params, place, name, "admin")
        }
        CertVerb::Renew { files, dir, days } => {
            let authority = CertAuthority::read(dir)?;
            files.iter().try_for_each(|file| authority.renew(file, *days))
        }
        CertVerb::Revoke { file, undo, target } => process::run_client(revoke(file, *undo, target)),
    }
}

async fn revoke(file: &Path, undo: bool, target: &ClusterTarget) -> Result<(), Failure> {
    let wrong = |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", file.display()));
    let text = without_byte_order_marks(&fs::read(file).map_err(|error| wrong(&error))?);
    let pem = Pem::iter_from_buffer(text.as_bytes()).next().and_then(Result::ok);
    let pem = pem.ok_or_else(|| wrong(&"there is no certificate in PEM format in it"))?;
    if pem.parse_x509().map_err(|error| wrong(&error))?.is_ca() {
        return Err(wrong(&"this is a CA certificate; specify a node or admin certificate"));
    }
    let Certificate { name, key, .. } =
        Certificate::parse(&pem.contents).ok_or_else(|| wrong(&"cannot parse the certificate"))?;
    if undo {
        target.change(DatabaseChange::Administrators(AdministratorChange::AcceptKey(key))).await?;
        return output::print("the certificate is accepted again\n");
    }
    let change = DatabaseChange::Administrators(AdministratorChange::RevokeKey { key, name });
    report_revocation(&target.change(change).await?).await
}

/// The parameters of a certificate with the common name `name` and the alternative names `others`. Its validity starts
/// a day ago, to tolerate clock skew.
fn params(name: &str, others: Vec<String>, days: u32) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(others).map_err(Failure::usage)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    // The default serial number is a hash of the key, which a renewal keeps, but RFC 5280, 4.1.2.2, requires unique
    // ones.
    params.serial_number = Some(SerialNumber::from_slice(&meridian_rt::random::next_u128().to_be_bytes()));
    last(&mut params, days);
    Ok(params)
}

fn last(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now();
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
}

/// Generates a P-256 key, whose handshakes take less CPU time than those of the library's default.
fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Failure::running)
}

fn make_authority(place: &CertDirectory, days: u32) -> Result<(), Failure> {
    let (certificate, private) = (place.dir.join("ca.crt"), place.dir.join("ca.key"));
    place
        .check(&[&certificate, &private])
        .map_err(|failure| failure.with_advice("with a new CA, all certificates must be reissued"))?;
    // The random suffix keeps the CAs of different clusters from being mistaken for each other.
    let name = format!("meridian CA {:08x}", meridian_rt::random::next_u64() as u32);
    let mut params = params(&name, Vec::new(), days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = new_key()?;
    let made = params.self_signed(&key).map_err(Failure::running)?;
    create(&place.dir)?;
    write(&private, &key.serialize_pem(), true)?;
    write(&certificate, &made.pem(), false)?;
    output::print(&format!(
        "{}  CA certificate, for all nodes and clients\n{}  CA key, which signs certificates: keep it secret\nvalid until {}\n",
        certificate.display(),
        private.display(),
        params.not_after.date(),
    ))
}

/// Generates a key and its certificate, and writes both to the directory `name`, with a copy of the CA certificate.
fn make(mut params: CertificateParams, place: &CertDirectory, name: &str, kind: &str) -> Result<(), Failure> {
    let authority = CertAuthority::read(&place.dir)?;
    let directory = place.dir.join(name);
    let file = |name: String| directory.join(name);
    let (certificate, private) = (file(format!("{kind}.crt")), file(format!("{kind}.key")));
    place.check(&[&certificate, &private])?;
    let key = new_key()?;
    let made = authority.sign(&mut params, &key).map_err(Failure::running)?;
    create(&directory)?;
    write(&private, &key.serialize_pem(), true)?;
    write(&certificate, &made.pem(), false)?;
    write(&file("ca.crt".to_owned()), &authority.text, false)?;
    output::print(&format!(
        "{}  {kind}.crt, {kind}.key and ca.crt, valid until {}\n",
        directory.display(),
        params.not_after.date()
    ))
}

impl CertDirectory {
    /// Fails if one of `files` exists, unless `--overwrite` was given.
    fn check(&self, files: &[&Path]) -> Result<(), Failure> {
        match files.iter().find(|file| file.exists()) {
            Some(file) if !self.overwrite => {
                Err(Failure::usage(format!("{} exists; --overwrite replaces it", file.display())))
            }
            _ => Ok(()),
        }
    }
}

/// The CA that signs certificates.
struct CertAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate, in PEM format.
    text: String,
    file: PathBuf,
    /// When the CA certificate expires.
    expires: ASN1Time,
}

impl CertAuthority {
    fn read(directory: &Path) -> Result<CertAuthority, Failure> {
        let (file, private) = (directory.join("ca.crt"), directory.join("ca.key"));
        let read = |path: &Path| {
            fs::read(path).map(|text| without_byte_order_marks(&text)).map_err(|error| {
                Failure::usage(format!("{}: {error}; `meridian cert ca` creates a CA", path.display()))
            })
        };
        let (text, key) = (read(&file)?, read(&private)?);
        let wrong = |path: &Path, why: &str| Failure::usage(format!("{}: {why}", path.display()));
        let key = KeyPair::from_pem(&key).map_err(|_| {
            let why = "expected an unencrypted RSA, P-256, P-384 or Ed25519 key in PKCS #8 format: \
                       `openssl pkey -in FILE -out NEW` converts and decrypts one";
            wrong(&private, why)
        })?;
        let unreadable = || wrong(&file, "there is no CA certificate in PEM format in it");
        let (_, pem) = x509_parser::pem::parse_x509_pem(text.as_bytes()).map_err(|_| unreadable())?;
        let own = pem.parse_x509().map_err(|_| unreadable())?;
        if own.public_key().subject_public_key.data != key.der_bytes() {
            return Err(wrong(
                &private,
                &format!("the key does not match the certificate {}", file.display()),
            ));
        }
        let expires = own.validity().not_after;
        if expires <= ASN1Time::now() {
            let why = format!("the CA expired on {}: {NEW_AUTHORITY}", expires.to_datetime().date());
            return Err(wrong(&file, &why));
        }
        let issuer = Issuer::from_ca_cert_pem(&text, key).map_err(|_| unreadable())?;
        Ok(CertAuthority { issuer, text, file, expires })
    }

    /// Signs a certificate. Its validity is capped at the CA's, because peers would reject it after that anyway.
    fn sign(
        &self,
        params: &mut CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<rcgen::Certificate, rcgen::Error> {
        let end = self.expires.to_datetime();
        if params.not_after.date() > end.date() {
            output::note(&format!(
                "the certificate expires with its CA, on {}; for a longer validity, {NEW_AUTHORITY}",
                end.date()
            ));
        }
        params.not_after = params.not_after.min(end);
        params.signed_by(key, &self.issuer)
    }

    /// Replaces a certificate issued by this CA with one that has the same names and key, and is valid for `days` from
    /// now.
    fn renew(&self, path: &Path, days: u32) -> Result<(), Failure> {
        let name = path.display();
        let wrong = |error: &dyn std::fmt::Display| Failure::usage(format!("{name}: {error}"));
        let text = without_byte_order_marks(&fs::read(path).map_err(|error| wrong(&error))?);
        let pem = Pem::iter_from_buffer(text.as_bytes()).next();
        let pem = pem.ok_or_else(|| wrong(&"there is no certificate in PEM format in it"))?;
        let pem = pem.map_err(|error| wrong(&error))?;
        let old = pem.parse_x509().map_err(|error| wrong(&error))?;
        let own = x509_parser::pem::parse_x509_pem(self.text.as_bytes()).map_err(|error| wrong(&error))?.1;
        let own = own.parse_x509().map_err(|error| wrong(&error))?;
        if old.verify_signature(Some(own.public_key())).is_err() {
            return Err(wrong(&format!("it was not issued by the CA {}", self.file.display())));
        }
        if old.is_ca() {
            // Not an error: users pass all certificates of a directory, including `ca.crt`.
            return output::print(&format!("{name}  skipped: this is the CA certificate\n"));
        }
        let names = old.subject_alternative_name().map_err(|error| wrong(&error))?;
        let common = old.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let mut params = params(common.unwrap_or_default(), Vec::new(), days)?;
        for other in names.iter().flat_map(|names| &names.value.general_names) {
            params.subject_alt_names.push(
                same(other).ok_or_else(|| wrong(&format!("cannot copy the alternative name {other}")))?,
            );
        }
        let uses = old.extended_key_usage().map_err(|error| wrong(&error))?.map(|uses| uses.value);
        if uses.is_some_and(|uses| uses.server_auth) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        let key = SubjectPublicKeyInfo::from_der(old.public_key().raw).map_err(|error| wrong(&error))?;
        let made = self.sign(&mut params, &key).map_err(|error| wrong(&error))?;
        write(path, &made.pem(), false)?;
        output::print(&format!("{name}  valid until {}\n", params.not_after.date()))
    }
}

/// Converts a parsed subject alternative name for use in a new certificate. `None` unless it is a valid DNS name or IP
/// address.
fn same(name: &GeneralName<'_>) -> Option<SanType> {
    match name {
        GeneralName::DNSName(name) => Some(SanType::DnsName((*name).try_into().ok()?)),
        GeneralName::IPAddress(octets) => {
            let four = <[u8; 4]>::try_from(*octets).map(IpAddr::from);
            four.or_else(|_| <[u8; 16]>::try_from(*octets).map(IpAddr::from)).ok().map(SanType::IpAddress)
        }
        _ => None,
    }
}

fn create(directory: &Path) -> Result<(), Failure> {
    fs::create_dir_all(directory).map_err(|error| Failure::usage(format!("{}: {error}", directory.display())))
}

/// Writes a file atomically, replacing any existing one. Only the owner can read a `private` file.
fn write(path: &Path, text: &str, private: bool) -> Result<(), Failure> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let written = (|| {
        // A leftover file would keep its permissions. A new one has the right ones from the start.
        let _ = fs::remove_file(&new);
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(if private { 0o600 } else { 0o644 })
            .open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    })();
    written.map_err(|error| Failure::running(format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        arguments: CertArguments,
    }

    /// Runs `meridian cert` with the arguments in `line`.
    fn cert(line: &str, directory: &Path) -> Result<(), String> {
        let words = ["cert"].into_iter().chain(line.split(' ')).map(str::to_owned);
        let words = words.chain(["--dir".to_owned(), directory.display().to_string()]);
        let cli = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
        run(&cli.arguments).map_err(|failure| failure.to_string())
    }

    /// The alternative names, public key and expiry time of a certificate.
    fn described(path: &Path) -> (Vec<String>, Vec<u8>, i64) {
        let pem = x509_parser::pem::parse_x509_pem(&fs::read(path).unwrap()).unwrap().1;
        let parsed = pem.parse_x509().unwrap();
        let names = parsed.subject_alternative_name().unwrap().unwrap();
        let names = names.value.general_names.iter().map(ToString::to_string).collect();
        (names, parsed.public_key().raw.to_vec(), parsed.validity().not_after.timestamp())
    }

    #[test]
    fn keys_are_private_and_nothing_is_overwritten_by_accident() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("certs");
        let missing = cert("node 10.0.0.1", &folder).unwrap_err();
        assert!(missing.contains("`meridian cert ca` creates a CA"), "{missing}");
        cert("ca", &folder).unwrap();
        cert("node 10.0.0.1 db.example", &folder).unwrap();
        cert("admin", &folder).unwrap();
        for (file, rights) in
            [("ca.key", 0o600), ("10.0.0.1/node.key", 0o600), ("admin/admin.key", 0o600), ("ca.crt", 0o644)]
        {
            let mode = fs::metadata(folder.join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777 & !rights, 0, "{file}: {mode:o}");
        }
        let before = fs::read(folder.join("10.0.0.1/node.key")).unwrap();
        for line in ["ca", "node 10.0.0.1", "admin"] {
            let refused = cert(line, &folder).unwrap_err();
            assert!(refused.contains("exists; --overwrite replaces it"), "{refused}");
        }
        assert_eq!(fs::read(folder.join("10.0.0.1/node.key")).unwrap(), before);
        cert("node 10.0.0.1 --overwrite", &folder).unwrap();
        assert_ne!(fs::read(folder.join("10.0.0.1/node.key")).unwrap(), before);
    }

    #[test]
    fn a_renewed_certificate_has_the_same_names_and_key() {
        let folder = tempfile::tempdir().unwrap();
        let (ours, theirs) = (folder.path().join("ours"), folder.path().join("theirs"));
        cert("ca", &ours).unwrap();
        cert("ca", &theirs).unwrap();
        cert("node db.example 10.0.0.1 fd00::1 --days 10", &ours).unwrap();
        let file = ours.join("db.example/node.crt");
        let (names, key, end) = described(&file);
        assert_eq!(names.len(), 6, "{names:?}");
        let renew = format!("renew {} {}", file.display(), ours.join("db.example/ca.crt").display());
        let refused = cert(&renew, &theirs).unwrap_err();
        assert!(refused.contains("it was not issued by the CA"), "{refused}");
        cert(&renew, &ours).unwrap();
        let renewed = described(&file);
        assert_eq!((renewed.0, renewed.1), (names, key));
        assert!(renewed.2 > end + 300 * 86_400);
    }

    #[test]
    fn a_certificate_has_a_serial_number_of_its_own_and_ends_with_its_authority() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, file) = (folder.path(), folder.path().join("db/node.crt"));
        let serial_and_end = |path: &Path| {
            let pem = x509_parser::pem::parse_x509_pem(&fs::read(path).unwrap()).unwrap().1;
            let parsed = pem.parse_x509().unwrap();
            (parsed.raw_serial().to_vec(), parsed.validity().not_after)
        };
        cert("ca --days 2", folder).unwrap();
        cert("node db", folder).unwrap();
        let made = serial_and_end(&file);
        cert(&format!("renew {}", file.display()), folder).unwrap();
        let (renewed, authority) = (serial_and_end(&file), serial_and_end(&folder.join("ca.crt")));
        assert_ne!(made.0, renewed.0);
        assert_eq!([made.1, renewed.1], [authority.1; 2]);

        let (mut expired, key) = (params("old", Vec::new(), 1).unwrap(), new_key().unwrap());
        expired.not_after = expired.not_before;
        fs::write(folder.join("ca.crt"), expired.self_signed(&key).unwrap().pem()).unwrap();
        assert!(cert("admin", folder).unwrap_err().contains("does not match the certificate"));
        fs::write(folder.join("ca.key"), key.serialize_pem()).unwrap();
        assert!(cert("admin", folder).unwrap_err().contains("the CA expired"));
    }

    #[test]
    fn invalid_host_names_are_refused() {
        for name in ["10.0.0.1:7400", "https://db.example", "a b", "", "../a", ".."] {
            assert!(host(name).is_err(), "{name}");
        }
        for name in ["10.0.0.1", "::1", "db-1.example", "*.example"] {
            assert_eq!(host(name).as_deref(), Ok(name));
        }
    }
}
