//! Reads a certificate, a CRL or a signature, whose record is to be found.

use std::collections::BTreeSet;
use std::io::Read;

use const_oid::ObjectIdentifier;
use keyraft_client::objects::ecdsa;
use keyraft_core::domain::{Curve, KeyAlgorithm, digest_info};
use keyraft_core::text::{self, PemBlock};
use keyraft_engine::audit::sha256_hex;
use openssl::bn::{BigNum, BigNumContext};
use openssl::ec::EcGroup;
use openssl::error::ErrorStack;
use openssl::hash::{Hasher, MessageDigest};
use openssl::nid::Nid;
use spki::der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use spki::der::{Decode, Encode, SliceReader, Tag, Tagged};

use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::{Encoding, is_text};

/// What a file contains.
pub struct Signed {
    signature: Vec<u8>,
    /// What a certificate, a CRL or a certificate request has signed. None for a signature alone.
    pub(super) content: Option<Vec<u8>>,
}

impl Signed {
    /// Reads PEM, DER, raw bytes, base64 or hexadecimal. The error completes "the file".
    pub fn parse(file: &[u8]) -> Result<Self, String> {
        if let Some(document) = Self::of_document(file, false) {
            return Ok(document);
        }
        text::check_encoding(file).map_err(|error| format!("cannot be read: {error}"))?;
        if !text::pem_labels(file).is_empty() {
            return Self::of_pem(&text::normalize(file));
        }
        let signature = if is_text(file) {
            let base64 = || text::base64(&text::decode(file)).map(|bytes| bytes.to_vec());
            Encoding::Hex
                .decode(file, "")
                .ok()
                .or_else(base64)
                .ok_or("is text, but not PEM, base64 or hexadecimal")?
        } else {
            file.to_vec()
        };
        if signature.len() < limits::AUDIT_SIGNATURE_MIN_BYTES {
            return Err("is too short for a signature".into());
        }
        Ok(Self::of_document(&signature, false).unwrap_or(Self { signature, content: None }))
    }

    fn of_pem(mut text: &str) -> Result<Self, String> {
        let (mut found, damaged) = (Vec::new(), |error| format!("is damaged: {error}"));
        while let Some(block) = PemBlock::take(&mut text).map_err(damaged)? {
            // OpenSSL appends its settings to a trusted certificate.
            found.extend(Self::of_document(
                &block.content().map_err(damaged)?,
                block.label == "TRUSTED CERTIFICATE",
            ));
        }
        match found.len() {
            0 | 1 => found.pop().ok_or_else(|| "has no certificate, CRL or certificate request".into()),
            // One answer would seem to hold for all of them.
            count => {
                Err(format!("has {count} certificates or CRLs, of which 'openssl x509' extracts the first"))
            }
        }
    }

    /// X.509 signs everything as a sequence of the content, the algorithm and the signature.
    fn of_document(der: &[u8], may_continue: bool) -> Option<Self> {
        let parts: Vec<AnyRef<'_>> =
            if may_continue { Vec::decode(&mut SliceReader::new(der).ok()?) } else { Vec::from_der(der) }
                .ok()?;
        let [content, algorithm, signature] = &parts[..] else { return None };
        if [content.tag(), algorithm.tag(), signature.tag()] != [Tag::Sequence, Tag::Sequence, Tag::BitString]
        {
            return None;
        }
        Some(Self { signature: signature.value().get(1..)?.to_vec(), content: Some(content.to_der().ok()?) })
    }

    /// When a certificate or a CRL claims to begin, in milliseconds since 1970.
    pub(super) fn claimed_ms(&self) -> Option<u64> {
        let time = |part: AnyRef<'_>| {
            let utc = part.decode_as::<UtcTime>().map(|time| time.to_unix_duration());
            utc.or_else(|_| part.decode_as::<GeneralizedTime>().map(|time| time.to_unix_duration())).ok()
        };
        // A CRL has the time among its fields, and a certificate at the beginning of one.
        let first_in =
            |part: AnyRef<'_>| AnyRef::decode(&mut SliceReader::new(part.value()).ok()?).ok().and_then(time);
        let fields = Vec::<AnyRef<'_>>::from_der(self.content.as_ref()?).ok()?;
        let mut times = fields.into_iter().filter_map(|field| match field.tag() {
            Tag::Sequence => first_in(field),
            _ => time(field),
        });
        times.next().map(|time| time.as_millis() as u64)
    }

    /// False if the bytes may be a MAC, or a container around a signature. Then no record would have their hash.
    pub(super) fn is_signature_of(&self, key: Option<KeyAlgorithm>) -> bool {
        let length = match key {
            Some(key) if !key.is_pair() => return false,
            Some(KeyAlgorithm::Rsa { bits }) => Some(usize::from(bits).div_ceil(8)),
            Some(KeyAlgorithm::Ec(curve)) => Some(2 * curve.coordinate_bytes()),
            Some(key) => {
                key.parameter_set().map(|set| set.output_bytes).or(key.point_bytes().map(|bytes| 2 * bytes))
            }
            None => None,
        };
        self.content.is_some()
            || ecdsa::from_der(&self.signature, Curve::P521).is_some()
            || length == Some(self.signature.len())
    }
}

// The hashes that the record of a signature can have. A token sees a signature in the form of PKCS#11, and the data
// as the application or the module has prepared it.

const CURVES: [(Curve, Nid); 7] = [
    (Curve::P256, Nid::X9_62_PRIME256V1),
    (Curve::P384, Nid::SECP384R1),
    (Curve::P521, Nid::SECP521R1),
    (Curve::Secp256k1, Nid::SECP256K1),
    (Curve::BrainpoolP256r1, Nid::BRAINPOOL_P256R1),
    (Curve::BrainpoolP384r1, Nid::BRAINPOOL_P384R1),
    (Curve::BrainpoolP512r1, Nid::BRAINPOOL_P512R1),
];

impl Signed {
    /// The values that `signature_sha256` can have.
    pub fn signature_hashes(&self) -> Result<BTreeSet<String>> {
        // Windows' CryptoAPI reverses the bytes of an RSA signature.
        let mut forms = vec![self.signature.clone(), self.signature.iter().rev().copied().collect()];
        for (curve, name) in CURVES {
            let as_it_is =
                (self.signature.len() == 2 * curve.coordinate_bytes()).then(|| self.signature.clone());
            for raw in ecdsa::from_der(&self.signature, curve).into_iter().chain(as_it_is) {
                forms.extend([with_negated_s(&raw, name).map_err(CommandError::unexpected)?, raw]);
            }
        }
        Ok(forms.iter().map(|form| sha256_hex(form)).collect())
    }

    /// The values that `data_sha256` can have for this data: it is signed whole, or as a digest in one of several forms.
    pub(crate) fn data_hashes(&self, mut data: impl Read, name: &str) -> Result<BTreeSet<String>> {
        let hashes = [
            (MessageDigest::sha256(), "2.16.840.1.101.3.4.2.1"),
            (MessageDigest::sha384(), "2.16.840.1.101.3.4.2.2"),
            (MessageDigest::sha512(), "2.16.840.1.101.3.4.2.3"),
            (MessageDigest::sha224(), "2.16.840.1.101.3.4.2.4"),
            (MessageDigest::sha3_224(), "2.16.840.1.101.3.4.2.7"),
            (MessageDigest::sha3_256(), "2.16.840.1.101.3.4.2.8"),
            (MessageDigest::sha3_384(), "2.16.840.1.101.3.4.2.9"),
            (MessageDigest::sha3_512(), "2.16.840.1.101.3.4.2.10"),
            (MessageDigest::sha1(), "1.3.14.3.2.26"),
        ];
        let hashers = hashes.iter().map(|(hash, _)| Hasher::new(*hash)).collect::<Result<Vec<_>, _>>();
        let mut hashers = hashers.map_err(CommandError::unexpected)?;
        while let piece = streams::read_piece(&mut data, name, limits::MAC_INPUT_PIECE_BYTES)?
            && !piece.is_empty()
        {
            hashers
                .iter_mut()
                .try_for_each(|hasher| hasher.update(&piece))
                .map_err(CommandError::unexpected)?;
        }
        let mut all = BTreeSet::new();
        for ((hash, oid), hasher) in hashes.into_iter().zip(&mut hashers) {
            let digest = hasher.finish().map_err(CommandError::unexpected)?;
            let info = digest_info(ObjectIdentifier::new(oid).map_err(CommandError::unexpected)?, &digest);
            let padding = vec![0xff; self.signature.len().saturating_sub(info.len() + 3)];
            all.extend((hash == MessageDigest::sha256()).then(|| hex(&digest)));
            all.extend([sha256_hex(&info), sha256_hex(&[&[0, 1][..], &padding, &[0], &info].concat())]);
            // The longest curve leaves every digest whole.
            all.extend(
                CURVES.map(|(curve, _)| sha256_hex(&digest[..digest.len().min(curve.coordinate_bytes())])),
            );
        }
        Ok(all)
    }
}

/// Anybody can turn an ECDSA signature into this second valid one, and some protocols demand the one with the lower s.
fn with_negated_s(raw: &[u8], curve: Nid) -> Result<Vec<u8>, ErrorStack> {
    let (r, s) = raw.split_at(raw.len() / 2);
    let (mut order, mut context, s) = (BigNum::new()?, BigNumContext::new()?, BigNum::from_slice(s)?);
    EcGroup::from_curve_name(curve)?.order(&mut order, &mut context)?;
    Ok([r, &(&order - &s).to_vec_padded(r.len() as i32)?].concat())
}

#[cfg(test)]
mod tests {
    use openssl::ec::EcKey;
    use openssl::ecdsa::EcdsaSig;

    use super::*;

    #[test]
    fn one_certificate_is_read_as_people_save_it() {
        let der =
            rcgen::generate_simple_self_signed(["example.com".into()]).expect("signs").cert.der().to_vec();
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).expect("is valid");
        let pem = text::to_pem("CERTIFICATE", &der);
        let notepad = format!("\u{feff}Subject: ä\n{pem}").replace('\n', "\r\n");
        let wide = notepad.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [der.clone(), Encoding::Base64.encode(&der), notepad.into_bytes(), wide] {
            assert_eq!(
                Signed::parse(&file).expect("is read").content.as_deref(),
                Some(parsed.tbs_certificate.as_ref())
            );
        }
        for bad in [&pem.repeat(2), &pem[..100], "", "no signature, but a sentence."] {
            assert!(Signed::parse(bad.as_bytes()).is_err(), "{bad}");
        }
        assert!(!Signed::parse(&der[..200]).expect("may be anything").is_signature_of(None));
    }

    #[test]
    fn ecdsa_signature_is_recognized_in_every_valid_form() -> Result<(), ErrorStack> {
        for (curve, name) in CURVES {
            let group = EcGroup::from_curve_name(name)?;
            let key = EcKey::generate(&group)?;
            let der = EcdsaSig::sign(&[7; 32], &key)?.to_der()?;
            let raw = ecdsa::from_der(&der, curve).expect("is DER");
            let negated = ecdsa::to_der(&with_negated_s(&raw, name)?);
            assert!(negated != der && EcdsaSig::from_der(&negated)?.verify(&[7; 32], &key)?);
            let url = data_encoding::BASE64URL_NOPAD.encode(&raw).into_bytes();
            for file in
                [Encoding::Base64.encode(&der), Encoding::Hex.encode(&raw), url, raw.clone(), der, negated]
            {
                let signed = Signed::parse(&file).expect("is read");
                assert!(signed.signature_hashes().expect("hashes").contains(&sha256_hex(&raw)));
                assert!(signed.is_signature_of(Some(KeyAlgorithm::Ec(curve))));
            }
        }
        Ok(())
    }
}
