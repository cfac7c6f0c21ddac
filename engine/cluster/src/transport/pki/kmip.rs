//! The certificates of KMIP and HTTP ports. They have keys of their own and name no member, so they are useless at other ports.

use super::{PkiError, authority_named, name, parameters, read_certificate, serial, sign_as};
use keyraft_client::tls::{self, SERVER_NAME};
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{GroupId, HostPort};
use keyraft_core::limits::{CERTIFICATE_LIFE, TEXT_MAX_BYTES};
use keyraft_protocol::{Expiry, ExpiryKind};
use rcgen::{ExtendedKeyUsagePurpose, IsCa, KeyPair, SanType};
use rustls::pki_types::{DnsName, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use std::net::IpAddr;
use zeroize::Zeroizing;

/// The limit of RFC 5280.
const COMMON_NAME_MAX_BYTES: usize = 64;

/// Creates a CA for the KMIP ports: its certificate (DER) and its key (PKCS#8 DER).
pub fn new_authority(group: GroupId) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), PkiError> {
    // Some trust stores keep one certificate per subject, and have two CAs during a replacement.
    let suffix = data_encoding::HEXLOWER.encode(&serial()?[..4]);
    authority_named(&format!("keyraft KMIP CA {group} {suffix}"))
}

/// True for what a certificate can name: an IP address, or a DNS name whose first label may be `*`.
pub fn is_host_name(text: &str) -> bool {
    match text.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => !text.ends_with('.') && DnsName::try_from(text.strip_prefix("*.").unwrap_or(text)).is_ok(),
    }
}

/// The names for the certificate of a port at `listen`: the configured ones, and then those under which the member
/// knows itself. `addresses` are the member's own, as `host:port`.
pub fn host_names<'a>(
    configured: &[String],
    listen: IpAddr,
    addresses: impl IntoIterator<Item = &'a String>,
) -> Vec<String> {
    let (machine, listen) = (rustix::system::uname(), listen.to_canonical());
    let mut names = configured.to_vec();
    names.extend([SERVER_NAME.into(), machine.nodename().to_string_lossy().into(), listen.to_string()]);
    let addresses = addresses.into_iter().filter_map(|text| HostPort::parse(text));
    names.extend(addresses.map(|address| address.bare_host().trim_matches('.').to_string()));
    if listen.is_loopback() || listen.is_unspecified() {
        names.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
    }
    names.retain(|name| is_host_name(name));
    names
}

/// Creates a P-256 key for a port and, if asked for, an RSA key. Blocks.
pub fn new_keys(with_rsa: bool) -> Result<Vec<Zeroizing<KeyPair>>, PkiError> {
    let algorithms =
        [&rcgen::PKCS_ECDSA_P256_SHA256].into_iter().chain(with_rsa.then_some(&rcgen::PKCS_RSA_SHA256));
    let keys = algorithms.map(|algorithm| KeyPair::generate_for(algorithm).map(Zeroizing::new));
    keys.collect::<Result<_, _>>().map_err(|e| PkiError::Key(e.to_string()))
}

/// Signs a certificate for these names. The chain ends with the CA, for clients that ask a person to trust it.
pub fn issue(
    authority: &[u8],
    authority_key: &[u8],
    key: &KeyPair,
    hosts: &[String],
) -> Result<CertifiedKey, PkiError> {
    let subject = hosts.iter().find(|host| host.len() <= COMMON_NAME_MAX_BYTES);
    let mut params = parameters(subject.map_or(SERVER_NAME, String::as_str), Clock.unix(), CERTIFICATE_LIFE)?;
    for host in hosts {
        let host = host.parse().map(SanType::IpAddress).or_else(|_| name(host).map(SanType::DnsName))?;
        if !params.subject_alt_names.contains(&host) {
            params.subject_alt_names.push(host);
        }
    }
    params.is_ca = IsCa::ExplicitNoCa;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let chain = vec![sign_as(authority, authority_key, key, params)?.into(), authority.to_vec().into()];
    CertifiedKey::from_der(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into(), &tls::provider())
        .map_err(|e| PkiError::Identity(e.to_string()))
}

/// The subject and the end of a certificate (DER).
pub fn expiry(kind: ExpiryKind, certificate: &[u8]) -> Result<Expiry, PkiError> {
    let parsed = read_certificate(certificate)?;
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    let mut name = parsed.subject().to_string();
    name.truncate(name.floor_char_boundary(TEXT_MAX_BYTES));
    Ok(Expiry { kind, name, at: UnixMillis(seconds.saturating_mul(1000)) })
}
