//! Templates and mechanisms as C structures, together with the data that they point to.

use super::template::Template;
use cryptoki_sys::{
    CK_AES_CBC_ENCRYPT_DATA_PARAMS, CK_AES_CTR_PARAMS, CK_ATTRIBUTE, CK_BBOOL, CK_CCM_PARAMS,
    CK_ECDH1_DERIVE_PARAMS, CK_EDDSA_PARAMS, CK_GCM_PARAMS, CK_HASH_SIGN_ADDITIONAL_CONTEXT, CK_HKDF_PARAMS,
    CK_KEY_DERIVATION_STRING_DATA, CK_MECHANISM, CK_RSA_AES_KEY_WRAP_PARAMS, CK_RSA_PKCS_OAEP_PARAMS,
    CK_RSA_PKCS_PSS_PARAMS, CK_SIGN_ADDITIONAL_CONTEXT, CK_ULONG, CKF_HKDF_SALT_DATA, CKF_HKDF_SALT_NULL,
    CKZ_DATA_SPECIFIED,
};
use keyraft_core::domain::{AttributeType, AttributeValue, Mechanism, Parameters};
use std::ffi::c_void;
use std::ptr::null_mut;
use zeroize::{Zeroize, Zeroizing};

/// A length as a C type.
pub(super) fn length(bytes: &[u8]) -> CK_ULONG {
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
pub(super) struct RawTemplate {
    list: Vec<CK_ATTRIBUTE>,
    _values: Vec<RawValue>,
}

impl RawTemplate {
    pub fn new(template: &Template) -> Self {
        Self::of(&mut template.attributes().iter().map(|(attribute, value)| (*attribute, value)))
    }

    fn of(attributes: &mut dyn Iterator<Item = (AttributeType, &AttributeValue)>) -> Self {
        let mut list = Vec::new();
        let mut values = Vec::new();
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
pub(super) struct RawMechanism {
    raw: CK_MECHANISM,
    bytes: Vec<Vec<u8>>,
    /// Owns the data that `raw` points to.
    _parameters: RawParameters,
}

#[expect(dead_code, reason = "the boxes are only kept; C reads them")]
enum RawParameters {
    Plain,
    Pss(Box<CK_RSA_PKCS_PSS_PARAMS>),
    Oaep(Box<CK_RSA_PKCS_OAEP_PARAMS>),
    Gcm(Box<CK_GCM_PARAMS>),
    Ccm(Box<CK_CCM_PARAMS>),
    Ctr(Box<CK_AES_CTR_PARAMS>),
    Ecdh(Box<CK_ECDH1_DERIVE_PARAMS>),
    Eddsa(Box<CK_EDDSA_PARAMS>),
    Hkdf(Box<CK_HKDF_PARAMS>),
    CbcEncryptData(Box<CK_AES_CBC_ENCRYPT_DATA_PARAMS>),
    StringData(Box<CK_KEY_DERIVATION_STRING_DATA>),
    Number(Box<CK_ULONG>),
    RsaAesWrap(Box<CK_RSA_AES_KEY_WRAP_PARAMS>, Box<CK_RSA_PKCS_OAEP_PARAMS>),
    SignContext(Box<CK_SIGN_ADDITIONAL_CONTEXT>),
    HashSignContext(Box<CK_HASH_SIGN_ADDITIONAL_CONTEXT>),
}

impl RawMechanism {
    pub fn new(mechanism: &Mechanism) -> Self {
        let mut bytes = Vec::new();
        let (parameters, pointer, size) = raw_parameters(&mechanism.parameters, &mut bytes);
        let raw = CK_MECHANISM {
            mechanism: mechanism.number,
            pParameter: pointer,
            ulParameterLen: size as CK_ULONG,
        };
        Self { raw, bytes, _parameters: parameters }
    }

    pub fn pointer(&mut self) -> *mut CK_MECHANISM {
        &raw mut self.raw
    }
}

impl Drop for RawMechanism {
    fn drop(&mut self) {
        self.bytes.iter_mut().for_each(Zeroize::zeroize);
    }
}

/// Copies bytes to a stable address: moving a Vec does not move its heap allocation, so the address is valid
/// as long as `kept` exists.
fn copy_to_buffer(buffers: &mut Vec<Vec<u8>>, value: &[u8]) -> *mut u8 {
    buffers.push(value.to_vec());
    buffers
        .last_mut()
        .filter(|buffers| !buffers.is_empty())
        .map_or(null_mut(), |buffers| buffers.as_mut_ptr())
}

/// A boxed structure with its address and length.
macro_rules! boxed {
    ($kind:ident, $value:expr) => {{
        let mut value = Box::new($value);
        let (pointer, size) = ((&raw mut *value).cast(), size_of_val(&*value));
        (RawParameters::$kind(value), pointer, size)
    }};
}

fn raw_parameters(
    parameters: &Parameters,
    buffers: &mut Vec<Vec<u8>>,
) -> (RawParameters, *mut c_void, usize) {
    match parameters {
        Parameters::None => (RawParameters::Plain, null_mut(), 0),
        Parameters::Bytes(value) => {
            (RawParameters::Plain, copy_to_buffer(buffers, value).cast(), value.len())
        }
        Parameters::Number(number) => boxed!(Number, *number),
        Parameters::Pss { hash, mgf, salt_bytes } => {
            boxed!(Pss, CK_RSA_PKCS_PSS_PARAMS { hashAlg: *hash, mgf: *mgf, sLen: *salt_bytes })
        }
        Parameters::Oaep { hash, mgf, label } => boxed!(Oaep, raw_oaep(*hash, *mgf, label, buffers)),
        Parameters::Gcm { .. } | Parameters::Ccm { .. } | Parameters::Ctr { .. } => {
            raw_modes(parameters, buffers)
        }
        Parameters::Eddsa { prehash, context } => boxed!(
            Eddsa,
            CK_EDDSA_PARAMS {
                phFlag: CK_BBOOL::from(*prehash),
                ulContextDataLen: length(context),
                pContextData: copy_to_buffer(buffers, context),
            }
        ),
        Parameters::SignContext { hedge, context } => boxed!(
            SignContext,
            CK_SIGN_ADDITIONAL_CONTEXT {
                hedgeVariant: *hedge,
                pContext: copy_to_buffer(buffers, context),
                ulContextLen: length(context),
            }
        ),
        Parameters::HashSignContext { hedge, context, hash } => boxed!(
            HashSignContext,
            CK_HASH_SIGN_ADDITIONAL_CONTEXT {
                hedgeVariant: *hedge,
                pContext: copy_to_buffer(buffers, context),
                ulContextLen: length(context),
                hash: *hash,
            }
        ),
        Parameters::RsaAesWrap { aes_bits, hash, mgf, label } => {
            let mut oaep = Box::new(raw_oaep(*hash, *mgf, label, buffers));
            let pointer = &raw mut *oaep;
            let mut wrap =
                Box::new(CK_RSA_AES_KEY_WRAP_PARAMS { ulAESKeyBits: *aes_bits, pOAEPParams: pointer });
            let pointer = (&raw mut *wrap).cast();
            (RawParameters::RsaAesWrap(wrap, oaep), pointer, size_of::<CK_RSA_AES_KEY_WRAP_PARAMS>())
        }
        Parameters::Ecdh { .. }
        | Parameters::Hkdf { .. }
        | Parameters::CbcEncryptData { .. }
        | Parameters::StringData(_) => raw_derivation(parameters, buffers),
    }
}

fn raw_oaep(hash: u64, mgf: u64, label: &[u8], buffers: &mut Vec<Vec<u8>>) -> CK_RSA_PKCS_OAEP_PARAMS {
    CK_RSA_PKCS_OAEP_PARAMS {
        hashAlg: hash,
        mgf,
        source: CKZ_DATA_SPECIFIED,
        pSourceData: copy_to_buffer(buffers, label).cast(),
        ulSourceDataLen: length(label),
    }
}

/// The parameters of AES modes.
fn raw_modes(parameters: &Parameters, buffers: &mut Vec<Vec<u8>>) -> (RawParameters, *mut c_void, usize) {
    match parameters {
        Parameters::Gcm { iv, aad, tag_bits } => boxed!(
            Gcm,
            CK_GCM_PARAMS {
                pIv: copy_to_buffer(buffers, iv),
                ulIvLen: length(iv),
                ulIvBits: length(iv) * 8,
                pAAD: copy_to_buffer(buffers, aad),
                ulAADLen: length(aad),
                ulTagBits: *tag_bits,
            }
        ),
        Parameters::Ccm { data_bytes, nonce, aad, mac_bytes } => boxed!(
            Ccm,
            CK_CCM_PARAMS {
                ulDataLen: *data_bytes,
                pNonce: copy_to_buffer(buffers, nonce),
                ulNonceLen: length(nonce),
                pAAD: copy_to_buffer(buffers, aad),
                ulAADLen: length(aad),
                ulMACLen: *mac_bytes,
            }
        ),
        Parameters::Ctr { counter_bits, block } => {
            boxed!(Ctr, CK_AES_CTR_PARAMS { ulCounterBits: *counter_bits, cb: *block })
        }
        _ => (RawParameters::Plain, null_mut(), 0),
    }
}

/// The parameters of key derivations.
fn raw_derivation(
    parameters: &Parameters,
    buffers: &mut Vec<Vec<u8>>,
) -> (RawParameters, *mut c_void, usize) {
    match parameters {
        Parameters::Ecdh { kdf, shared, public } => boxed!(
            Ecdh,
            CK_ECDH1_DERIVE_PARAMS {
                kdf: *kdf,
                ulSharedDataLen: length(shared),
                pSharedData: copy_to_buffer(buffers, shared),
                ulPublicDataLen: length(public),
                pPublicData: copy_to_buffer(buffers, public),
            }
        ),
        Parameters::Hkdf { extract, expand, hash, salt, info } => boxed!(
            Hkdf,
            CK_HKDF_PARAMS {
                bExtract: CK_BBOOL::from(*extract),
                bExpand: CK_BBOOL::from(*expand),
                prfHashMechanism: *hash,
                ulSaltType: if salt.is_some() { CKF_HKDF_SALT_DATA } else { CKF_HKDF_SALT_NULL },
                pSalt: copy_to_buffer(buffers, salt.as_deref().unwrap_or_default()),
                ulSaltLen: length(salt.as_deref().unwrap_or_default()),
                hSaltKey: 0,
                pInfo: copy_to_buffer(buffers, info),
                ulInfoLen: length(info),
            }
        ),
        Parameters::CbcEncryptData { iv, data } => boxed!(
            CbcEncryptData,
            CK_AES_CBC_ENCRYPT_DATA_PARAMS {
                iv: *iv,
                pData: copy_to_buffer(buffers, data),
                length: length(data)
            }
        ),
        Parameters::StringData(data) => {
            boxed!(
                StringData,
                CK_KEY_DERIVATION_STRING_DATA { pData: copy_to_buffer(buffers, data), ulLen: length(data) }
            )
        }
        _ => (RawParameters::Plain, null_mut(), 0),
    }
}
