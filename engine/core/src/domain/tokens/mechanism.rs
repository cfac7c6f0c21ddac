//! Mechanisms with their parameters, as defined by PKCS#11.

use cryptoki_sys::*;
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Encryption by CKM_AES_GCM with an IV that the token generates. The parameter has a zeroed IV, and the output begins
/// with the generated one.
pub const CKM_KEYRAFT_AES_GCM: u64 = CKM_VENDOR_DEFINED | 0x4B52_0000 | CKM_AES_GCM;
/// The length of that IV, bytes.
pub const GENERATED_IV_BYTES: usize = 12;
/// The numbers from this one on are no mechanisms of a token, because the released format has its own use for them.
pub(crate) const FIRST_RESERVED_MECHANISM: u64 = u64::MAX - 1;

/// A CKM_ constant with its parameter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mechanism {
    /// CKM_
    pub number: u64,
    pub parameters: Parameters,
}

/// The parameter structures of PKCS#11 v3.2. The order of the variants is the wire format: add new ones at
/// the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parameters {
    /// No parameter.
    None,
    /// A byte string, such as an IV.
    Bytes(Vec<u8>),
    /// CK_RSA_PKCS_PSS_PARAMS
    Pss {
        /// hashAlg (CKM_)
        hash: u64,
        /// mgf (CKG_)
        mgf: u64,
        /// sLen, bytes
        salt_bytes: u64,
    },
    /// CK_RSA_PKCS_OAEP_PARAMS
    Oaep {
        /// hashAlg (CKM_)
        hash: u64,
        /// mgf (CKG_)
        mgf: u64,
        /// pSourceData
        label: Vec<u8>,
    },
    /// CK_GCM_PARAMS
    Gcm {
        /// pIv
        iv: Vec<u8>,
        /// pAAD
        aad: Vec<u8>,
        /// ulTagBits
        tag_bits: u64,
    },
    /// CK_CCM_PARAMS
    Ccm {
        /// ulDataLen, bytes
        data_bytes: u64,
        /// pNonce
        nonce: Vec<u8>,
        /// pAAD
        aad: Vec<u8>,
        /// ulMACLen, bytes
        mac_bytes: u64,
    },
    /// CK_AES_CTR_PARAMS
    Ctr {
        /// ulCounterBits
        counter_bits: u64,
        /// cb
        block: [u8; 16],
    },
    /// CK_ECDH1_DERIVE_PARAMS
    Ecdh {
        /// kdf (CKD_)
        kdf: u64,
        /// pSharedData
        shared: Vec<u8>,
        /// pPublicData
        public: Vec<u8>,
    },
    /// CK_EDDSA_PARAMS
    Eddsa {
        /// phFlag
        prehash: bool,
        /// pContextData
        context: Vec<u8>,
    },
    /// CK_HKDF_PARAMS, with CKF_HKDF_SALT_NULL (`salt` None) or CKF_HKDF_SALT_DATA
    Hkdf {
        /// bExtract
        extract: bool,
        /// bExpand
        expand: bool,
        /// prfHashMechanism (CKM_)
        hash: u64,
        /// pSalt
        salt: Option<Vec<u8>>,
        /// pInfo
        info: Vec<u8>,
    },
    /// CK_AES_CBC_ENCRYPT_DATA_PARAMS
    CbcEncryptData {
        iv: [u8; 16],
        /// pData
        data: Vec<u8>,
    },
    /// CK_KEY_DERIVATION_STRING_DATA
    StringData(Vec<u8>),
    /// CK_ULONG, as for CK_MAC_GENERAL_PARAMS.
    Number(u64),
    /// CK_RSA_AES_KEY_WRAP_PARAMS
    RsaAesWrap {
        /// ulAESKeyBits
        aes_bits: u64,
        /// hashAlg (CKM_) of pOAEPParams
        hash: u64,
        /// mgf (CKG_) of pOAEPParams
        mgf: u64,
        /// pSourceData of pOAEPParams
        label: Vec<u8>,
    },
    /// CK_SIGN_ADDITIONAL_CONTEXT
    SignContext {
        /// hedgeVariant (CKH_)
        hedge: u64,
        /// pContext
        context: Vec<u8>,
    },
    /// CK_HASH_SIGN_ADDITIONAL_CONTEXT
    HashSignContext {
        /// hedgeVariant (CKH_)
        hedge: u64,
        /// pContext
        context: Vec<u8>,
        /// hash (CKM_)
        hash: u64,
    },
}

/// A part of the parameter of CKM_RSA_PKCS_OAEP that some tokens refuse. The order of the variants is the log
/// format: add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub enum OaepFeature {
    /// CKM_SHA_1
    #[display("SHA-1")]
    Sha1,
    /// CKM_SHA224
    #[display("SHA-224")]
    Sha224,
    /// CKM_SHA256
    #[display("SHA-256")]
    Sha256,
    /// CKM_SHA384
    #[display("SHA-384")]
    Sha384,
    /// CKM_SHA512
    #[display("SHA-512")]
    Sha512,
    /// MGF1 does not use the hash of the label.
    #[display("another hash for MGF1")]
    OtherMgf,
    /// A label that is not empty.
    #[display("a label")]
    Label,
}

impl OaepFeature {
    /// The hashes, with their CKM_ and CKG_ constants.
    pub const HASHES: [(Self, u64, u64); 5] = [
        (Self::Sha1, CKM_SHA_1, CKG_MGF1_SHA1),
        (Self::Sha256, CKM_SHA256, CKG_MGF1_SHA256),
        (Self::Sha384, CKM_SHA384, CKG_MGF1_SHA384),
        (Self::Sha512, CKM_SHA512, CKG_MGF1_SHA512),
        (Self::Sha224, CKM_SHA224, CKG_MGF1_SHA224),
    ];
}

/// CK_MECHANISM_INFO of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MechanismInfo {
    /// CKM_
    pub number: u64,
    /// ulMinKeySize
    pub min_key: u64,
    /// ulMaxKeySize
    pub max_key: u64,
    /// CKF_
    pub flags: u64,
}

impl Mechanism {
    /// A mechanism without parameters.
    pub fn plain(number: u64) -> Self {
        Self { number, parameters: Parameters::None }
    }

    /// The same encryption with an IV from the token. None unless this is CKM_AES_GCM with an IV of that length.
    pub fn with_generated_iv(&self) -> Option<Self> {
        let Parameters::Gcm { iv, aad, tag_bits } = &self.parameters else { return None };
        (self.number == CKM_AES_GCM && iv.len() == GENERATED_IV_BYTES).then(|| Self {
            number: CKM_KEYRAFT_AES_GCM,
            parameters: Parameters::Gcm { iv: vec![0; iv.len()], aad: aad.clone(), tag_bits: *tag_bits },
        })
    }

    /// True for the parameter of GCM that asks some tokens to generate an IV.
    pub fn has_zeroed_iv(&self) -> bool {
        matches!(&self.parameters, Parameters::Gcm { iv, .. } if *iv == [0; GENERATED_IV_BYTES])
    }

    /// True for AES key wrap with padding under either name. A longer IV belongs to a token's own format.
    pub fn is_rfc5649(&self) -> bool {
        matches!(self.number, CKM_AES_KEY_WRAP_PAD | CKM_AES_KEY_WRAP_KWP)
            && !matches!(&self.parameters, Parameters::Bytes(iv) if iv.len() > 4)
    }

    /// The CKM_ constant by which tokens and CKA_ALLOWED_MECHANISMS know a mechanism.
    pub fn standard_number(number: u64) -> u64 {
        if number == CKM_KEYRAFT_AES_GCM { CKM_AES_GCM } else { number }
    }
}
