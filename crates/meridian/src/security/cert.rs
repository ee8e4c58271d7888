//! `meridian cert`: a private authority, and certificates of it for nodes and administrators.
//!
//! Each certificate has a directory that is copied to where it is used, with the authority's certificate in it. The
//! authority's key stays.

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

const NEW_AUTHORITY: &str = "make a new authority with `meridian cert ca --dir DIR`";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Names that a node has besides its own: administrators ask the node of their machine.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Debug, clap::Args)]
pub(crate) struct CertArguments {
    #[command(subcommand)]
    verb: CertVerb,
}

#[derive(Debug, clap::Subcommand)]
enum CertVerb {
    /// Create the authority (CA) of a cluster, once. Whoever has its key can give anybody access: keep it off the nodes
    Ca {
        #[command(flatten)]
        place: CertDirectory,
        /// Number of days for which it is valid
        #[arg(long, default_value_t = 3650, value_parser = days())]
        days: u32,
    },
    /// Create the certificate of a node, in a directory with the first of the given names
    Node {
        /// The host of its `advertise` or `listen`, and other names and addresses that nodes or clients use for it
        #[arg(required = true, value_name = "HOST", value_parser = host)]
        names: Vec<String>,
        #[command(flatten)]
        place: CertDirectory,
        /// Number of days for which it is valid
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Create the certificate of an administrator, for commands such as `meridian status`, in a directory of that name
    Admin {
        #[arg(default_value = "admin", value_parser = host)]
        name: String,
        #[command(flatten)]
        place: CertDirectory,
        /// Number of days for which it is valid
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Extend the validity of certificates. Their names and keys stay the same
    Renew {
        /// The files
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Directory of the authority
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
        /// Number of days from now for which they are valid
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Have the cluster refuse a certificate of a node or an administrator, and all renewals of it
    Revoke {
        /// The file of the certificate
        file: PathBuf,
        /// Accept it again
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

#[derive(Debug, clap::Args)]
struct CertDirectory {
    /// Directory of the authority and of all that it makes
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Replace files that are there
    #[arg(long)]
    overwrite: bool,
}

fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=36_500)
}

/// A host name or an address, without anything around it.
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
        return Err(wrong(&"it is the certificate of an authority: name that of a node or an administrator"));
    }
    let Certificate { name, key, .. } =
        Certificate::parse(&pem.contents).ok_or_else(|| wrong(&"it cannot be read"))?;
    if undo {
        target.change(DatabaseChange::Administrators(AdministratorChange::AcceptKey(key))).await?;
        return output::print("accepted again\n");
    }
    let change = DatabaseChange::Administrators(AdministratorChange::RevokeKey { key, name });
    report_revocation(&target.change(change).await?).await
}

/// A certificate of that name, from yesterday on: not all clocks are right.
fn params(name: &str, others: Vec<String>, days: u32) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(others).map_err(Failure::usage)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    // The default is a hash of the key, which a renewal keeps; RFC 5280, 4.1.2.2, demands unique numbers.
    params.serial_number = Some(SerialNumber::from_slice(&meridian_rt::random::next_u128().to_be_bytes()));
    last(&mut params, days);
    Ok(params)
}

fn last(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now();
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
}

/// A key on P-256, with which a handshake takes less processor time than with the library's default.
fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Failure::running)
}

fn make_authority(place: &CertDirectory, days: u32) -> Result<(), Failure> {
    let (certificate, private) = (place.dir.join("ca.crt"), place.dir.join("ca.key"));
    place.check(&[&certificate, &private]).map_err(|failure| {
        failure.with_advice("and with another authority, all certificates have to be made anew")
    })?;
    // Authorities of the same name would be taken for each other.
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
        "{}  for whoever connects to the cluster\n{}  signs certificates: keep it here, and to yourself\nvalid until {}\n",
        certificate.display(),
        private.display(),
        params.not_after.date(),
    ))
}

/// Makes a key, its certificate, and the directory with both.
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
    /// Makes sure that nothing is lost that nobody wants to lose.
    fn check(&self, files: &[&Path]) -> Result<(), Failure> {
        match files.iter().find(|file| file.exists()) {
            Some(file) if !self.overwrite => {
                Err(Failure::usage(format!("{} exists; --overwrite replaces it", file.display())))
            }
            _ => Ok(()),
        }
    }
}

/// Who signs certificates.
struct CertAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// Its certificate, in PEM format.
    text: String,
    file: PathBuf,
    /// The end of its validity.
    expires: ASN1Time,
}

impl CertAuthority {
    fn read(directory: &Path) -> Result<CertAuthority, Failure> {
        let (file, private) = (directory.join("ca.crt"), directory.join("ca.key"));
        let read = |path: &Path| {
            fs::read(path).map(|text| without_byte_order_marks(&text)).map_err(|error| {
                Failure::usage(format!("{}: {error}; `meridian cert ca` makes an authority", path.display()))
            })
        };
        let (text, key) = (read(&file)?, read(&private)?);
        let wrong = |path: &Path, why: &str| Failure::usage(format!("{}: {why}", path.display()));
        let key = KeyPair::from_pem(&key).map_err(|_| {
            let why = "this is no key in PKCS #8 of RSA, P-256, P-384 or Ed25519 without a password: \
                       `openssl pkey -in FILE -out NEW` converts and decrypts one";
            wrong(&private, why)
        })?;
        let unreadable = || wrong(&file, "there is no certificate of an authority in PEM format in it");
        let (_, pem) = x509_parser::pem::parse_x509_pem(text.as_bytes()).map_err(|_| unreadable())?;
        let own = pem.parse_x509().map_err(|_| unreadable())?;
        if own.public_key().subject_public_key.data != key.der_bytes() {
            return Err(wrong(
                &private,
                &format!("the key belongs to another certificate than {}", file.display()),
            ));
        }
        let expires = own.validity().not_after;
        if expires <= ASN1Time::now() {
            let why =
                format!("the authority has expired on {}: {NEW_AUTHORITY}", expires.to_datetime().date());
            return Err(wrong(&file, &why));
        }
        let issuer = Issuer::from_ca_cert_pem(&text, key).map_err(|_| unreadable())?;
        Ok(CertAuthority { issuer, text, file, expires })
    }

    /// Signs a certificate. Its validity is cut to that of the authority, beyond which nobody would accept it.
    fn sign(
        &self,
        params: &mut CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<rcgen::Certificate, rcgen::Error> {
        let end = self.expires.to_datetime();
        if params.not_after.date() > end.date() {
            output::note(&format!(
                "the certificate ends with its authority, on {}; for a longer one, {NEW_AUTHORITY}",
                end.date()
            ));
        }
        params.not_after = params.not_after.min(end);
        params.signed_by(key, &self.issuer)
    }

    /// Replaces a certificate of this authority by one that is valid for longer.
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
            return Err(wrong(&format!("it is not of the authority {}", self.file.display())));
        }
        if old.is_ca() {
            // People name all files of a directory.
            return output::print(&format!("{name}  is the authority's own, and stays as it is\n"));
        }
        let names = old.subject_alternative_name().map_err(|error| wrong(&error))?;
        let common = old.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let mut params = params(common.unwrap_or_default(), Vec::new(), days)?;
        for other in names.iter().flat_map(|names| &names.value.general_names) {
            params
                .subject_alt_names
                .push(same(other).ok_or_else(|| wrong(&format!("{other} cannot be kept")))?);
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

/// The same name, for another certificate.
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

/// Writes a whole file or none, in the place of the one that is there. Nobody else can read what is `private`.
fn write(path: &Path, text: &str, private: bool) -> Result<(), Failure> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let written = (|| {
        // With the rights that it is to have from the beginning.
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

    /// Types `meridian cert` with these words.
    fn cert(line: &str, directory: &Path) -> Result<(), String> {
        let words = ["cert"].into_iter().chain(line.split(' ')).map(str::to_owned);
        let words = words.chain(["--dir".to_owned(), directory.display().to_string()]);
        let cli = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
        run(&cli.arguments).map_err(|failure| failure.to_string())
    }

    /// Names, key and last day of a certificate.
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
        assert!(missing.contains("`meridian cert ca` makes an authority"), "{missing}");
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
        assert!(refused.contains("it is not of the authority"), "{refused}");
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
        assert!(cert("admin", folder).unwrap_err().contains("belongs to another certificate"));
        fs::write(folder.join("ca.key"), key.serialize_pem()).unwrap();
        assert!(cert("admin", folder).unwrap_err().contains("the authority has expired"));
    }

    #[test]
    fn what_is_no_host_is_refused() {
        for name in ["10.0.0.1:7400", "https://db.example", "a b", "", "../a", ".."] {
            assert!(host(name).is_err(), "{name}");
        }
        for name in ["10.0.0.1", "::1", "db-1.example", "*.example"] {
            assert_eq!(host(name).as_deref(), Ok(name));
        }
    }
}
