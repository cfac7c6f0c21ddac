//! `key csr`: a certificate signing request (PKCS#10, RFC 2986) that a key of the group has signed.

use super::lookup::{KeyLookup, KeyRole};
use super::operations::{KeyUse, choose_mechanism};
use super::signature::Format;
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::to_pem;
use crate::files::output_file::Secrecy;
use const_oid::db::rfc5912;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{AttributeType, Curve, KeyAlgorithm};
use keyraft_core::key_encoding::PublicKey;
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, SanType};
use spki::AlgorithmIdentifierRef;
use spki::der::asn1::{AnyRef, BitStringRef};
use spki::der::{self, Decode, Encode, Tag};
use std::fmt::Display;

/// Create a certificate signing request (CSR) in PEM format
#[derive(Debug, Args)]
pub struct KeyCsr {
    #[command(flatten)]
    pub with: KeyUse,
    #[command(flatten)]
    pub names: RequestNames,
    /// File for the request. Standard output by default
    #[arg(long, value_name = "FILE")]
    pub out: Option<StreamPath>,
}

impl Action for KeyCsr {
    const TASK: Task = Task::Everyday(5);
    const EXAMPLES: &[&str] = &["key csr web --subject /CN=www.example.com --out web.csr"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        streams::check_writable(self.out.as_deref(), Secrecy::Public)?;
        let row = KeyLookup::new(&client.objects()?).find(&self.with.key, KeyRole::Private).await?;
        let public =
            row.bytes(AttributeType::PUBLIC_KEY_INFO).and_then(PublicKey::parse).ok_or_else(|| {
                let what = format!("object {} has no public key", row.object);
                CommandError::usage(what, "use an rsa, ec, ed25519, ed448, ml-dsa or slh-dsa key")
            })?;
        let named = choose_mechanism(&self.with, &row, Purpose::Sign)?;
        let algorithm = row.algorithm.and_then(|key| signature_algorithm(key, named)).ok_or_else(|| {
            let what = format!("a request for this key cannot be signed with {}", named.name());
            CommandError::usage(what, "omit --mechanism")
        })?;

        // rcgen can neither wait for a signature nor encode an SLH-DSA key. So it encodes the names in a request without
        // them, to which the key and the signature are then added.
        let template = self.names.request_without_key().map_err(failed)?;
        let info = request_info(&template, public.spki()).map_err(failed)?;
        let mut signing = self.with.signing(client, &row, named, None).await?;
        signing.data = named.token_input(info.clone()).into();
        let signed = Format::Der.encode(named, &signing.run(client).await?.0);
        let pem = to_pem("CERTIFICATE REQUEST", &request(info, algorithm, &signed).map_err(failed)?);

        let json = Request { csr: pem.clone(), mechanism: named.name() };
        match streams::out_file(self.out.as_deref()) {
            Some(path) => {
                streams::write(Some(path), pem.as_bytes(), crate::encoding::Encoding::Raw, Secrecy::Public)?;
                Ok(CommandOutput::new(format!("wrote the request to {}", path.display()), json))
            }
            None => Ok(CommandOutput::new(pem.trim_end(), json)),
        }
    }
}

fn failed(error: impl Display) -> CommandError {
    CommandError::unexpected(format!("encoding the request: {error}"))
}

/// None if this combination is not supported.
fn signature_algorithm(key: KeyAlgorithm, named: NamedMechanism) -> Option<AlgorithmIdentifierRef<'static>> {
    use {KeyAlgorithm as K, NamedMechanism as M};
    let oid = match (key, named) {
        (K::Rsa { .. }, M::RsaPkcsSha256) => rfc5912::SHA_256_WITH_RSA_ENCRYPTION,
        (K::Rsa { .. }, M::RsaPkcsSha384) => rfc5912::SHA_384_WITH_RSA_ENCRYPTION,
        (K::Rsa { .. }, M::RsaPkcsSha512) => rfc5912::SHA_512_WITH_RSA_ENCRYPTION,
        (K::Ec(Curve::P256 | Curve::Secp256k1 | Curve::BrainpoolP256r1), M::EcdsaSha256) => {
            rfc5912::ECDSA_WITH_SHA_256
        }
        (K::Ec(Curve::P384 | Curve::BrainpoolP384r1), M::EcdsaSha384) => rfc5912::ECDSA_WITH_SHA_384,
        (K::Ec(Curve::P521 | Curve::BrainpoolP512r1), M::EcdsaSha512) => rfc5912::ECDSA_WITH_SHA_512,
        // These keys and their signatures have the same identifier.
        (K::Ed25519 | K::Ed448, M::Eddsa) | (K::MlDsa(_), M::MlDsa) | (K::SlhDsa(_), M::SlhDsa) => {
            key.identifier()?.oid
        }
        _ => return None,
    };
    Some(AlgorithmIdentifierRef { oid, parameters: matches!(key, K::Rsa { .. }).then_some(AnyRef::NULL) })
}

/// The CertificationRequestInfo of a request, with another public key.
fn request_info(request: &[u8], spki: &[u8]) -> der::Result<Vec<u8>> {
    let [info, _algorithm, _signature] = sequence(request)?;
    let info = info.to_der()?;
    let [version, subject, _key, attributes] = sequence(&info)?;
    [version, subject, AnyRef::from_der(spki)?, attributes].to_der()
}

fn sequence<const N: usize>(encoded: &[u8]) -> der::Result<[AnyRef<'_>; N]> {
    Vec::from_der(encoded)?.try_into().map_err(|_| der::ErrorKind::Failed.into())
}

/// The CertificationRequest.
fn request(info: Vec<u8>, algorithm: AlgorithmIdentifierRef<'_>, signature: &[u8]) -> der::Result<Vec<u8>> {
    let fields = [info, algorithm.to_der()?, BitStringRef::from_bytes(signature)?.to_der()?].concat();
    AnyRef::new(Tag::Sequence, &fields)?.to_der()
}

fields! {
    struct Request { csr: String, mechanism: &'static str }
}

// Reads and encodes the names in a certificate signing request.

/// The names to be certified.
#[derive(Debug, Args)]
pub struct RequestNames {
    /// Subject, such as "/C=DE/O=Example/CN=www.example.com" or "O=Example, CN=www.example.com", with C, ST, L,
    /// O, OU, CN, serialNumber and emailAddress. A backslash escapes the next character
    #[arg(long, value_name = "NAME", value_parser = subject)]
    pub subject: DistinguishedName,
    /// Subject alternative names (repeatable): DNS:NAME, IP:ADDRESS, email:ADDRESS or URI:URI. A host name or an
    /// IP address needs no prefix
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = alternative_name)]
    pub san: Vec<SanType>,
}

impl RequestNames {
    /// A request (DER) with these names, whose key and signature are empty.
    fn request_without_key(&self) -> Result<Vec<u8>, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = self.subject.clone();
        params.subject_alt_names = self.san.clone();
        Ok(params.serialize_request(&NoKey)?.der().to_vec())
    }
}

/// A generated key would make aws-lc gather entropy first, which takes longer than the rest of the command.
struct NoKey;

impl rcgen::PublicKeyData for NoKey {
    fn der_bytes(&self) -> &[u8] {
        &[]
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

impl rcgen::SigningKey for NoKey {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(Vec::new())
    }
}

const SERIAL_NUMBER: [u64; 4] = [2, 5, 4, 5];

const EMAIL_ADDRESS: [u64; 7] = [1, 2, 840, 113_549, 1, 9, 1];

/// The attributes keep their order, as with `openssl req -subj`.
fn subject(text: &str) -> Result<DistinguishedName, String> {
    let (text, separator) = text.strip_prefix('/').map_or((text, ','), |rest| (rest, '/'));
    let mut name = DistinguishedName::new();
    for part in split_unescaped(text, separator)? {
        let pair = part.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
        let Some((key, value)) = pair.filter(|(_, value)| !value.is_empty()) else {
            return Err(format!(
                "'{part}' is not TYPE=VALUE: use a subject like /O=Example/CN=www.example.com"
            ));
        };
        let (kind, value) = attribute(key, value)?;
        // rcgen would silently keep only the last one.
        if name.get(&kind).is_some() {
            return Err(format!("{key} occurs twice: use each type once"));
        }
        name.push(kind, value);
    }
    Ok(name)
}

fn split_unescaped(text: &str, separator: char) -> Result<Vec<String>, String> {
    let (mut parts, mut part, mut characters) = (Vec::new(), String::new(), text.chars());
    while let Some(character) = characters.next() {
        match character {
            '\\' => part.push(characters.next().ok_or("it ends with a backslash: write \\\\ for one")?),
            _ if character == separator => parts.push(std::mem::take(&mut part)),
            _ => part.push(character),
        }
    }
    parts.push(part);
    Ok(parts)
}

/// An attribute with the string type that RFC 5280 requires for it.
fn attribute(key: &str, value: &str) -> Result<(DnType, DnValue), String> {
    let invalid = |_| format!("{key} cannot be '{value}': use ASCII letters and digits");
    let printable = || value.try_into().map(DnValue::PrintableString).map_err(invalid);
    Ok(match key.to_ascii_uppercase().as_str() {
        "C" if value.len() != 2 => return Err(format!("C cannot be '{value}': use two letters, such as DE")),
        "C" => (DnType::CountryName, printable()?),
        "ST" => (DnType::StateOrProvinceName, value.into()),
        "L" => (DnType::LocalityName, value.into()),
        "O" => (DnType::OrganizationName, value.into()),
        "OU" => (DnType::OrganizationalUnitName, value.into()),
        "CN" => (DnType::CommonName, value.into()),
        "SERIALNUMBER" => (DnType::CustomDnType(SERIAL_NUMBER.into()), printable()?),
        "EMAILADDRESS" => (
            DnType::CustomDnType(EMAIL_ADDRESS.into()),
            DnValue::Ia5String(value.try_into().map_err(invalid)?),
        ),
        _ => {
            return Err(format!("'{key}' is unknown: use C, ST, L, O, OU, CN, serialNumber or emailAddress"));
        }
    })
}

fn alternative_name(text: &str) -> Result<SanType, String> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Ok(SanType::IpAddress(address));
    }
    let (kind, value) = text.split_once(':').unwrap_or(("DNS", text));
    let is_visible_ascii = !value.is_empty() && value.chars().all(|c| c.is_ascii_graphic());
    let ascii = value.try_into().ok().filter(|_| is_visible_ascii);
    let is_host_name = value.chars().all(|c| c.is_ascii_alphanumeric() || "-._*".contains(c));
    let name = match kind.to_ascii_uppercase().as_str() {
        "DNS" if is_host_name => ascii.map(SanType::DnsName),
        "EMAIL" if value.contains('@') => ascii.map(SanType::Rfc822Name),
        "URI" if value.contains(':') => ascii.map(SanType::URI),
        "IP" => value.parse().ok().map(SanType::IpAddress),
        _ => None,
    };
    name.ok_or_else(|| {
        "use ASCII names like DNS:www.example.com, IP:192.0.2.1, email:ann@example.com or \
         URI:https://example.com"
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_notations_give_the_same_subject() {
        let name = subject(r"/O=A, B\/C/CN=web").expect("parses");
        assert_eq!(subject(r"O = A\, B/C, cn=web"), Ok(name.clone()));
        let attributes: Vec<_> = name.iter().map(|(kind, value)| (kind.clone(), value.clone())).collect();
        assert_eq!(
            attributes,
            [(DnType::OrganizationName, "A, B/C".into()), (DnType::CommonName, "web".into())]
        );
    }

    #[test]
    fn request_is_the_same_as_with_a_real_key() {
        let names = RequestNames {
            subject: subject("/CN=web").expect("parses"),
            san: vec![alternative_name("web").expect("parses")],
        };
        let (mut params, key) =
            (CertificateParams::default(), rcgen::KeyPair::generate().expect("generates"));
        (params.distinguished_name, params.subject_alt_names) = (names.subject.clone(), names.san.clone());
        let real = params.serialize_request(&key).expect("encodes");
        let [expected, _, _] = sequence(real.der()).expect("has three parts");
        let spki = rcgen::PublicKeyData::subject_public_key_info(&key);
        assert_eq!(request_info(&names.request_without_key().expect("encodes"), &spki), expected.to_der());
    }

    #[test]
    fn invalid_subjects_and_names_are_refused() {
        for (text, advice) in [
            ("", "TYPE=VALUE"),
            ("web", "TYPE=VALUE"),
            ("/CN=", "TYPE=VALUE"),
            ("/OU=a/OU=b", "twice"),
            ("/C=Germany", "two letters"),
            ("/C=ä", "ASCII"),
            ("/X=1", "unknown"),
            (r"/CN=a\", "backslash"),
        ] {
            assert!(subject(text).expect_err(text).contains(advice), "{text}");
        }
        for text in ["", "DNS:", "IP:web", "ann@example.com", "https://example.com", "bücher.example", "a b"]
        {
            assert!(alternative_name(text).is_err(), "{text}");
        }
    }
}
