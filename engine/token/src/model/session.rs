//! The PKCS#11 functions of a simulated token.

use super::super::backend::{CallResult, Fault, Handle, Operation, TokenInfo, User};
use super::objects::{Objects, random};
use super::{ModelToken, State, TokenFault};
use crate::device::template::Template;
use cryptoki_sys::{
    CK_RV, CKF_DECRYPT, CKF_ENCRYPT, CKF_GENERATE, CKF_GENERATE_KEY_PAIR, CKF_LOGIN_REQUIRED, CKF_SIGN,
    CKF_TOKEN_INITIALIZED, CKF_UNWRAP, CKF_USER_PIN_INITIALIZED, CKF_VERIFY, CKF_WRAP, CKM_AES_CBC,
    CKM_AES_CBC_PAD, CKM_AES_ECB, CKM_AES_GCM, CKM_AES_KEY_GEN, CKM_AES_KEY_WRAP_KWP,
    CKM_EC_EDWARDS_KEY_PAIR_GEN, CKM_EDDSA, CKM_GENERIC_SECRET_KEY_GEN, CKM_RSA_PKCS_KEY_PAIR_GEN,
    CKM_RSA_PKCS_OAEP, CKM_SHA_1_HMAC, CKM_SHA256_HMAC, CKM_SHA384_HMAC, CKM_SHA512_HMAC,
    CKR_CRYPTOKI_NOT_INITIALIZED, CKR_DEVICE_ERROR, CKR_DEVICE_REMOVED, CKR_FUNCTION_NOT_SUPPORTED,
    CKR_MECHANISM_INVALID, CKR_PIN_INCORRECT, CKR_USER_ALREADY_LOGGED_IN, CKR_USER_NOT_LOGGED_IN,
};
use keyraft_core::domain::{AttributeType, Mechanism, MechanismInfo};
use keyraft_core::limits::SECRET_MAX_BYTES;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The supported mechanisms: CKM_, minimum and maximum key size, CKF_.
fn supported_mechanisms() -> Vec<MechanismInfo> {
    let both = CKF_ENCRYPT | CKF_DECRYPT;
    let mac = CKF_SIGN | CKF_VERIFY;
    let secret = SECRET_MAX_BYTES as u64;
    let mut all: Vec<MechanismInfo> = [
        (CKM_RSA_PKCS_KEY_PAIR_GEN, 3072, 3072, CKF_GENERATE_KEY_PAIR),
        (CKM_RSA_PKCS_OAEP, 2048, 4096, both | CKF_WRAP | CKF_UNWRAP),
        (CKM_EC_EDWARDS_KEY_PAIR_GEN, 255, 255, CKF_GENERATE_KEY_PAIR),
        (CKM_EDDSA, 255, 255, mac),
        (CKM_SHA_1_HMAC, 1, secret, mac),
        (CKM_SHA256_HMAC, 1, secret, mac),
        (CKM_SHA384_HMAC, 1, secret, mac),
        (CKM_SHA512_HMAC, 1, secret, mac),
        (CKM_GENERIC_SECRET_KEY_GEN, 1, secret, CKF_GENERATE),
        (CKM_AES_KEY_GEN, 16, 32, CKF_GENERATE),
        (CKM_AES_ECB, 16, 32, both),
        (CKM_AES_CBC, 16, 32, both),
        (CKM_AES_CBC_PAD, 16, 32, both),
        (CKM_AES_GCM, 16, 32, both),
        (CKM_AES_KEY_WRAP_KWP, 16, 32, CKF_WRAP | CKF_UNWRAP),
    ]
    .map(|(number, min_key, max_key, flags)| MechanismInfo { number, min_key, max_key, flags })
    .into();
    all.sort_unstable();
    all
}

/// The access of a process to the token, for the lifetime of the process.
#[derive(derive_new::new)]
pub(in super::super) struct ModelModule {
    token: Arc<ModelToken>,
    process: u64,
}

/// A session. It is closed when dropped, which removes its session objects.
pub(in super::super) struct ModelSession {
    token: Arc<ModelToken>,
    process: u64,
    handle: u64,
}

impl State {
    /// Returns the error of a broken token.
    fn check(&self, token: &ModelToken, process: u64) -> Result<(), CK_RV> {
        match self.fault {
            _ if self.process != process => Err(CKR_CRYPTOKI_NOT_INITIALIZED),
            Some(TokenFault::Lost) => Err(CKR_DEVICE_REMOVED),
            Some(TokenFault::Fails) => Err(CKR_DEVICE_ERROR),
            _ if token.pace.is_hung() => Err(CKR_DEVICE_ERROR),
            Some(TokenFault::Lies) | None => Ok(()),
        }
    }
}

impl ModelModule {
    fn act<T>(&self, call: &'static str, work: impl FnOnce(&mut State) -> Result<T, CK_RV>) -> CallResult<T> {
        let mut state = self.token.state.lock();
        let result = state.check(&self.token, self.process).and_then(|()| work(&mut state));
        result.map_err(|code| Fault { call, code })
    }

    pub fn slots(&self) -> CallResult<Vec<u64>> {
        self.act("C_GetSlotList", |_| Ok(vec![0]))
    }

    pub fn token_info(&self, _slot: u64) -> CallResult<TokenInfo> {
        self.act("C_GetTokenInfo", |state| {
            let initialized = CKF_TOKEN_INITIALIZED | CKF_USER_PIN_INITIALIZED;
            let flags = CKF_LOGIN_REQUIRED | if state.pin.is_some() { initialized } else { 0 };
            Ok(TokenInfo {
                label: state.label.clone().unwrap_or_default(),
                manufacturer: "keyraft".to_string(),
                model: "model".to_string(),
                serial: self.token.number.to_string(),
                flags,
                ..TokenInfo::default()
            })
        })
    }

    pub fn mechanisms(&self, _slot: u64) -> CallResult<Vec<MechanismInfo>> {
        self.act("C_GetMechanismList", |_| Ok(supported_mechanisms()))
    }

    pub fn init_token(&self, _slot: u64, so_pin: &str, label: &str) -> CallResult<()> {
        self.act("C_InitToken", |state| {
            state.objects = Objects::default();
            state.label = Some(label.to_string());
            state.so_pin = Zeroizing::new(so_pin.to_string());
            state.pin = None;
            Ok(())
        })
    }

    pub fn open(&self) -> CallResult<ModelSession> {
        let handle = self.act("C_OpenSession", |state| Ok(state.objects.open()))?;
        Ok(ModelSession { token: self.token.clone(), process: self.process, handle })
    }
}

impl Drop for ModelSession {
    fn drop(&mut self) {
        let mut state = self.token.state.lock();
        if state.process == self.process {
            state.objects.close(self.handle);
        }
    }
}

/// Whether a call creates, changes or deletes objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    None,
    Write,
}

impl ModelSession {
    fn call<T>(
        &self,
        call: &'static str,
        work: impl FnOnce(&mut State) -> Result<T, CK_RV>,
    ) -> CallResult<T> {
        let mut state = self.token.state.lock();
        if state.failing_calls.pop_front() == Some(true) {
            return Err(Fault { call, code: CKR_DEVICE_ERROR });
        }
        let open = state.check(&self.token, self.process).and_then(|()| state.objects.check(self.handle));
        open.and_then(|()| work(&mut state)).map_err(|code| Fault { call, code })
    }

    /// A call by a logged-in user.
    fn act<T>(
        &self,
        call: &'static str,
        effect: Effect,
        work: impl FnOnce(&mut Objects) -> Result<T, CK_RV>,
    ) -> CallResult<T> {
        self.call(call, |state| {
            if state.objects.login != Some(true) {
                return Err(CKR_USER_NOT_LOGGED_IN);
            }
            if effect == Effect::Write && state.fault == Some(TokenFault::Lies) {
                return state.objects.lie(work);
            }
            work(&mut state.objects)
        })
    }

    pub fn login(&self, user: User, pin: Option<&str>) -> CallResult<()> {
        self.call("C_Login", |state| {
            if state.objects.login.is_some() {
                return Err(CKR_USER_ALREADY_LOGGED_IN);
            }
            let (is_user, expected) = match user {
                User::Normal => (true, state.pin.as_ref()),
                User::SecurityOfficer => (false, Some(&state.so_pin)),
            };
            if expected.map(|expected| expected.as_str()) != pin {
                return Err(CKR_PIN_INCORRECT);
            }
            state.objects.login = Some(is_user);
            Ok(())
        })
    }

    pub fn logout(&self) -> CallResult<()> {
        self.call("C_Logout", |state| state.objects.login.take().map(|_| ()).ok_or(CKR_USER_NOT_LOGGED_IN))
    }

    pub fn init_pin(&self, pin: &str) -> CallResult<()> {
        self.call("C_InitPIN", |state| {
            if state.objects.login != Some(false) {
                return Err(CKR_USER_NOT_LOGGED_IN);
            }
            state.pin = Some(Zeroizing::new(pin.to_string()));
            Ok(())
        })
    }

    pub fn generate(&self, mechanism: &Mechanism, template: &Template) -> CallResult<Handle> {
        self.act("C_GenerateKey", Effect::Write, |objects| objects.generate(self.handle, mechanism, template))
    }

    pub fn generate_pair(
        &self,
        mechanism: &Mechanism,
        public: &Template,
        private: &Template,
    ) -> CallResult<(Handle, Handle)> {
        let pairs = self.token.pairs();
        self.act("C_GenerateKeyPair", Effect::Write, |objects| match mechanism.number {
            CKM_EC_EDWARDS_KEY_PAIR_GEN => objects.generate_edwards_pair(self.handle, public, private),
            _ => objects.generate_member_pair(self.handle, pairs, mechanism, (public, private)),
        })
    }

    pub fn create(&self, template: &Template) -> CallResult<Handle> {
        self.act("C_CreateObject", Effect::Write, |objects| objects.create(self.handle, template))
    }

    pub fn copy(&self, _: Handle, _: &Template) -> CallResult<Handle> {
        self.act("C_CopyObject", Effect::None, |_| Err(CKR_FUNCTION_NOT_SUPPORTED))
    }

    pub fn wrap(&self, mechanism: &Mechanism, wrapping: Handle, key: Handle) -> CallResult<Vec<u8>> {
        self.act("C_WrapKey", Effect::None, |objects| objects.wrap(mechanism, wrapping, key))
    }

    pub fn unwrap(
        &self,
        mechanism: &Mechanism,
        unwrapping: Handle,
        wrapped: &[u8],
        template: &Template,
    ) -> CallResult<Handle> {
        self.act("C_UnwrapKey", Effect::Write, |objects| {
            objects.unwrap(self.handle, (mechanism, unwrapping), wrapped, template)
        })
    }

    pub fn derive(&self, _: &Mechanism, _: Handle, _: &Template) -> CallResult<Handle> {
        self.act("C_DeriveKey", Effect::None, |_| Err(CKR_MECHANISM_INVALID))
    }

    pub fn encapsulate(&self, _: &Mechanism, _: Handle, _: &Template) -> CallResult<(Handle, Vec<u8>)> {
        self.act("C_EncapsulateKey", Effect::None, |_| Err(CKR_FUNCTION_NOT_SUPPORTED))
    }

    pub fn decapsulate(&self, _: &Mechanism, _: Handle, _: &[u8], _: &Template) -> CallResult<Handle> {
        self.act("C_DecapsulateKey", Effect::None, |_| Err(CKR_FUNCTION_NOT_SUPPORTED))
    }

    pub fn random(&self, bytes: usize) -> CallResult<Zeroizing<Vec<u8>>> {
        self.act("C_GenerateRandom", Effect::None, |_| random(bytes))
    }

    pub fn digest_key(&self, _: &Mechanism, _: Handle) -> CallResult<Vec<u8>> {
        self.act("C_DigestKey", Effect::None, |_| Err(CKR_FUNCTION_NOT_SUPPORTED))
    }

    pub fn destroy(&self, object: Handle) -> CallResult<()> {
        self.act("C_DestroyObject", Effect::Write, |objects| objects.destroy(object))
    }

    pub fn read(&self, object: Handle, attribute: AttributeType) -> CallResult<Zeroizing<Vec<u8>>> {
        self.call("C_GetAttributeValue", |state| state.objects.read(object, attribute))
    }

    pub fn has_flags(&self, object: Handle, flags: [(AttributeType, bool); 2]) -> bool {
        flags
            .into_iter()
            .all(|(flag, value)| self.read(object, flag).is_ok_and(|read| *read == [u8::from(value)]))
    }

    pub fn set_flag(&self, object: Handle, attribute: AttributeType, value: bool) -> CallResult<()> {
        self.act("C_SetAttributeValue", Effect::Write, |objects| objects.set_flag(object, attribute, value))
    }

    pub fn find(&self, template: &Template) -> CallResult<Vec<Handle>> {
        self.act("C_FindObjects", Effect::None, |objects| Ok(objects.find(template)))
    }

    pub fn run(
        &self,
        operation: Operation,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        let call = match operation {
            Operation::Sign => "C_Sign",
            Operation::SignRecover => "C_SignRecover",
            Operation::VerifyRecover => "C_VerifyRecover",
            Operation::Encrypt => "C_Encrypt",
            Operation::Decrypt => "C_Decrypt",
        };
        // Without a login, there is no valid handle of a private object.
        self.call(call, |state| state.objects.run(operation, mechanism, key, data))
    }

    pub fn verify(
        &self,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
        signature: &[u8],
    ) -> CallResult<()> {
        self.act("C_Verify", Effect::None, |objects| objects.verify(mechanism, key, data, signature))
    }
}
