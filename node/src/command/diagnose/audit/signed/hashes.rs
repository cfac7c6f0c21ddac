//! The hashes that the record of a signature can have. A token sees a signature in the form of PKCS#11, and the data
//! as the application or the module has prepared it.

use super::Signed;
use crate::command::prelude::*;
use crate::command::streams;
use const_oid::ObjectIdentifier;
use keyraft_client::objects::ecdsa;
use keyraft_core::domain::{Curve, digest_info};
use keyraft_engine::audit::sha256_hex;
use openssl::bn::{BigNum, BigNumContext};
use openssl::ec::EcGroup;
use openssl::error::ErrorStack;
use openssl::hash::{Hasher, MessageDigest};
use openssl::nid::Nid;
use std::collections::BTreeSet;
use std::io::Read;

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
    use super::*;
    use crate::encoding::Encoding;
    use keyraft_core::domain::KeyAlgorithm;
    use openssl::ec::EcKey;
    use openssl::ecdsa::EcdsaSig;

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
