//! Reads a binary object of any kind.

use super::asn1::{self, CONTEXT_0, CONTEXT_1, Element, Kind, SET};
use super::contents::{Content, KeyFile};
use super::password::Passwords;
use super::problem::{Problem, Result};
use super::{keys, pbe, pfx};
use const_oid::{ObjectIdentifier, db::rfc5911};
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
