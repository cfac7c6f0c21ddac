//! Reads the requests and certificates that clients bring, and encodes the keys that they get.

use crate::command::streams;
use crate::exit::{CommandError, Result};
use crate::secret::{self, KEY_PASSWORD_VARIABLE};
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::text;
use keyraft_key_file::{self as key_file, Content, KeyFile};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use openssl::stack::Stack;
use openssl::x509::{X509, X509Req};
use std::collections::BTreeSet;
use std::path::Path;
use x509_parser::parse_x509_certificate;
use zeroize::Zeroizing;

/// The iterations of the key derivations of a PKCS#12 file. Windows refuses a file with more than 600,000 in all.
const PKCS12_ITERATIONS: u32 = 100_000;

/// The SubjectPublicKeyInfo of a certificate request whose signature is valid, and its subject unless that is empty.
pub(crate) fn read_request(path: &Path, password: Option<&Path>) -> Result<(Vec<u8>, Option<Vec<u8>>)> {
    read("--csr", path, password, only_request)
}

/// The certificate request (DER) itself.
pub(crate) fn read_signed_request(path: &Path) -> Result<Vec<u8>> {
    read("--csr", path, None, |file| {
        let request = file.requests.first().cloned().unwrap_or_default();
        only_request(file).map(|_| request)
    })
}

/// [`read_request`] for a file that was read.
pub(crate) fn only_request(file: KeyFile) -> Result<(Vec<u8>, Option<Vec<u8>>)> {
    let [request] = &file.requests[..] else {
        let what = format!("the file has {} certificate requests, and needs one", file.requests.len());
        return Err(CommandError::usage(what, "use a request (PKCS#10), or --certificate for a certificate"));
    };
    let verify = || {
        let request = X509Req::from_der(request).ok()?;
        let key =
            request.public_key().ok().filter(|key| request.verify(key).is_ok_and(|is_valid| is_valid))?;
        let subject = Some(request.subject_name()).filter(|name| name.entries().next().is_some());
        Some((key.public_key_to_der().ok()?, subject.map(|name| name.to_der()).transpose().ok()?))
    };
    let what = "the request is damaged, or its signature is not that of its key";
    verify().ok_or_else(|| CommandError::usage(what, "create the request again"))
}

/// The one certificate of a file that has issued none of the others, because chains are saved in any order.
pub(crate) fn read_certificate(path: &Path, password: Option<&Path>) -> Result<Vec<u8>> {
    read("--certificate", path, password, leaf_certificate)
}

/// The same of a file that was read.
pub(crate) fn leaf_certificate(file: KeyFile) -> Result<Vec<u8>> {
    let all = file.items.into_iter().filter_map(|item| match item.content {
        Content::Certificate(der) => Some(der),
        _ => None,
    });
    let all: BTreeSet<_> = all.collect();
    let parsed: Vec<_> =
        all.iter().filter_map(|der| Some((der, parse_x509_certificate(der).ok()?.1))).collect();
    let leaves = parsed.iter().filter(|(der, candidate)| {
        !parsed.iter().any(|(other, issued)| other != der && issued.issuer() == candidate.subject())
    });
    match leaves.collect::<Vec<_>>()[..] {
        [(der, _)] => Ok(der.to_vec()),
        _ if all.is_empty() => {
            Err(CommandError::usage("the file has no certificate", "for a certificate request, use --csr"))
        }
        _ => Err(CommandError::usage(
            "the certificates of the file are not one chain",
            "use a file with only the client's certificate",
        )),
    }
}

fn read<T>(
    option: &str,
    path: &Path,
    password: Option<&Path>,
    select: impl FnOnce(KeyFile) -> Result<T>,
) -> Result<T> {
    let bytes = streams::read_key_file(Some(path), key_file::FILE_MAX_BYTES)?;
    key_file::read_all(&bytes, &mut || secret::key_file_password(password))
        .and_then(select)
        .map_err(|e| CommandError::new(e.exit, format!("{option} {}: {}", path.display(), e.message), e.help))
}

/// A new TLS key (PKCS#8 DER).
pub(crate) fn generate_key(key_type: KeyAlgorithm) -> Result<Zeroizing<Vec<u8>>> {
    keyraft_token::key_math::init();
    let on_curve = |nid| PKey::from_ec_key(EcKey::generate(&*EcGroup::from_curve_name(nid)?)?);
    let key = match key_type {
        KeyAlgorithm::Rsa { bits } => Rsa::generate(bits.into()).and_then(PKey::from_rsa),
        KeyAlgorithm::Ec(Curve::P256) => on_curve(Nid::X9_62_PRIME256V1),
        KeyAlgorithm::Ec(Curve::P384) => on_curve(Nid::SECP384R1),
        KeyAlgorithm::Ec(Curve::P521) => on_curve(Nid::SECP521R1),
        KeyAlgorithm::Ed25519 => PKey::generate_ed25519(),
        other => return Err(CommandError::usage(format!("{other} is no TLS key"), "add --key-type")),
    };
    key.and_then(|key| key.private_key_to_pkcs8()).map(Zeroizing::new).map_err(CommandError::unexpected)
}

/// The SubjectPublicKeyInfo of a private key (PKCS#8 DER).
pub(crate) fn public_key(key: &[u8]) -> Result<Vec<u8>> {
    keyraft_token::key_math::init();
    PKey::private_key_from_pkcs8(key)
        .and_then(|key| key.public_key_to_der())
        .map_err(CommandError::unexpected)
}

/// The password that the operator has given for a new PKCS#12 file, if any.
pub(crate) fn given_password(file: Option<&Path>) -> Result<Option<Zeroizing<String>>> {
    if file.is_none() && std::env::var_os(KEY_PASSWORD_VARIABLE).is_none() {
        return Ok(None);
    }
    let text = text::decode_secret(&secret::key_file_password(file)?);
    let line = text.lines().next().unwrap_or_default();
    if line.is_empty() || !line.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        let what =
            "the password for --pkcs12 is empty, or has characters with which Java cannot read the file";
        return Err(CommandError::usage(what, "use printable ASCII characters"));
    }
    Ok(Some(line.to_string().into()))
}

/// A PKCS#12 file with a key, its certificate and the issuer (all DER), encrypted with AES-256.
pub(crate) fn pkcs12(
    name: &str,
    [key, certificate, issuer]: [&[u8]; 3],
    password: &str,
) -> Result<Vec<u8>, ErrorStack> {
    let mut chain = Stack::new()?;
    chain.push(X509::from_der(issuer)?)?;
    Pkcs12::builder()
        .name(name)
        .pkey(&*PKey::private_key_from_pkcs8(key)?)
        .cert(&*X509::from_der(certificate)?)
        .ca(chain)
        .key_iter(PKCS12_ITERATIONS)
        .mac_iter(PKCS12_ITERATIONS)
        .build2(password)?
        .to_der()
}
