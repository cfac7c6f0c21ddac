//! Reads a binary object of any kind, or refuses its format by name.

use crate::asn1::{self, CONTEXT_0, CONTEXT_1, Element, Kind, SET};
use crate::contents::{Content, KeyFile};
use crate::password::Passwords;
use crate::problem::{Problem, Result};
use crate::{keys, pbe, pfx, softhsm};
use const_oid::ObjectIdentifier;
use const_oid::db::rfc5911;
use der::Decode;

pub(super) fn read(
    kind: Kind,
    object: Element<'_>,
    passwords: &mut Passwords<'_>,
    file: &mut KeyFile,
) -> Result<()> {
    let der = || asn1::to_der(object.encoded);
    let key = match kind {
        Kind::Pkcs8 => keys::pkcs8(&der()?, file)?,
        Kind::EncryptedPkcs8 => keys::pkcs8(&pbe::decrypt_pkcs8(&der()?, passwords)?, file)?,
        Kind::Pkcs1 => keys::pkcs1(&der()?)?,
        Kind::Sec1 => keys::sec1(&der()?, None)?,
        Kind::Spki => Content::PublicKey(keys::spki(&der()?, file)?),
        Kind::Pkcs1Public => Content::PublicKey(keys::pkcs1_public(&der()?)?),
        Kind::Dsa => return Err(keys::unsupported("DSA")),
        Kind::Certificate => return file.add_certificate("", object.encoded),
        Kind::Request => {
            file.requests.push(object.encoded.to_vec());
            return file.skip(kind.name());
        }
        Kind::RevocationList => return file.skip(kind.name()),
        Kind::Pkcs7 => return read_pkcs7(object, file),
        Kind::Pkcs12 => return pfx::read(&der()?, passwords, file),
    };
    file.add("", key)
}

/// The crate `cms` would sort the certificates and encode them again, which can break their signatures.
fn read_pkcs7(object: Element<'_>, file: &mut KeyFile) -> Result<()> {
    const DAMAGED: Problem = Problem::Damaged("the PKCS#7 object");
    let [kind, content] = object.fields()?[..] else { return Err(DAMAGED) };
    let kind = ObjectIdentifier::from_der(kind.encoded)?;
    if kind != rfc5911::ID_SIGNED_DATA {
        return file.skip(format_args!("a PKCS#7 object of the type {}", asn1::name(kind)));
    }
    let fields = Element::parse(content.content).ok_or(DAMAGED)?.fields()?;
    let [_version, _digests, _message, lists @ ..] = &fields[..] else { return Err(DAMAGED) };
    let before = file.count();
    for list in lists.iter().filter(|list| !list.content.is_empty()) {
        match list.tag {
            CONTEXT_0 => list.fields()?.iter().try_for_each(|it| file.add_certificate("", it.encoded))?,
            CONTEXT_1 => file.skip(Kind::RevocationList.name())?,
            SET => file.skip("a signed PKCS#7 message")?,
            _ => return Err(DAMAGED),
        }
    }
    if file.count() == before { file.skip("an empty PKCS#7 object") } else { Ok(()) }
}

/// Names the binary formats that are not read. Each pattern is too long to occur in the bare bytes of a secret.
pub(super) fn refuse_other_formats(bytes: &[u8]) -> Result<()> {
    let (what, advice) = match bytes {
        [0xFE, 0xED, 0xFE, 0xED, 0, ..] | [0xCE, 0xCE, 0xCE, 0xCE, 0, ..] => (
            "a Java keystore (JKS or JCEKS)",
            "convert it: keytool -importkeystore -srckeystore FILE -destkeystore NEW.p12",
        ),
        // A version, and the length of a salt. A count and a hash follow the salt.
        [0, 0, 0, 1 | 2, 0, 0, 0, 20, rest @ ..] if rest.len() > 44 => (
            "a Bouncy Castle keystore (BKS or UBER)",
            "convert it: keytool -importkeystore -srckeystore FILE -srcstoretype BKS (or UBER) -destkeystore NEW.p12 \
             -providerpath bcprov.jar -providerclass org.bouncycastle.jce.provider.BouncyCastleProvider",
        ),
        [0x1E, 0xF1, 0xB5, 0xB0, 0, 0, 0, 0, ..] => (
            "a private key in Microsoft's format PVK",
            "convert it: openssl rsa -provider default -provider legacy -inform PVK -in FILE -out NEW",
        ),
        [6 | 7, 2, 0, 0, _, _, 0, 0, b'R' | b'D', b'S', ..] => (
            "a key blob of Microsoft's CryptoAPI",
            "convert it: openssl rsa -inform MSBLOB -in FILE -out NEW, with -pubin for a public key",
        ),
        _ if bytes.starts_with(b"SQLite format 3\0") => (
            "an SQLite database",
            "export the keys of NSS with pk12util, or convert a token of SoftHSM 1 with softhsm2-migrate",
        ),
        _ if softhsm::is_token_file(bytes) => {
            ("a part of a SoftHSM token", "name the token's directory in place of this file")
        }
        _ => return Ok(()),
    };
    Err(Problem::Format(what, advice))
}
