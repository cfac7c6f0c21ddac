//! PKCS#12 (RFC 7292, and RFC 9579 for PBMAC1).
//!
//! If the file has a MAC, it is verified before anything is decrypted. A file without one is accepted too, so a
//! successful read does not show who wrote it.

use super::asn1::{self, Element, Kind};
use super::contents::{Content, KeyFile};
use super::password::Passwords;
use super::problem::{Problem, Result};
use super::{keys, pbe};
use crate::pbe::{Kdf, Pkcs12Kdf};
use const_oid::ObjectIdentifier;
use const_oid::db::rfc5911::{ID_DATA, ID_ENCRYPTED_DATA};
use cryptoki_sys::{CKK_AES, CKK_GENERIC_SECRET};
use der::asn1::{Any, AnyRef};
use der::{Decode, Encode, Sequence};
use openssl::{nid::Nid, pkey::PKey, sign::Signer};
use pkcs8::PrivateKeyInfoRef;
use pkcs12::cms::content_info::ContentInfo;
use pkcs12::kdf::Pkcs12KeyType;
use pkcs12::pbe_params::Pbes2Params;
use pkcs12::{CertBag, MacData, Pfx, SafeBag};
use spki::AlgorithmIdentifierOwned;
use zeroize::Zeroizing;

const DAMAGED: Problem = Problem::Damaged("the PKCS#12 file");
/// The start of the OIDs of AES.
const AES: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.1");

/// RFC 5652, 6.1. The type of the crate `cms` refuses a ciphertext in parts.
#[derive(Sequence)]
struct EncryptedContent<'a> {
    content_type: ObjectIdentifier,
    scheme: AlgorithmIdentifierOwned,
    ciphertext: AnyRef<'a>,
}

pub(super) fn read(der: &[u8], passwords: &mut Passwords<'_>, file: &mut KeyFile) -> Result<()> {
    let without_password = || Problem::Encryption("a public key instead of a password".into());
    let pfx = Pfx::from_der(der)?;
    if pfx.auth_safe.content_type != ID_DATA {
        return Err(without_password());
    }
    let (safes, before) = (pfx.auth_safe.content.value(), file.count());
    passwords.allow_empty();
    if let Some(mac) = &pfx.mac_data {
        verify_mac(mac, safes, passwords)?;
    }
    for safe in Vec::<ContentInfo>::from_der(&asn1::to_der(safes)?)? {
        let bags = match safe.content_type {
            ID_DATA => asn1::to_der(safe.content.value())?,
            ID_ENCRYPTED_DATA => decrypt_safe(&safe.content, passwords)?,
            _ => return Err(without_password()),
        };
        read_bags(&bags, passwords, file)?;
    }
    if file.count() == before { file.skip("an empty PKCS#12 file") } else { Ok(()) }
}

fn verify_mac(mac: &MacData, data: &[u8], passwords: &mut Passwords<'_>) -> Result<()> {
    let verify = |digest, key: &[u8]| {
        let computed = Signer::new(digest, &*PKey::hmac(key)?)?.sign_oneshot_to_vec(data)?;
        Ok((computed == mac.mac.digest.as_bytes()).then_some(()))
    };
    if asn1::nid(mac.mac.algorithm.oid) == Nid::PBMAC1 {
        let Pbes2Params { kdf, encryption: hmac } = pbe::parameters(&mac.mac.algorithm)?;
        let (kdf, digest) = (Kdf::new(&kdf)?, pbe::digest(&hmac)?);
        // A short key would let a wrong password pass (RFC 9579, section 9).
        let length = kdf.key_bytes().filter(|bytes| (20..=64).contains(bytes)).ok_or(pbe::INVALID)?;
        return passwords.unlock(kdf.iterations(), |password| verify(digest, &kdf.derive(password, length)?));
    }
    let digest = pbe::digest(&mac.mac.algorithm)?;
    let kdf = Pkcs12Kdf { digest, salt: mac.mac_salt.as_bytes(), iterations: mac.iterations };
    passwords.unlock(mac.iterations.unsigned_abs().into(), |password| {
        verify(digest, &kdf.derive(password, Pkcs12KeyType::Mac, digest.size())?)
    })
}

fn decrypt_safe(safe: &Any, passwords: &mut Passwords<'_>) -> Result<Zeroizing<Vec<u8>>> {
    let [_version, content, ..] = safe.decode_as::<Vec<AnyRef<'_>>>()?[..] else { return Err(DAMAGED) };
    let content: EncryptedContent<'_> = content.decode_as()?;
    let ciphertext = Element::parse(&content.ciphertext.to_der()?).ok_or(DAMAGED)?.octets()?;
    pbe::decrypt(&content.scheme, &ciphertext, passwords)
}

/// The conversion to DER has limited the depth of bags in bags.
fn read_bags(der: &[u8], passwords: &mut Passwords<'_>, file: &mut KeyFile) -> Result<()> {
    for bag in Vec::<SafeBag>::from_der(der)? {
        let name = friendly_name(&bag).unwrap_or_default();
        let value = Zeroizing::new(bag.bag_value);
        let value = Element::parse(&value).filter(|it| it.tag == asn1::CONTEXT_0).ok_or(DAMAGED)?.content;
        match bag.bag_id {
            pkcs12::PKCS_12_KEY_BAG_OID => keys::pkcs8(value, file).and_then(|key| file.add(&name, key)),
            pkcs12::PKCS_12_PKCS8_KEY_BAG_OID => {
                keys::pkcs8(&pbe::decrypt_pkcs8(value, passwords)?, file).and_then(|key| file.add(&name, key))
            }
            pkcs12::PKCS_12_CERT_BAG_OID => {
                file.add_certificate(&name, CertBag::from_der(value)?.cert_value.as_bytes())
            }
            pkcs12::PKCS_12_SECRET_BAG_OID => file.add(&name, java_secret(value, passwords)?),
            pkcs12::PKCS_12_SAFE_CONTENTS_BAG_OID => read_bags(value, passwords, file),
            pkcs12::PKCS_12_CRL_BAG_OID => file.skip(Kind::RevocationList.name()),
            oid => file.skip(format_args!("a PKCS#12 entry of the unknown type {oid}")),
        }?;
    }
    Ok(())
}

fn friendly_name(bag: &SafeBag) -> Option<String> {
    let attribute = bag.bag_attributes.as_ref()?.iter().find(|it| asn1::nid(it.oid) == Nid::FRIENDLYNAME)?;
    let (units, _) = attribute.values.iter().next()?.value().as_chunks();
    let units: Vec<u16> = units.iter().copied().map(u16::from_be_bytes).collect();
    Some(String::from_utf16_lossy(&units).trim_end_matches('\0').into())
}

/// Java stores a secret key like an encrypted private key, in a bag with the fields of a certificate's.
fn java_secret(bag: &[u8], passwords: &mut Passwords<'_>) -> Result<Content> {
    let types = [pkcs12::PKCS_12_PKCS8_KEY_BAG_OID, pkcs12::PKCS_12_KEY_BAG_OID];
    let bag = CertBag::from_der(bag).ok().filter(|bag| types.contains(&bag.cert_id));
    let bag = bag.ok_or_else(|| Problem::KeyType("a secret in another form than Java's".into()))?;
    let plain = pbe::decrypt_pkcs8(bag.cert_value.as_bytes(), passwords)?;
    let info = PrivateKeyInfoRef::from_der(&plain)?;
    let key_type = match asn1::name(info.algorithm.oid) {
        _ if info.algorithm.oid.starts_with(AES) => CKK_AES,
        name if name.contains("hmacWith") => CKK_GENERIC_SECRET,
        name => return Err(keys::unsupported(&name)),
    };
    keys::secret(Some(key_type), info.private_key.as_bytes())
}
