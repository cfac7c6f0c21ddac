//! Applies a profile to calls: reads their arguments, and refuses them or translates them for SoftHSM.
//!
//! Every unsafe function here requires arguments that are valid for the PKCS#11 function that they come from.

#![allow(unsafe_code, reason = "reads and rewrites the arguments of C functions")]

use crate::profile::{self, Decision, Profile, Template, decide, find, ulong};
use crate::profile_syntax::{parse, vendor};
use crate::real::{Real, real};
use cryptoki_sys::*;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ptr::null_mut;
use std::sync::OnceLock;

const MECHANISMS_MAX: usize = 1024;
/// The longest attribute of a key that a condition can test.
const ATTRIBUTE_BYTES_MAX: usize = 1024;
const IV_BYTES: usize = 12;

static PROFILE: OnceLock<Profile> = OnceLock::new();
/// For each session that encrypts with a generated IV, the address of the caller's buffer and the IV.
static PENDING_IVS: Mutex<BTreeMap<CK_SESSION_HANDLE, (usize, [u8; IV_BYTES])>> = Mutex::new(BTreeMap::new());

/// The functions of the emulated device, or the real ones without a profile. None if the module or the profile
/// cannot be loaded, which is reported once.
pub(crate) fn functions() -> Option<&'static CK_FUNCTION_LIST> {
    static LIST: OnceLock<Option<CK_FUNCTION_LIST>> = OnceLock::new();
    let list = LIST.get_or_init(|| {
        let mut list = *Real::own()?;
        if let Ok(name) = std::env::var("KEYRAFT_SHIM_PROFILE") {
            let profile = load(&name).inspect_err(|error| eprintln!("keyraft-shim: profile {name}: {error}"));
            PROFILE.set(profile.ok()?).ok()?;
            emulate(&mut list);
        }
        Some(list)
    });
    list.as_ref()
}

/// Applies the rules that do not depend on arguments.
pub(crate) fn enter(function: &str) -> Result<(), CK_RV> {
    let Some(profile) = PROFILE.get() else { return Ok(()) };
    enforce(function, &decide(&profile.function_rules, function, Vec::new(), |_| None))
}

fn load(name: &str) -> Result<Profile, String> {
    let text = vendor(name).map_or_else(|| std::fs::read_to_string(name), |text| Ok(text.into()));
    parse(&text.map_err(|error| error.to_string())?, &|name| std::env::var(name).ok())
}

fn own_profile() -> &'static Profile {
    PROFILE.get().expect("functions are only emulated with a profile")
}

fn enforce(function: &str, decision: &Decision<'_>) -> Result<(), CK_RV> {
    std::thread::sleep(decision.delay);
    let Some((code, rule)) = decision.refusal else { return Ok(()) };
    if std::env::var_os("KEYRAFT_SHIM_TRACE").is_some() {
        eprintln!("keyraft-shim: {function} fails by the rule: {rule}");
    }
    Err(code)
}

fn check(code: CK_RV) -> Result<(), CK_RV> {
    if code == CKR_OK { Ok(()) } else { Err(code) }
}

/// Defines functions whose bodies can use `?`, and the function that puts them into a list.
macro_rules! emulate {
    ($($name:ident($($argument:ident: $kind:ty),*) $body:block)*) => {
        fn emulate(list: &mut CK_FUNCTION_LIST) {$({
            unsafe extern "C" fn emulated($($argument: $kind),*) -> CK_RV {
                // SAFETY: a body passes on the caller's arguments, or copies that live until it ends.
                let run = || -> Result<CK_RV, CK_RV> { Ok(unsafe { $body }) };
                run().unwrap_or_else(|code| code)
            }
            list.$name = Some(emulated);
        })*}
    };
}

emulate! {
    C_GetInfo(info: *mut CK_INFO) {
        check(real!(C_GetInfo(info)))?;
        write_text(&mut (*info).manufacturerID, &own_profile().manufacturer);
        write_text(&mut (*info).manufacturerID, &own_profile().library_manufacturer);
        write_text(&mut (*info).libraryDescription, &own_profile().library);
        CKR_OK
    }
    C_GetSlotInfo(slot: u64, info: *mut CK_SLOT_INFO) {
        check(real!(C_GetSlotInfo(slot, info)))?;
        write_text(&mut (*info).manufacturerID, &own_profile().manufacturer);
        write_text(&mut (*info).slotDescription, &own_profile().model);
        CKR_OK
    }
    C_GetTokenInfo(slot: u64, info: *mut CK_TOKEN_INFO) {
        check(real!(C_GetTokenInfo(slot, info)))?;
        write_text(&mut (*info).manufacturerID, &own_profile().manufacturer);
        write_text(&mut (*info).model, &own_profile().model);
        CKR_OK
    }
    C_GetMechanismList(slot: u64, out: *mut u64, count: *mut u64) {
        let (mut all, mut length) = ([0; MECHANISMS_MAX], MECHANISMS_MAX as u64);
        check(real!(C_GetMechanismList(slot, all.as_mut_ptr(), &raw mut length)))?;
        let listed = own_profile().list_mechanisms(&all[..length as usize]);
        let space = std::mem::replace(count.as_mut().ok_or(CKR_ARGUMENTS_BAD)?, listed.len() as u64);
        if !out.is_null() {
            if space < *count {
                return Err(CKR_BUFFER_TOO_SMALL);
            }
            out.copy_from(listed.as_ptr(), listed.len());
        }
        CKR_OK
    }
    C_GetMechanismInfo(slot: u64, number: u64, info: *mut CK_MECHANISM_INFO) {
        let real_number = own_profile().real_mechanism(number).ok_or(CKR_MECHANISM_INVALID)?;
        check(real!(C_GetMechanismInfo(slot, real_number, info)))?;
        adapt_mechanism_info(number, &mut *info);
        CKR_OK
    }
    C_GetAttributeValue(session: u64, object: u64, template: *mut CK_ATTRIBUTE, count: u64) {
        let call = Call::using("C_GetAttributeValue", session, null_mut(), object)?;
        let mut code = real!(C_GetAttributeValue(session, object, template, count));
        if [CKR_OK, CKR_ATTRIBUTE_SENSITIVE, CKR_ATTRIBUTE_TYPE_INVALID, CKR_BUFFER_TOO_SMALL].contains(&code) {
            for attribute in std::slice::from_raw_parts_mut(template, count as usize) {
                if call.decision.dropped.contains(&attribute.type_) {
                    (attribute.ulValueLen, code) = (CK_UNAVAILABLE_INFORMATION, CKR_ATTRIBUTE_TYPE_INVALID);
                }
            }
        }
        code
    }
    C_CreateObject(session: u64, template: *mut CK_ATTRIBUTE, count: u64, new: *mut u64) {
        let call = Call::creating("C_CreateObject", session, null_mut(), slice(template, count), None)?;
        real!(C_CreateObject(session, call.template(), call.count(), new))
    }
    C_GenerateKey(session: u64, m: *mut CK_MECHANISM, template: *mut CK_ATTRIBUTE, count: u64, new: *mut u64) {
        let class = Some((CKA_CLASS, CKO_SECRET_KEY));
        let call = Call::creating("C_GenerateKey", session, m, slice(template, count), class)?;
        real!(C_GenerateKey(session, call.mechanism(), call.template(), call.count(), new))
    }
    C_GenerateKeyPair(
        session: u64, m: *mut CK_MECHANISM, public: *mut CK_ATTRIBUTE, public_count: u64,
        private: *mut CK_ATTRIBUTE, private_count: u64, new_public: *mut u64, new_private: *mut u64
    ) {
        let half = |template, class| Call::creating("C_GenerateKeyPair", session, m, template, Some((CKA_CLASS, class)));
        let public = half(slice(public, public_count), CKO_PUBLIC_KEY)?;
        let private = half(slice(private, private_count), CKO_PRIVATE_KEY)?;
        real!(C_GenerateKeyPair(
            session, public.mechanism(), public.template(), public.count(), private.template(), private.count(),
            new_public, new_private
        ))
    }
    C_UnwrapKey(
        session: u64, m: *mut CK_MECHANISM, key: u64, blob: *mut u8, length: u64, template: *mut CK_ATTRIBUTE,
        count: u64, new: *mut u64
    ) {
        let blob_length = Some((profile::BLOB_LENGTH, length));
        let call = Call::creating("C_UnwrapKey", session, m, slice(template, count), blob_length)?;
        real!(C_UnwrapKey(session, call.mechanism(), key, blob, length, call.template(), call.count(), new))
    }
    C_DeriveKey(session: u64, m: *mut CK_MECHANISM, key: u64, template: *mut CK_ATTRIBUTE, count: u64, new: *mut u64) {
        let call = Call::creating("C_DeriveKey", session, m, slice(template, count), None)?;
        real!(C_DeriveKey(session, call.mechanism(), key, call.template(), call.count(), new))
    }
    C_WrapKey(session: u64, m: *mut CK_MECHANISM, wrapping: u64, key: u64, out: *mut u8, length: *mut u64) {
        let call = Call::using("C_WrapKey", session, m, key)?;
        real!(C_WrapKey(session, call.mechanism(), wrapping, key, out, length))
    }
    C_DigestInit(session: u64, m: *mut CK_MECHANISM) {
        let call = Call::using("C_DigestInit", session, m, CK_INVALID_HANDLE)?;
        real!(C_DigestInit(session, call.mechanism()))
    }
    C_SignInit(session: u64, m: *mut CK_MECHANISM, key: u64) {
        let call = Call::using("C_SignInit", session, m, key)?;
        real!(C_SignInit(session, call.mechanism(), key))
    }
    C_VerifyInit(session: u64, m: *mut CK_MECHANISM, key: u64) {
        let call = Call::using("C_VerifyInit", session, m, key)?;
        real!(C_VerifyInit(session, call.mechanism(), key))
    }
    C_DecryptInit(session: u64, m: *mut CK_MECHANISM, key: u64) {
        let call = Call::using("C_DecryptInit", session, m, key)?;
        real!(C_DecryptInit(session, call.mechanism(), key))
    }
    C_EncryptInit(session: u64, m: *mut CK_MECHANISM, key: u64) {
        let call = Call::using("C_EncryptInit", session, m, key)?;
        if let (true, Some(mechanism)) = (call.decision.generates_iv, call.mechanism) {
            start_with_generated_iv(session, mechanism, key)?;
        } else {
            check(real!(C_EncryptInit(session, call.mechanism(), key)))?;
            PENDING_IVS.lock().remove(&session);
        }
        CKR_OK
    }
    C_Encrypt(session: u64, data: *mut u8, data_length: u64, out: *mut u8, length: *mut u64) {
        check(real!(C_Encrypt(session, data, data_length, out, length)))?;
        write_iv(session, out);
        CKR_OK
    }
    C_EncryptFinal(session: u64, out: *mut u8, length: *mut u64) {
        check(real!(C_EncryptFinal(session, out, length)))?;
        write_iv(session, out);
        CKR_OK
    }
}

/// A call that the device accepts, with the arguments for SoftHSM, which only reads them.
struct Call {
    mechanism: Option<CK_MECHANISM>,
    /// Points into the decision's template.
    attributes: Vec<CK_ATTRIBUTE>,
    decision: Decision<'static>,
}

impl Call {
    /// A call whose conditions test an existing object.
    unsafe fn using(
        function: &str,
        session: u64,
        mechanism: *mut CK_MECHANISM,
        object: u64,
    ) -> Result<Self, CK_RV> {
        // SAFETY: the caller's mechanism.
        unsafe {
            Self::translate(function, mechanism, Vec::new(), |kind| read_attribute(session, object, kind))
        }
    }

    /// A call whose conditions test its template, and a property that the function implies.
    unsafe fn creating(
        function: &str,
        session: u64,
        mechanism: *mut CK_MECHANISM,
        attributes: &[CK_ATTRIBUTE],
        implied: Option<(u64, u64)>,
    ) -> Result<Self, CK_RV> {
        // SAFETY: each value has the stated length.
        let copy =
            |a: &CK_ATTRIBUTE| (a.type_, unsafe { slice(a.pValue.cast::<u8>(), a.ulValueLen) }.to_vec());
        let template: Template = attributes.iter().map(copy).collect();
        let implied: Template = implied.iter().map(|(kind, value)| (*kind, ulong(*value))).collect();
        let lookup = |kind| match kind {
            profile::DUPLICATE_ID => {
                let class = find(&template, CKA_CLASS).or_else(|| find(&implied, CKA_CLASS))?;
                is_id_taken(session, find(&template, CKA_ID)?, class).then(Vec::new)
            }
            _ => find(&implied, kind),
        };
        // SAFETY: the caller's mechanism.
        unsafe { Self::translate(function, mechanism, template.clone(), lookup) }
    }

    unsafe fn translate(
        function: &str,
        mechanism: *mut CK_MECHANISM,
        template: Template,
        lookup: impl Fn(u64) -> Option<Vec<u8>>,
    ) -> Result<Self, CK_RV> {
        // SAFETY: the pointer is null or points to a mechanism.
        let mut mechanism = unsafe { mechanism.as_ref() }.copied();
        // SAFETY: the caller's mechanism.
        let properties = mechanism.map(|mechanism| unsafe { describe(&mechanism) }).unwrap_or_default();
        let lookup = |kind| find(&properties, kind).or_else(|| lookup(kind));
        let mut decision = decide(&own_profile().argument_rules, function, template, lookup);
        let allowed = decision.template.iter_mut().filter(|(kind, _)| *kind == CKA_ALLOWED_MECHANISMS);
        for number in allowed.flat_map(|(_, list)| list.as_chunks_mut().0) {
            *number =
                own_profile().real_mechanism(u64::from_ne_bytes(*number)).map_or(*number, u64::to_ne_bytes);
        }
        if let Some(mechanism) = &mut mechanism {
            mechanism.mechanism =
                own_profile().real_mechanism(mechanism.mechanism).ok_or(CKR_MECHANISM_INVALID)?;
            if decision.dropped.contains(&profile::PARAMETER) {
                (mechanism.pParameter, mechanism.ulParameterLen) = (null_mut(), 0);
            }
        }
        enforce(function, &decision)?;
        Ok(Self { mechanism, attributes: to_attributes(&decision.template), decision })
    }

    fn mechanism(&self) -> *mut CK_MECHANISM {
        self.mechanism.as_ref().map_or(null_mut(), |mechanism| std::ptr::from_ref(mechanism).cast_mut())
    }

    fn template(&self) -> *mut CK_ATTRIBUTE {
        self.attributes.as_ptr().cast_mut()
    }

    fn count(&self) -> u64 {
        self.attributes.len() as u64
    }
}

/// The properties of a call that follow from its mechanism.
unsafe fn describe(mechanism: &CK_MECHANISM) -> Template {
    let mut properties = vec![(profile::MECHANISM, ulong(mechanism.mechanism))];
    // SAFETY: the parameter has the stated length.
    let bytes = unsafe { slice(mechanism.pParameter.cast::<u8>(), mechanism.ulParameterLen) };
    if !bytes.is_empty() {
        properties.push((profile::PARAMETER, bytes.to_vec()));
    }
    let key_type = |key_type| Some((CKA_KEY_TYPE, ulong(key_type)));
    properties.extend(match mechanism.mechanism {
        CKM_AES_KEY_GEN => key_type(CKK_AES),
        CKM_GENERIC_SECRET_KEY_GEN => key_type(CKK_GENERIC_SECRET),
        CKM_RSA_PKCS_KEY_PAIR_GEN => key_type(CKK_RSA),
        CKM_EC_KEY_PAIR_GEN => key_type(CKK_EC),
        CKM_EC_EDWARDS_KEY_PAIR_GEN => key_type(CKK_EC_EDWARDS),
        CKM_ECDH1_DERIVE => {
            // SAFETY: this is the mechanism's parameter.
            let ecdh = unsafe { parameter::<CK_ECDH1_DERIVE_PARAMS>(mechanism) };
            // Both forms start with 4, so only the length tells them apart: for 256, 384 and 521 bits.
            let is_der = ecdh.is_some_and(|ecdh| [67, 99, 136].contains(&ecdh.ulPublicDataLen));
            is_der.then(|| (profile::DER_POINT, Vec::new()))
        }
        _ => None,
    });
    properties
}

/// Sets the sizes, and removes the functions in which the rules refuse the mechanism.
fn adapt_mechanism_info(number: u64, info: &mut CK_MECHANISM_INFO) {
    if let Some(sizes) = own_profile().sizes.get(&number) {
        (info.ulMinKeySize, info.ulMaxKeySize) = *sizes;
    }
    for (flag, function) in [(CKF_WRAP, "C_WrapKey"), (CKF_UNWRAP, "C_UnwrapKey")] {
        let call = vec![(profile::MECHANISM, ulong(number))];
        let decision = decide(&own_profile().argument_rules, function, call, |_| None);
        if matches!(decision.refusal, Some((CKR_MECHANISM_INVALID, _))) {
            info.flags &= !flag;
        }
    }
}

unsafe fn start_with_generated_iv(session: u64, mut mechanism: CK_MECHANISM, key: u64) -> Result<(), CK_RV> {
    let mut iv = [0; IV_BYTES];
    // SAFETY: the caller's parameter points to an IV of the stated length. SoftHSM copies the local one.
    unsafe {
        let gcm = parameter::<CK_GCM_PARAMS>(&mechanism).filter(|gcm| slice(gcm.pIv, gcm.ulIvLen) == iv);
        let gcm = gcm.ok_or(CKR_MECHANISM_PARAM_INVALID)?;
        check(real!(C_GenerateRandom(session, iv.as_mut_ptr(), IV_BYTES as u64)))?;
        let mut own = CK_GCM_PARAMS { pIv: iv.as_mut_ptr(), ..gcm };
        mechanism.pParameter = (&raw mut own).cast();
        check(real!(C_EncryptInit(session, &raw mut mechanism, key)))?;
        PENDING_IVS.lock().insert(session, (gcm.pIv as usize, iv));
    }
    Ok(())
}

/// Gives the caller the generated IV, unless it has only asked for the length of the ciphertext.
unsafe fn write_iv(session: u64, ciphertext: *mut u8) {
    if ciphertext.is_null() {
        return;
    }
    if let Some((address, iv)) = PENDING_IVS.lock().remove(&session) {
        // SAFETY: the emulated device requires the buffer to live until the encryption ends.
        unsafe { (address as *mut [u8; IV_BYTES]).write(iv) };
    }
}

/// True if an object has this CKA_ID, other than the second half of a key pair.
fn is_id_taken(session: u64, id: Vec<u8>, class: Vec<u8>) -> bool {
    if id.is_empty() {
        return false;
    }
    let (template, mut found, mut count) = (vec![(CKA_ID, id)], [0; 2], 0);
    let mut attributes = to_attributes(&template);
    // SAFETY: the pointers are those of local variables of the stated length.
    unsafe {
        if real!(C_FindObjectsInit(session, attributes.as_mut_ptr(), 1)) == CKR_OK {
            real!(C_FindObjects(session, found.as_mut_ptr(), 2, &raw mut count));
            real!(C_FindObjectsFinal(session));
        }
    }
    let mut classes =
        found[..count as usize].iter().filter_map(|key| read_attribute(session, *key, CKA_CLASS));
    classes.any(|other| other == class || [&other, &class].contains(&&ulong(CKO_SECRET_KEY)))
}

fn read_attribute(session: u64, object: u64, kind: u64) -> Option<Vec<u8>> {
    let mut value = [0u8; ATTRIBUTE_BYTES_MAX];
    let mut attribute = CK_ATTRIBUTE {
        type_: kind,
        pValue: value.as_mut_ptr().cast(),
        ulValueLen: ATTRIBUTE_BYTES_MAX as u64,
    };
    // SAFETY: the pointers are those of local variables of the stated length.
    let code = unsafe { real!(C_GetAttributeValue(session, object, &raw mut attribute, 1)) };
    (code == CKR_OK).then(|| value[..attribute.ulValueLen as usize].to_vec())
}

/// The C form of a template, which points into it.
pub(crate) fn to_attributes(template: &Template) -> Vec<CK_ATTRIBUTE> {
    let attribute = |(kind, value): &(u64, Vec<u8>)| CK_ATTRIBUTE {
        type_: *kind,
        pValue: value.as_ptr().cast_mut().cast(),
        ulValueLen: value.len() as u64,
    };
    template.iter().map(attribute).collect()
}

fn write_text(field: &mut [u8], text: &Option<String>) {
    if let Some(text) = text {
        let mut bytes = text.bytes();
        field.fill_with(|| bytes.next().unwrap_or(b' '));
    }
}

unsafe fn parameter<T>(mechanism: &CK_MECHANISM) -> Option<T> {
    let fits = !mechanism.pParameter.is_null() && mechanism.ulParameterLen == size_of::<T>() as u64;
    // SAFETY: the parameter has the length of a `T`, which consists of numbers and pointers.
    fits.then(|| unsafe { mechanism.pParameter.cast::<T>().read_unaligned() })
}

unsafe fn slice<'a, T>(start: *const T, count: u64) -> &'a [T] {
    if start.is_null() || count == 0 {
        return &[];
    }
    // SAFETY: the caller's array has `count` elements.
    unsafe { std::slice::from_raw_parts(start, count as usize) }
}
