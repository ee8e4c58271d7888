//! Reads the certificates in PEM files. Every function fails if a file is unreadable or has no certificate.

use std::{fs, path::Path};

use meridian_rt::net::tls::{Certificate, without_byte_order_marks};
use rcgen::SanType;
use x509_parser::{certificate::X509Certificate, pem::Pem};

use super::{CertError, LOCAL, same, unusable};

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The text of each certificate in a file, with a line break at its end. There is at least one.
pub fn certificates(file: &Path) -> Result<Vec<String>, CertError> {
    let text = without_byte_order_marks(&fs::read(file).map_err(|error| unusable(file, &error))?);
    let bodies = text.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
    let all: Vec<String> = bodies.map(|(body, _)| format!("{BEGIN}{body}{END}\n")).collect();
    if all.is_empty() { Err(unusable(file, &"there is no certificate in PEM format in it")) } else { Ok(all) }
}

/// Looks at the first certificate of a file, which `look` gets parsed and in DER.
fn with_first<T>(file: &Path, look: impl FnOnce(&X509Certificate<'_>, &[u8]) -> T) -> Result<T, CertError> {
    let first = certificates(file)?.swap_remove(0);
    let (pem, _) = Pem::read(std::io::Cursor::new(first)).map_err(|error| unusable(file, &error))?;
    Ok(look(&pem.parse_x509().map_err(|error| unusable(file, &error))?, &pem.contents))
}

/// Reads a node or admin certificate. Also fails for that of a CA.
pub fn read_issued(file: &Path) -> Result<Certificate, CertError> {
    let read = with_first(file, |parsed, der| {
        if parsed.is_ca() {
            Err("this is a CA certificate; specify a node or admin certificate")
        } else {
            Certificate::parse(der).ok_or("cannot parse the certificate")
        }
    });
    read?.map_err(|reason| unusable(file, &reason))
}

/// The host names and IP addresses of the first certificate, in their order.
fn names(file: &Path) -> Result<Vec<String>, CertError> {
    let text = |name| match name {
        SanType::DnsName(name) => Some(name.as_str().to_ascii_lowercase()),
        SanType::IpAddress(address) => Some(address.to_string()),
        _ => None,
    };
    let read = with_first(file, |parsed, _| {
        let names = parsed.subject_alternative_name().map_err(|error| unusable(file, &error))?;
        Ok(names
            .iter()
            .flat_map(|names| &names.value.general_names)
            .filter_map(same)
            .filter_map(text)
            .collect())
    });
    read?
}

/// Whether the first certificate of a file is valid for a host name or an IP address.
pub fn is_valid_for(file: &Path, host: &str) -> Result<bool, CertError> {
    let address = host.parse::<std::net::IpAddr>().ok();
    let own = address.map_or_else(|| host.to_ascii_lowercase(), |address| address.to_string());
    let wildcard =
        if address.is_none() { own.split_once('.').map(|(_, domain)| format!("*.{domain}")) } else { None };
    Ok(names(file)?.iter().any(|name| *name == own || Some(name) == wildcard.as_ref()))
}

/// The `others` with which [`make_node`](super::make_node) has made a certificate.
pub fn further_names(file: &Path) -> Result<Vec<String>, CertError> {
    Ok(names(file)?.into_iter().skip(1).filter(|name| !LOCAL.contains(&name.as_str())).collect())
}

/// Whether one CA has signed the first certificates of both files.
pub fn have_one_issuer(one: &Path, other: &Path) -> Result<bool, CertError> {
    let issuer = |file| with_first(file, |parsed, _| parsed.issuer().as_raw().to_vec());
    Ok(issuer(one)? == issuer(other)?)
}
