//! Templates and mechanisms as C structures, together with the data that they point to.
//!
//! Each pointer refers to a heap allocation that the same value owns, so it stays valid when the value is moved. Copies
//! of byte strings are wiped, because a template may contain a key.

use super::template::Template;
use crate::error::{CallResult, Fault};
use cryptoki_sys::{
    CK_AES_CBC_ENCRYPT_DATA_PARAMS, CK_AES_CTR_PARAMS, CK_ATTRIBUTE, CK_BBOOL, CK_CCM_PARAMS,
    CK_ECDH1_DERIVE_PARAMS, CK_EDDSA_PARAMS, CK_GCM_PARAMS, CK_HASH_SIGN_ADDITIONAL_CONTEXT, CK_HKDF_PARAMS,
    CK_KEY_DERIVATION_STRING_DATA, CK_MECHANISM, CK_RSA_AES_KEY_WRAP_PARAMS, CK_RSA_PKCS_OAEP_PARAMS,
    CK_RSA_PKCS_PSS_PARAMS, CK_SIGN_ADDITIONAL_CONTEXT, CK_ULONG, CKF_HKDF_SALT_DATA, CKF_HKDF_SALT_NULL,
    CKR_MECHANISM_PARAM_INVALID, CKZ_DATA_SPECIFIED,
};
use keyraft_core::domain::{AttributeType, AttributeValue, CKM_KEYRAFT_AES_GCM, Mechanism, Parameters};
use std::any::Any;
use std::ffi::c_void;
use std::ptr::null_mut;
use zeroize::Zeroizing;

pub(crate) fn length(bytes: &[u8]) -> CK_ULONG {
    bytes.len() as CK_ULONG
}

/// The value that a CK_ATTRIBUTE points to. Boxed, so that its address is aligned and does not change.
enum RawValue {
    Flag(Box<CK_BBOOL>),
    Number(Box<CK_ULONG>),
    Bytes(Zeroizing<Vec<u8>>),
    Nested(RawTemplate),
}

/// A template as a C structure: the list, and the values that it points to.
pub(crate) struct RawTemplate {
    list: Vec<CK_ATTRIBUTE>,
    _values: Vec<RawValue>,
}

impl RawTemplate {
    pub fn new(template: &Template) -> Self {
        Self::of(&mut template.attributes().iter().map(|(attribute, value)| (*attribute, value)))
    }

    fn of(attributes: &mut dyn Iterator<Item = (AttributeType, &AttributeValue)>) -> Self {
        let mut list = Vec::with_capacity(attributes.size_hint().0);
        let mut values = Vec::with_capacity(list.capacity());
        for (attribute, value) in attributes {
            let mut value = match value {
                AttributeValue::Bool(flag) => RawValue::Flag(Box::new(CK_BBOOL::from(*flag))),
                AttributeValue::Number(number) => RawValue::Number(Box::new(*number)),
                AttributeValue::Bytes(bytes) => RawValue::Bytes(Zeroizing::new(bytes.clone())),
                AttributeValue::Template(map) => {
                    RawValue::Nested(Self::of(&mut map.iter().map(|(a, v)| (*a, v))))
                }
            };
            let (pointer, size): (*mut c_void, usize) = match &mut value {
                RawValue::Flag(flag) => ((&raw mut **flag).cast(), size_of::<CK_BBOOL>()),
                RawValue::Number(number) => ((&raw mut **number).cast(), size_of::<CK_ULONG>()),
                RawValue::Bytes(bytes) => (bytes.as_mut_ptr().cast(), bytes.len()),
                RawValue::Nested(nested) => {
                    (nested.list.as_mut_ptr().cast(), nested.list.len() * size_of::<CK_ATTRIBUTE>())
                }
            };
            list.push(CK_ATTRIBUTE { type_: attribute.0, pValue: pointer, ulValueLen: size as CK_ULONG });
            values.push(value);
        }
        Self { list, _values: values }
    }

    pub fn parts(&mut self) -> (*mut CK_ATTRIBUTE, CK_ULONG) {
        (self.list.as_mut_ptr(), self.list.len() as CK_ULONG)
    }
}

/// A mechanism as a C structure, with the parameters that it points to.
pub(crate) struct RawMechanism {
    raw: CK_MECHANISM,
    data: ParameterData,
}

impl RawMechanism {
    pub fn new(mechanism: &Mechanism) -> Self {
        let mut data = ParameterData::default();
        let (pointer, size) = match &mechanism.parameters {
            Parameters::Bytes(value) => (data.buffer(value).cast(), length(value)),
            other => data.structure(other).map_or((null_mut(), 0), |structure| data.keep(structure)),
        };
        let raw = CK_MECHANISM {
            mechanism: Mechanism::standard_number(mechanism.number),
            pParameter: pointer,
            ulParameterLen: size,
        };
        Self { raw, data }
    }

    pub fn pointer(&mut self) -> *mut CK_MECHANISM {
        &raw mut self.raw
    }

    /// The result of an encryption with `requested`, after the IV that the token was asked to generate. A ciphertext is
    /// refused if the token has replaced the caller's IV, because nobody could decrypt it, or has kept the zeroed one.
    pub fn with_generated_iv(
        &self,
        requested: &Mechanism,
        ciphertext: Zeroizing<Vec<u8>>,
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        let (Parameters::Gcm { iv, .. }, Some(used)) = (&requested.parameters, self.data.buffers.first())
        else {
            return Ok(ciphertext);
        };
        match (requested.number == CKM_KEYRAFT_AES_GCM, **used != *iv) {
            (false, false) => Ok(ciphertext),
            (true, true) => Ok([used.as_slice(), &ciphertext].concat().into()),
            _ => Err(Fault { call: "C_Encrypt", code: CKR_MECHANISM_PARAM_INVALID }),
        }
    }
}

/// Owns what a mechanism points to. Moving a Vec or a Box does not move its heap allocation, so the addresses are
/// valid as long as this exists.
#[derive(Default)]
struct ParameterData {
    buffers: Vec<Zeroizing<Vec<u8>>>,
    structures: Vec<Box<dyn Any>>,
}

impl ParameterData {
    /// The address of a copy. Null if there are no bytes.
    fn buffer(&mut self, value: &[u8]) -> *mut u8 {
        self.buffers.push(value.to_vec().into());
        self.buffers.last_mut().filter(|copy| !copy.is_empty()).map_or(null_mut(), |copy| copy.as_mut_ptr())
    }

    /// The address and the size of a structure.
    fn keep(&mut self, mut structure: Box<dyn Any>) -> (*mut c_void, CK_ULONG) {
        let size = size_of_val(&*structure) as CK_ULONG;
        let pointer = (&raw mut *structure).cast();
        self.structures.push(structure);
        (pointer, size)
    }

    fn structure(&mut self, parameters: &Parameters) -> Option<Box<dyn Any>> {
        Some(match parameters {
            Parameters::None | Parameters::Bytes(_) => return None,
            Parameters::Number(number) => Box::<CK_ULONG>::new(*number),
            Parameters::Oaep { hash, mgf, label } => self.oaep(*hash, *mgf, label),
            Parameters::RsaAesWrap { aes_bits, hash, mgf, label } => {
                let oaep = self.oaep(*hash, *mgf, label);
                let (oaep, _) = self.keep(oaep);
                Box::new(CK_RSA_AES_KEY_WRAP_PARAMS { ulAESKeyBits: *aes_bits, pOAEPParams: oaep.cast() })
            }
            Parameters::Pss { hash, mgf, salt_bytes } => {
                Box::new(CK_RSA_PKCS_PSS_PARAMS { hashAlg: *hash, mgf: *mgf, sLen: *salt_bytes })
            }
            Parameters::Eddsa { prehash, context } => Box::new(CK_EDDSA_PARAMS {
                phFlag: CK_BBOOL::from(*prehash),
                ulContextDataLen: length(context),
                pContextData: self.buffer(context),
            }),
            Parameters::SignContext { hedge, context } => Box::new(CK_SIGN_ADDITIONAL_CONTEXT {
                hedgeVariant: *hedge,
                pContext: self.buffer(context),
                ulContextLen: length(context),
            }),
            Parameters::HashSignContext { hedge, context, hash } => {
                Box::new(CK_HASH_SIGN_ADDITIONAL_CONTEXT {
                    hedgeVariant: *hedge,
                    pContext: self.buffer(context),
                    ulContextLen: length(context),
                    hash: *hash,
                })
            }
            Parameters::Gcm { iv, aad, tag_bits } => Box::new(CK_GCM_PARAMS {
                pIv: self.buffer(iv),
                ulIvLen: length(iv),
                ulIvBits: length(iv) * 8,
                pAAD: self.buffer(aad),
                ulAADLen: length(aad),
                ulTagBits: *tag_bits,
            }),
            Parameters::Ccm { data_bytes, nonce, aad, mac_bytes } => Box::new(CK_CCM_PARAMS {
                ulDataLen: *data_bytes,
                pNonce: self.buffer(nonce),
                ulNonceLen: length(nonce),
                pAAD: self.buffer(aad),
                ulAADLen: length(aad),
                ulMACLen: *mac_bytes,
            }),
            Parameters::Ctr { counter_bits, block } => {
                Box::new(CK_AES_CTR_PARAMS { ulCounterBits: *counter_bits, cb: *block })
            }
            Parameters::Ecdh { kdf, shared, public } => Box::new(CK_ECDH1_DERIVE_PARAMS {
                kdf: *kdf,
                ulSharedDataLen: length(shared),
                pSharedData: self.buffer(shared),
                ulPublicDataLen: length(public),
                pPublicData: self.buffer(public),
            }),
            Parameters::Hkdf { extract, expand, hash, salt, info } => Box::new(CK_HKDF_PARAMS {
                bExtract: CK_BBOOL::from(*extract),
                bExpand: CK_BBOOL::from(*expand),
                prfHashMechanism: *hash,
                ulSaltType: if salt.is_some() { CKF_HKDF_SALT_DATA } else { CKF_HKDF_SALT_NULL },
                pSalt: self.buffer(salt.as_deref().unwrap_or_default()),
                ulSaltLen: length(salt.as_deref().unwrap_or_default()),
                hSaltKey: 0,
                pInfo: self.buffer(info),
                ulInfoLen: length(info),
            }),
            Parameters::CbcEncryptData { iv, data } => Box::new(CK_AES_CBC_ENCRYPT_DATA_PARAMS {
                iv: *iv,
                pData: self.buffer(data),
                length: length(data),
            }),
            Parameters::StringData(data) => {
                Box::new(CK_KEY_DERIVATION_STRING_DATA { pData: self.buffer(data), ulLen: length(data) })
            }
        })
    }

    fn oaep(&mut self, hash: u64, mgf: u64, label: &[u8]) -> Box<dyn Any> {
        Box::new(CK_RSA_PKCS_OAEP_PARAMS {
            hashAlg: hash,
            mgf,
            source: CKZ_DATA_SPECIFIED,
            pSourceData: self.buffer(label).cast(),
            ulSourceDataLen: length(label),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptoki_sys::CKM_AES_GCM;

    #[test]
    fn ciphertext_is_returned_only_with_an_iv_that_the_caller_learns() {
        let output = |number, written: u8| {
            let parameters = Parameters::Gcm { iv: vec![0; 2], aad: vec![5], tag_bits: 128 };
            let mechanism = Mechanism { number, parameters };
            let mut raw = RawMechanism::new(&mechanism);
            assert_eq!(raw.raw.mechanism, CKM_AES_GCM);
            raw.data.buffers[0].fill(written);
            raw.with_generated_iv(&mechanism, vec![9].into()).ok().map(|output| output.to_vec())
        };
        assert_eq!([0, 7].map(|iv| output(CKM_AES_GCM, iv)), [Some(vec![9]), None]);
        assert_eq!([0, 7].map(|iv| output(CKM_KEYRAFT_AES_GCM, iv)), [None, Some(vec![7, 7, 9])]);
    }
}
