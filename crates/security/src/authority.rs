//! Creates a private certificate authority (CA), and issues and renews node and admin certificates.
//!
//! Each certificate gets a directory with its key and the CA certificate, to be copied to the machine that uses it.
//! The CA key is never copied.

mod inspect;

use std::{
    fmt::Display,
    fs::{self, OpenOptions},
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use meridian_rt::net::tls::{Certificate, without_byte_order_marks};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, SubjectPublicKeyInfo,
};
use x509_parser::{extensions::GeneralName, pem::Pem, time::ASN1Time};

pub use inspect::{certificates, further_names, have_one_issuer, is_valid_for, read_issued};

/// The remedy for a CA that expires.
pub const NEW_AUTHORITY: &str =
    "create a new CA with `meridian setup --new-ca`, or with `meridian cert ca --dir DIR`";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Names added to every node certificate, because administrators often connect to the node on their own machine.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Why a certificate could not be read, issued or renewed.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    /// A file would be overwritten.
    #[error("{} exists; --overwrite replaces it", .0.display())]
    Exists(PathBuf),
    /// A file or directory that the caller has named cannot be used.
    #[error("{}: {reason}", path.display())]
    Unusable { path: PathBuf, reason: String },
    /// A name cannot be part of a certificate.
    #[error(transparent)]
    Name(rcgen::Error),
    /// A key or a signature could not be generated.
    #[error(transparent)]
    Sign(rcgen::Error),
    #[error("{}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

fn unusable(path: &Path, reason: &dyn Display) -> CertError {
    CertError::Unusable { path: path.to_owned(), reason: reason.to_string() }
}

/// The directory of a CA and of the certificates that it issues.
#[derive(Clone, Copy, Debug)]
pub struct CertDirectory<'a> {
    pub dir: &'a Path,
    pub existing: ExistingFiles,
}

/// The treatment of a certificate and key that exist already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingFiles {
    /// Fail with [`CertError::Exists`].
    Refuse,
    /// Replace both.
    Overwrite,
    /// Issue a new certificate for the same key. A CA is refused.
    Reissue,
}

/// The files of a new CA.
#[derive(Debug)]
pub struct NewAuthority {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The last day of its validity, as `YYYY-MM-DD`.
    pub valid_until: String,
}

/// The end of a certificate's validity.
#[derive(Debug)]
pub struct Validity {
    /// The last day, as `YYYY-MM-DD`.
    pub until: String,
    /// Whether that day is earlier than requested, because the CA expires on it.
    pub is_capped: bool,
}

/// Writes `node.crt`, `node.key` and `ca.crt` to the directory `name`. The certificate is valid for `name`, `others`
/// and the local machine.
///
/// # Errors
/// Fails if the CA is unusable, or a file exists or cannot be written.
pub fn make_node(
    place: CertDirectory<'_>,
    name: &str,
    others: &[String],
    days: u32,
) -> Result<Validity, CertError> {
    let mut params = server_params(name, others, days)?;
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    make(params, place, name, "node")
}

/// Like [`make_node`], but writes `clients.crt` and `clients.key`, which only serve clients.
///
/// # Errors
/// As [`make_node`].
pub fn make_for_clients(
    place: CertDirectory<'_>,
    name: &str,
    others: &[String],
    days: u32,
) -> Result<Validity, CertError> {
    make(server_params(name, others, days)?, place, name, "clients")
}

fn server_params(name: &str, others: &[String], days: u32) -> Result<CertificateParams, CertError> {
    let all = [name].into_iter().chain(others.iter().map(String::as_str)).chain(LOCAL);
    let mut params = params(name, all.map(str::to_owned).collect(), days)?;
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    Ok(params)
}

/// Writes `admin.crt`, `admin.key` and `ca.crt` to the directory `name`. Without a `role`, the certificate has all rights
/// of an administrator.
///
/// # Errors
/// As [`make_node`].
pub fn make_admin(
    place: CertDirectory<'_>,
    name: &str,
    role: Option<&str>,
    days: u32,
) -> Result<Validity, CertError> {
    let mut params = params(name, Vec::new(), days)?;
    make_client(&mut params, role)?;
    make(params, place, name, "admin")
}

/// The parameters of a certificate with the common name `name` and the alternative names `others`. Its validity starts
/// a day ago, to tolerate clock skew.
fn params(name: &str, others: Vec<String>, days: u32) -> Result<CertificateParams, CertError> {
    let mut params = CertificateParams::new(others).map_err(CertError::Name)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    // The default serial number is a hash of the key, which a renewal keeps, but RFC 5280, 4.1.2.2, requires unique
    // ones.
    params.serial_number = Some(SerialNumber::from_slice(&meridian_rt::random::next_u128().to_be_bytes()));
    last(&mut params, days);
    Ok(params)
}

/// Makes a certificate valid for a client. Versions that would ignore its `role` neither accept it, because of its usage, nor
/// renew it, because of an alternative name that they cannot copy.
fn make_client(params: &mut CertificateParams, role: Option<&str>) -> Result<(), CertError> {
    let Some(role) = role else {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        return Ok(());
    };
    let name = format!("{}{role}", Certificate::ROLE_PREFIX);
    params.subject_alt_names.push(SanType::URI(name.as_str().try_into().map_err(CertError::Name)?));
    params.distinguished_name.push(DnType::OrganizationalUnitName, name);
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::Other(Certificate::ROLE_USAGE.into()));
    Ok(())
}

fn last(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now();
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
}

/// Generates a P-256 key, whose handshakes take less CPU time than those of the library's default.
fn new_key() -> Result<KeyPair, CertError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(CertError::Sign)
}

fn read_key(path: &Path) -> Result<KeyPair, CertError> {
    let text = without_byte_order_marks(&fs::read(path).map_err(|error| unusable(path, &error))?);
    KeyPair::from_pem(&text).map_err(|_| unusable(path, &"expected an unencrypted key in PKCS #8 format"))
}

/// Writes the `ca.crt` and `ca.key` of a new CA.
///
/// # Errors
/// Fails if a file exists or cannot be written.
pub fn make_authority(place: CertDirectory<'_>, days: u32) -> Result<NewAuthority, CertError> {
    let certificate = place.dir.join("ca.crt");
    let private = place.dir.join("ca.key");
    place.check(&[&certificate, &private])?;
    // The random suffix keeps the CAs of different clusters from being mistaken for each other.
    let name = format!("meridian CA {:08x}", meridian_rt::random::next_u64() as u32);
    let mut params = params(&name, Vec::new(), days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = new_key()?;
    let made = params.self_signed(&key).map_err(CertError::Sign)?;
    create(place.dir)?;
    write(&private, &key.serialize_pem(), true)?;
    write(&certificate, &made.pem(), false)?;
    Ok(NewAuthority { certificate, key: private, valid_until: params.not_after.date().to_string() })
}

/// Generates a key and its certificate, and writes both to the directory `name`, with a copy of the CA certificate.
fn make(
    mut params: CertificateParams,
    place: CertDirectory<'_>,
    name: &str,
    kind: &str,
) -> Result<Validity, CertError> {
    let authority = CertAuthority::read(place.dir)?;
    let directory = place.dir.join(name);
    let file = |name: String| directory.join(name);
    let certificate = file(format!("{kind}.crt"));
    let private = file(format!("{kind}.key"));
    let is_reissued = place.existing == ExistingFiles::Reissue;
    if !is_reissued {
        place.check(&[&certificate, &private])?;
    }
    let keeps_key = is_reissued && private.exists();
    let key = if keeps_key { read_key(&private)? } else { new_key()? };
    let (made, validity) = authority.sign(&mut params, &key).map_err(CertError::Sign)?;
    create(&directory)?;
    if !keeps_key {
        write(&private, &key.serialize_pem(), true)?;
    }
    write(&certificate, &made.pem(), false)?;
    write(&file("ca.crt".to_owned()), &authority.text, false)?;
    Ok(validity)
}

impl CertDirectory<'_> {
    /// Fails if one of `files` exists, unless it may be overwritten.
    fn check(&self, files: &[&Path]) -> Result<(), CertError> {
        match files.iter().find(|file| file.exists()) {
            Some(file) if self.existing != ExistingFiles::Overwrite => {
                Err(CertError::Exists(file.to_path_buf()))
            }
            _ => Ok(()),
        }
    }
}

/// The CA that signs certificates.
pub struct CertAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate, in PEM format.
    text: String,
    file: PathBuf,
    /// When the CA certificate expires.
    expires: ASN1Time,
}

impl CertAuthority {
    /// Reads the CA in `directory`.
    ///
    /// # Errors
    /// Fails if it is missing, malformed or expired, or if its key does not match its certificate.
    pub fn read(directory: &Path) -> Result<CertAuthority, CertError> {
        let file = directory.join("ca.crt");
        let private = directory.join("ca.key");
        let read = |path: &Path| {
            fs::read(path)
                .map(|text| without_byte_order_marks(&text))
                .map_err(|error| unusable(path, &format!("{error}; `meridian cert ca` creates a CA")))
        };
        let text = read(&file)?;
        let key = read(&private)?;
        let wrong = |path: &Path, why: &str| unusable(path, &why);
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
    ) -> Result<(rcgen::Certificate, Validity), rcgen::Error> {
        let end = self.expires.to_datetime();
        let is_capped = params.not_after.date() > end.date();
        params.not_after = params.not_after.min(end);
        let until = params.not_after.date().to_string();
        Ok((params.signed_by(key, &self.issuer)?, Validity { until, is_capped }))
    }

    /// Replaces a certificate issued by this CA with one that has the same names, role and key, and is valid for `days` from
    /// now. Returns `None` for the CA's own certificate, which stays as it is.
    ///
    /// # Errors
    /// Fails if the file has no certificate of this CA, or cannot be written.
    pub fn renew(&self, path: &Path, days: u32) -> Result<Option<Validity>, CertError> {
        let wrong = |error: &dyn Display| unusable(path, error);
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
            return Ok(None);
        }
        let names = old.subject_alternative_name().map_err(|error| wrong(&error))?;
        let common = old.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let mut params = params(common.unwrap_or_default(), Vec::new(), days)?;
        let holder =
            Certificate::parse(&pem.contents).ok_or_else(|| wrong(&"cannot parse the certificate"))?;
        let is_role = |name: &GeneralName<'_>| matches!(name, GeneralName::URI(uri) if uri.starts_with(Certificate::ROLE_PREFIX));
        for other in names.iter().flat_map(|names| &names.value.general_names).filter(|name| !is_role(name)) {
            params.subject_alt_names.push(
                same(other).ok_or_else(|| wrong(&format!("cannot copy the alternative name {other}")))?,
            );
        }
        let uses = old.extended_key_usage().map_err(|error| wrong(&error))?.map(|uses| uses.value);
        if uses.is_some_and(|uses| uses.server_auth) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        make_client(&mut params, holder.role.as_deref())?;
        let key = SubjectPublicKeyInfo::from_der(old.public_key().raw).map_err(|error| wrong(&error))?;
        let (made, validity) = self.sign(&mut params, &key).map_err(|error| wrong(&error))?;
        write(path, &made.pem(), false)?;
        Ok(Some(validity))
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

fn create(directory: &Path) -> Result<(), CertError> {
    fs::create_dir_all(directory).map_err(|error| unusable(directory, &error))
}

/// Writes a file atomically, replacing any existing one. Only the owner can read a `private` file.
///
/// # Errors
/// [`CertError::Write`].
pub fn write(path: &Path, text: &str, private: bool) -> Result<(), CertError> {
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
    written.map_err(|source| CertError::Write { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn place(dir: &Path) -> CertDirectory<'_> {
        CertDirectory { dir, existing: ExistingFiles::Refuse }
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
        let missing = make_node(place(&folder), "10.0.0.1", &[], 365).unwrap_err().to_string();
        assert!(missing.contains("`meridian cert ca` creates a CA"), "{missing}");
        make_authority(place(&folder), 3650).unwrap();
        make_node(place(&folder), "10.0.0.1", &["db.example".to_owned()], 365).unwrap();
        make_admin(place(&folder), "admin", None, 365).unwrap();
        for (file, rights) in
            [("ca.key", 0o600), ("10.0.0.1/node.key", 0o600), ("admin/admin.key", 0o600), ("ca.crt", 0o644)]
        {
            let mode = fs::metadata(folder.join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777 & !rights, 0, "{file}: {mode:o}");
        }
        let before = fs::read(folder.join("10.0.0.1/node.key")).unwrap();
        for error in [
            make_authority(place(&folder), 3650).unwrap_err(),
            make_node(place(&folder), "10.0.0.1", &[], 365).unwrap_err(),
            make_admin(place(&folder), "admin", None, 365).unwrap_err(),
        ] {
            let refused = error.to_string();
            assert!(refused.contains("exists; --overwrite replaces it"), "{refused}");
        }
        assert_eq!(fs::read(folder.join("10.0.0.1/node.key")).unwrap(), before);
        make_node(CertDirectory { dir: &folder, existing: ExistingFiles::Overwrite }, "10.0.0.1", &[], 365)
            .unwrap();
        assert_ne!(fs::read(folder.join("10.0.0.1/node.key")).unwrap(), before);
    }

    #[test]
    fn a_renewed_certificate_has_the_same_names_and_key() {
        let folder = tempfile::tempdir().unwrap();
        let ours = folder.path().join("ours");
        let theirs = folder.path().join("theirs");
        make_authority(place(&ours), 3650).unwrap();
        make_authority(place(&theirs), 3650).unwrap();
        make_node(place(&ours), "db.example", &["10.0.0.1", "fd00::1"].map(str::to_owned), 10).unwrap();
        let file = ours.join("db.example/node.crt");
        let (names, key, end) = described(&file);
        assert_eq!(names.len(), 6, "{names:?}");
        let renew = |dir: &Path, file: &Path| CertAuthority::read(dir).unwrap().renew(file, 365);
        let refused = renew(&theirs, &file).unwrap_err().to_string();
        assert!(refused.contains("it was not issued by the CA"), "{refused}");
        assert!(!renew(&ours, &file).unwrap().unwrap().is_capped);
        assert!(renew(&ours, &ours.join("db.example/ca.crt")).unwrap().is_none());
        let renewed = described(&file);
        assert_eq!((renewed.0, renewed.1), (names, key));
        assert!(renewed.2 > end + 300 * 86_400);
    }

    #[test]
    fn a_role_survives_a_renewal() {
        let folder = tempfile::tempdir().unwrap();
        make_authority(place(folder.path()), 3650).unwrap();
        for (name, role) in [("watcher", Some("view")), ("admin", None)] {
            make_admin(place(folder.path()), name, role, 10).unwrap();
            let file = folder.path().join(name).join("admin.crt");
            CertAuthority::read(folder.path()).unwrap().renew(&file, 365).unwrap();
            assert_eq!(read_issued(&file).unwrap().role.as_deref(), role);
        }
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
        make_authority(place(folder), 2).unwrap();
        assert!(make_node(place(folder), "db", &[], 365).unwrap().is_capped);
        let made = serial_and_end(&file);
        CertAuthority::read(folder).unwrap().renew(&file, 365).unwrap();
        let renewed = serial_and_end(&file);
        let authority = serial_and_end(&folder.join("ca.crt"));
        assert_ne!(made.0, renewed.0);
        assert_eq!([made.1, renewed.1], [authority.1; 2]);

        let mut expired = params("old", Vec::new(), 1).unwrap();
        let key = new_key().unwrap();
        expired.not_after = expired.not_before;
        fs::write(folder.join("ca.crt"), expired.self_signed(&key).unwrap().pem()).unwrap();
        assert!(
            make_admin(place(folder), "admin", None, 365)
                .unwrap_err()
                .to_string()
                .contains("does not match the certificate")
        );
        fs::write(folder.join("ca.key"), key.serialize_pem()).unwrap();
        assert!(
            make_admin(place(folder), "admin", None, 365).unwrap_err().to_string().contains("the CA expired")
        );
    }
}
