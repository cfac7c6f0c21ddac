//! Hash functions by their Hashing Algorithm.

use crate::Tag;
use crate::failure::{Reason, Result};
use crate::ttlv::Item;
use const_oid::{AssociatedOid, ObjectIdentifier};
use cryptoki_sys::*;
use hmac::{KeyInit, Mac, SimpleHmac};
use keyraft_core::domain::HmacHash as H;
use sha1::Sha1;
use sha2::digest::common::BlockSizeUser;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512, Sha512_224, Sha512_256};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};

pub(crate) const SHA1: u32 = 4;
pub(crate) const SHA256: u32 = 6;
pub(crate) const SHA384: u32 = 7;
pub(crate) const SHA512: u32 = 8;
pub(crate) const SHA3_256: u32 = 15;

/// A hash function in KMIP and in PKCS#11.
pub(crate) struct Hash {
    pub number: u32,
    pub kind: H,
    pub oid: ObjectIdentifier,
    pub digest: fn(data: &[u8]) -> Vec<u8>,
    pub hmac: fn(key: &[u8], data: &[u8]) -> Vec<u8>,
    rsa: Option<WithRsa>,
}

/// The constants of PKCS#11 for RSA with a hash function.
#[derive(Clone, Copy)]
pub(crate) struct WithRsa {
    pub hash: u64,
    pub mgf: u64,
    pub pkcs1: u64,
    pub pss: u64,
}

#[rustfmt::skip]
static HASHES: [Hash; 11] = [
    row::<Sha1>(SHA1, H::Sha1).and(CKM_SHA_1, CKG_MGF1_SHA1, CKM_SHA1_RSA_PKCS, CKM_SHA1_RSA_PKCS_PSS),
    row::<Sha224>(5, H::Sha224).and(CKM_SHA224, CKG_MGF1_SHA224, CKM_SHA224_RSA_PKCS, CKM_SHA224_RSA_PKCS_PSS),
    row::<Sha256>(SHA256, H::Sha256).and(CKM_SHA256, CKG_MGF1_SHA256, CKM_SHA256_RSA_PKCS, CKM_SHA256_RSA_PKCS_PSS),
    row::<Sha384>(SHA384, H::Sha384).and(CKM_SHA384, CKG_MGF1_SHA384, CKM_SHA384_RSA_PKCS, CKM_SHA384_RSA_PKCS_PSS),
    row::<Sha512>(SHA512, H::Sha512).and(CKM_SHA512, CKG_MGF1_SHA512, CKM_SHA512_RSA_PKCS, CKM_SHA512_RSA_PKCS_PSS),
    row::<Sha512_224>(12, H::Sha512_224),
    row::<Sha512_256>(13, H::Sha512_256),
    row::<Sha3_224>(14, H::Sha3_224)
        .and(CKM_SHA3_224, CKG_MGF1_SHA3_224, CKM_SHA3_224_RSA_PKCS, CKM_SHA3_224_RSA_PKCS_PSS),
    row::<Sha3_256>(SHA3_256, H::Sha3_256)
        .and(CKM_SHA3_256, CKG_MGF1_SHA3_256, CKM_SHA3_256_RSA_PKCS, CKM_SHA3_256_RSA_PKCS_PSS),
    row::<Sha3_384>(16, H::Sha3_384)
        .and(CKM_SHA3_384, CKG_MGF1_SHA3_384, CKM_SHA3_384_RSA_PKCS, CKM_SHA3_384_RSA_PKCS_PSS),
    row::<Sha3_512>(17, H::Sha3_512)
        .and(CKM_SHA3_512, CKG_MGF1_SHA3_512, CKM_SHA3_512_RSA_PKCS, CKM_SHA3_512_RSA_PKCS_PSS),
];

const fn row<D: Digest + BlockSizeUser + AssociatedOid>(number: u32, kind: H) -> Hash {
    Hash { number, kind, oid: D::OID, digest: |data| D::digest(data).to_vec(), hmac: hmac::<D>, rsa: None }
}

fn hmac<D: Digest + BlockSizeUser>(key: &[u8], data: &[u8]) -> Vec<u8> {
    let hmac = SimpleHmac::<D>::new_from_slice(key).expect("HMAC takes keys of any length");
    hmac.chain_update(data).finalize().into_bytes().to_vec()
}

impl Hash {
    const fn and(self, hash: u64, mgf: u64, pkcs1: u64, pss: u64) -> Self {
        Self { rsa: Some(WithRsa { hash, mgf, pkcs1, pss }), ..self }
    }

    pub fn of_number(number: u32) -> Result<&'static Self> {
        HASHES.iter().find(|hash| hash.number == number).ok_or_else(|| {
            let text = format!("{} is not supported", Tag::HASHING_ALGORITHM.name_of(number));
            Reason::UnsupportedCryptographicParameters.because(text)
        })
    }

    pub fn of_kind(kind: H) -> Option<&'static Self> {
        HASHES.iter().find(|hash| hash.kind == kind)
    }

    /// The hash of MGF1: this one, unless the Cryptographic Parameters name another.
    pub fn for_mask(&self, parameters: &Item) -> Result<&'static Self> {
        let named = parameters.optional(Tag::MASK_GENERATOR_HASHING_ALGORITHM, Item::enumeration)?;
        Self::of_number(named.unwrap_or(self.number))
    }

    pub fn bytes(&self) -> usize {
        self.kind.bytes().into()
    }

    pub fn with_rsa(&self) -> Result<WithRsa> {
        self.rsa.ok_or_else(|| {
            let text = format!("RSA with {} is not supported", Tag::HASHING_ALGORITHM.name_of(self.number));
            Reason::UnsupportedCryptographicParameters.because(text)
        })
    }
}
