//! A session that speaks the token's dialect. Every key is created here, so that none escapes the check of its
//! protection.
//!
//! Some tokens accept CKA_SENSITIVE or CKA_EXTRACTABLE and ignore it. So both are read back, set if that is possible,
//! and otherwise the key is destroyed and the call fails. The dialect is learned with test keys while the token is
//! opened, so a later error cannot weaken the template of a real key.

use std::cell::RefCell;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use cryptoki_sys::{
    CKM_RSA_PKCS_OAEP, CKR_FUNCTION_NOT_SUPPORTED, CKR_MECHANISM_INVALID, CKR_OBJECT_HANDLE_INVALID,
};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Mechanism};
use parking_lot::{Mutex, RwLock};
use zeroize::Zeroizing;

use super::dialect::{Adaptation, Creation, Dialect, Form, OaepHash, Scope, adapt_mechanism, adapt_template};
use super::temp_objects::Throwaway;
use super::template::Template;
use crate::backend::{self, Handle, Module, Operation};
use crate::checks::finding::{Finding, RefusedCall, Verdict};
use crate::device::dialect::search;
use crate::embedded::spare_sessions::SpareSessions;
use crate::error::{CallResult, Fault, retry};
use crate::{Result, TokenError, TokenErrorCause};

/// What the sessions of a token share.
#[derive(derive_new::new)]
pub(crate) struct Device {
    pub module: &'static Module,
    pub slot: u64,
    /// Written only while the token is opened.
    pub dialect: RwLock<Dialect>,
    pub throwaway: Option<Throwaway>,
    #[new(default)]
    last_refusal: Mutex<Option<RefusedCall>>,
    /// Only for the embedded token, once it is open.
    #[new(default)]
    pub spare_sessions: OnceLock<SpareSessions>,
}

impl Device {
    pub fn open(self: &Arc<Self>, role: Role) -> CallResult<Session> {
        let raw = match self.spare_sessions.get() {
            Some(spare) => spare.open(self.module, self.slot)?,
            None => self.module.open(self.slot)?,
        };
        Ok(Session::new(raw, self.clone(), role))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It lasts as long as the token is open.
    Owner,
    Worker,
    /// It handles only test keys, so it may repeat a refused call to find the attribute that is the cause.
    Proof,
    /// It creates only session objects. If the token refuses one, it looks for a form that is accepted, and adds
    /// that to the dialect.
    Probe,
}

/// An open session. Functions that create no object are those of the library.
pub(crate) struct Session {
    /// None only while it is dropped.
    raw: Option<backend::Session>,
    pub device: Arc<Device>,
    pub role: Role,
}

impl Session {
    pub fn new(raw: backend::Session, device: Arc<Device>, role: Role) -> Self {
        Self { raw: Some(raw), device, role }
    }

    fn raw(&self) -> &backend::Session {
        self
    }
}

impl Deref for Session {
    type Target = backend::Session;

    fn deref(&self) -> &Self::Target {
        self.raw.as_ref().expect("is not dropped")
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let (Role::Owner, Some(throwaway)) = (self.role, &self.device.throwaway) {
            throwaway.destroy_stored(self);
        }
        if let (Some(spare), Some(raw)) = (self.device.spare_sessions.get(), self.raw.take()) {
            spare.close(raw);
        }
    }
}

/// A function that creates an object for each template. The last one is the secret or private key.
type Function<'a, const N: usize> = &'a dyn Fn(&Form, &[Template; N]) -> CallResult<[Handle; N]>;

impl Session {
    pub fn rfc5649(&self) -> Mechanism {
        Mechanism::plain(self.device.dialect.read().wrap_mechanism)
    }

    pub fn oaep_hash(&self) -> OaepHash {
        self.device.dialect.read().oaep_hash
    }

    pub fn generate(&self, mechanism: &Mechanism, template: &Template) -> Result<Handle> {
        self.make_one(Creation::Generate, Some(mechanism), template, |_, t| self.raw().generate(mechanism, t))
    }

    /// C_GenerateKeyPair. Returns the public and the private handle.
    pub fn generate_pair(
        &self,
        mechanism: &Mechanism,
        public: &Template,
        private: &Template,
    ) -> Result<(Handle, Handle)> {
        let function: Function<'_, 2> = &|form, [public, private]| {
            self.raw().generate_pair(&adapt_mechanism(form, mechanism), public, private).map(Into::into)
        };
        self.make(Creation::Generate, Some(mechanism), [public, private], function).map(Into::into)
    }

    pub fn create(&self, template: &Template) -> Result<Handle> {
        self.make_one(Creation::Create, None, template, |_, template| self.raw().create(template))
    }

    pub fn unwrap(
        &self,
        mechanism: &Mechanism,
        key: Handle,
        wrapped: &[u8],
        template: &Template,
    ) -> Result<Handle> {
        let creation =
            if mechanism.number == CKM_RSA_PKCS_OAEP { Creation::UnwrapByOaep } else { Creation::Unwrap };
        self.make_one(creation, Some(mechanism), template, |_, t| {
            self.raw().unwrap(mechanism, key, wrapped, t)
        })
    }

    /// Unwraps what any member has wrapped for an RSA key.
    pub fn unwrap_by_oaep(&self, key: Handle, wrapped: &[u8], template: &Template) -> Result<Handle> {
        self.oaep_hash().or_other(|hash| self.unwrap(&hash.mechanism(), key, wrapped, template))
    }

    pub fn derive(&self, mechanism: &Mechanism, base: Handle, template: &Template) -> Result<Handle> {
        self.make_one(Creation::Derive, Some(mechanism), template, |form, template| {
            self.raw().derive(&adapt_mechanism(form, mechanism), base, template)
        })
    }

    /// C_EncapsulateKey. Returns the secret key and the ciphertext.
    pub fn encapsulate(
        &self,
        mechanism: &Mechanism,
        key: Handle,
        template: &Template,
    ) -> Result<(Handle, Vec<u8>)> {
        let last = RefCell::default();
        let secret = self.make_one(Creation::Derive, Some(mechanism), template, |_, template| {
            let (secret, ciphertext) = self.raw().encapsulate(mechanism, key, template)?;
            last.replace(ciphertext);
            Ok(secret)
        })?;
        Ok((secret, last.into_inner()))
    }

    pub fn decapsulate(
        &self,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
        template: &Template,
    ) -> Result<Handle> {
        self.make_one(Creation::Derive, Some(mechanism), template, |_, t| {
            self.raw().decapsulate(mechanism, key, data, t)
        })
    }

    pub fn wrap(&self, mechanism: &Mechanism, wrapping: Handle, key: Handle) -> CallResult<Vec<u8>> {
        self.raw()
            .wrap(mechanism, wrapping, key)
            .inspect_err(|fault| self.note(*fault, Some(mechanism), None))
    }

    /// C_SignInit and C_Sign, or the equivalent functions. After an error the session must be closed.
    pub fn run(
        &self,
        operation: Operation,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        self.raw()
            .run(operation, mechanism, key, data)
            .inspect_err(|fault| self.note(*fault, Some(mechanism), None))
    }

    /// Destroys an object and checks that it is gone, because C_DestroyObject sometimes returns CKR_OK
    /// without effect if the disk has failed.
    pub fn destroy_and_check(&self, object: Handle) -> CallResult<bool> {
        match self.destroy(object) {
            Ok(()) | Err(Fault { code: CKR_OBJECT_HANDLE_INVALID, .. }) => Ok(!self.exists(object)?),
            Err(fault) => Err(fault),
        }
    }

    fn make_one(
        &self,
        creation: Creation,
        mechanism: Option<&Mechanism>,
        template: &Template,
        function: impl Fn(&Form, &Template) -> CallResult<Handle>,
    ) -> Result<Handle> {
        let [object] =
            self.make(creation, mechanism, [template], &|form, [t]| function(form, t).map(|o| [o]))?;
        Ok(object)
    }

    fn make<const N: usize>(
        &self,
        creation: Creation,
        mechanism: Option<&Mechanism>,
        templates: [&Template; N],
        function: Function<'_, N>,
    ) -> Result<[Handle; N]> {
        let renamed = self.device.throwaway.as_ref().map(|throwaway| templates.map(|t| throwaway.rename(t)));
        let templates = renamed.as_ref().map_or(templates, <[_; N]>::each_ref);
        let call = Call {
            session: self,
            scope: Scope::of(creation, templates[N - 1]),
            mechanism,
            templates,
            function,
        };
        let mut result = call.execute();
        if self.role == Role::Probe && result.as_ref().is_err_and(|error| call.learn(error)) {
            result = call.execute();
        }
        if let Err(error @ TokenError::Call { call: function, code, .. }) = &result {
            let may_try = matches!(self.role, Role::Probe | Role::Proof) || self.device.throwaway.is_some();
            let attribute = (may_try && error.is_about_template()).then(|| call.refused_attribute());
            self.note(Fault { call: function, code: *code }, mechanism, attribute.flatten());
        }
        result
    }

    /// Reads back the protection that a template asks for, because some tokens ignore it.
    fn check_protection(&self, key: Handle, wanted: &Template, may_set: bool) -> Result<()> {
        const FULL: [(A, bool); 2] = [(A::SENSITIVE, true), (A::EXTRACTABLE, false)];
        if FULL.iter().all(|(flag, value)| wanted.get_flag(*flag) == Some(*value))
            && self.has_flags(key, FULL)
        {
            return Ok(());
        }
        for (attribute, value) in FULL {
            let holds =
                || retry(|| self.read_flag_if_present(key, attribute)).map(|flag| flag == Some(value));
            if wanted.get_flag(attribute) == Some(value)
                && !(holds()? || may_set && self.set_flag(key, attribute, value).is_ok() && holds()?)
            {
                return Err(TokenError::ProtectionNotEnforced);
            }
        }
        Ok(())
    }

    /// It is tried repeatedly, because no list has these objects for a later attempt.
    fn discard(&self, objects: &[Handle]) -> CallResult<()> {
        objects.iter().rev().try_for_each(|object| retry(|| self.destroy(*object)))
    }
}

/// One call that creates objects, with its templates in the standard form.
struct Call<'a, const N: usize> {
    session: &'a Session,
    scope: Scope,
    mechanism: Option<&'a Mechanism>,
    templates: [&'a Template; N],
    function: Function<'a, N>,
}

impl<const N: usize> Call<'_, N> {
    fn form(&self) -> Form {
        self.session.device.dialect.read().form(self.scope)
    }

    fn adapted(&self, form: &Form) -> [Template; N] {
        self.templates.map(|template| adapt_template(form, self.scope, template))
    }

    fn execute(&self) -> Result<[Handle; N]> {
        let form = self.form();
        let hides =
            form.contains(&Adaptation::SensitiveOnly) || form.contains(&Adaptation::Omit(A::SENSITIVE));
        if hides && self.templates[N - 1].is_readable() {
            Err(TokenError::NotReadable)
        } else {
            self.attempt(&form)
        }
    }

    /// Creates the objects, and destroys them unless the key is protected.
    fn attempt(&self, form: &Form) -> Result<[Handle; N]> {
        let (session, wanted) = (self.session, self.templates[N - 1]);
        let objects = if self.scope.is_unwrap() && form.contains(&Adaptation::ProtectAndCopy) {
            self.protect_and_copy(form)?
        } else {
            (self.function)(form, &self.adapted(form))?
        };
        // The probe has to notice a token that would store an unwrapped key readable for a moment.
        let may_set = session.role != Role::Probe || !self.scope.is_unwrap();
        let checked = session.check_protection(objects[N - 1], wanted, may_set).and_then(|()| {
            // A key that decrypts by default would reveal what it should only unwrap.
            let reveals = form.contains(&Adaptation::Omit(A::DECRYPT))
                && (wanted.get_flag(A::UNWRAP), wanted.get_flag(A::DECRYPT)) == (Some(true), Some(false))
                && session.read_flag_if_present(objects[N - 1], A::DECRYPT)? == Some(true);
            if reveals { Err(TokenError::ProtectionNotEnforced) } else { Ok(objects) }
        });
        if checked.is_err() {
            session.discard(&objects)?;
        }
        checked
    }

    /// For tokens whose unwrapped keys are always readable. Only the protected key is stored or made read-only.
    fn protect_and_copy(&self, form: &Form) -> Result<[Handle; N]> {
        let (session, mut templates) = (self.session, self.adapted(form));
        let (mut first, mut later) = (Template::default(), Template::default());
        for (attribute, value) in templates[N - 1].attributes() {
            match (*attribute, value) {
                (A::SENSITIVE, V::Bool(false)) | (A::EXTRACTABLE, V::Bool(true)) => {}
                (A::TOKEN, V::Bool(true)) => {
                    (first, later) = (first.flag(A::TOKEN, false), later.flag(A::TOKEN, true))
                }
                (A::COPYABLE | A::MODIFIABLE, _) => later = later.set(*attribute, value.clone()),
                _ => first = first.set(*attribute, value.clone()),
            }
        }
        templates[N - 1] = first;
        let objects = (self.function)(form, &templates)?;
        let protected = session.check_protection(objects[N - 1], self.templates[N - 1], true);
        if protected.is_ok() && later.attributes().is_empty() {
            return Ok(objects);
        }
        let copy = protected.and_then(|()| Ok([session.copy(objects[N - 1], &later)?; N]));
        if let Err(fault) = session.discard(&objects) {
            session.discard(&copy?)?;
            return Err(fault.into());
        }
        copy
    }
}

// Finds out why a token has refused a call, and in which form it accepts it. Calls are repeated only with test keys.

impl Device {
    /// A failed step, with all that is known about the refused call.
    pub fn explain(&self, step: &str, error: &TokenError, remedy: &str) -> Finding {
        let call = match *error {
            TokenError::Unsuitable(ref finding) => return (**finding).clone(),
            TokenError::Call { call: function, code, .. } => {
                let last =
                    self.last_refusal.lock().filter(|last| (last.function, last.code) == (function, code));
                last.or(Some(RefusedCall { function, mechanism: None, attribute: None, code }))
            }
            _ => None,
        };
        let detail = match (call, error) {
            (Some(call), _) => call.to_string(),
            (None, TokenError::Differs(how)) => (*how).to_string(),
            (None, _) => error.to_string(),
        };
        Finding { step: step.into(), verdict: Verdict::Failed, detail, call, remedy: remedy.into() }
    }
}

impl Session {
    fn note(&self, Fault { call, code }: Fault, mechanism: Option<&Mechanism>, attribute: Option<A>) {
        let mechanism = mechanism.map(|mechanism| mechanism.number);
        *self.device.last_refusal.lock() = Some(RefusedCall { function: call, mechanism, attribute, code });
    }
}

impl<const N: usize> Call<'_, N> {
    /// Looks for a form in which the token accepts this call, and adds it to the dialect. False if there is none.
    fn learn(&self, error: &TokenError) -> bool {
        let is_unprotected = |error: &TokenError| matches!(error, TokenError::ProtectionNotEnforced);
        let may_depend_on_form = match error {
            TokenError::Call { code: CKR_MECHANISM_INVALID | CKR_FUNCTION_NOT_SUPPORTED, .. } => false,
            TokenError::Call { cause, .. } => *cause == TokenErrorCause::Refused,
            _ => is_unprotected(error),
        };
        let (known, dialect) = (self.form(), &self.session.device.dialect);
        let sent = |form: &Form| (self.adapted(form), self.mechanism.map(|m| adapt_mechanism(form, m)));
        let is_candidate = |adaptation: &Adaptation| match adaptation {
            _ if !may_depend_on_form || !dialect.read().allows(*adaptation) => false,
            Adaptation::ProtectAndCopy => self.scope.is_unwrap() && is_unprotected(error),
            // A key that lacks the usage that it is made for would be accepted, and useless.
            Adaptation::Omit(usage @ (A::WRAP | A::UNWRAP | A::DECRYPT | A::SIGN | A::DERIVE))
                if self.templates[N - 1].get_flag(*usage) == Some(true) =>
            {
                false
            }
            Adaptation::Omit(_) if !error.is_about_template() && !is_unprotected(error) => false,
            _ => sent(&(&known | &[*adaptation].into())) != sent(&known),
        };
        let candidates: Vec<_> = Adaptation::all().filter(is_candidate).collect();
        let found = search(&candidates, |added| match self.attempt(&(&known | added)) {
            Ok(objects) => self.session.discard(&objects).is_ok(),
            Err(_) => false,
        });
        found.iter().flatten().for_each(|adaptation| dialect.write().learn(Some(self.scope), *adaptation));
        found.is_some()
    }

    /// The attribute without which the token accepts the call. The label stays, so that a stored object is found.
    fn refused_attribute(&self) -> Option<A> {
        let mut attributes =
            self.templates.iter().flat_map(|t| t.attributes()).map(|(attribute, _)| *attribute);
        attributes.find(|attribute| {
            let form = &self.form() | &[Adaptation::Omit(*attribute)].into();
            ![A::CLASS, A::KEY_TYPE, A::LABEL].contains(attribute)
                && (self.function)(&form, &self.adapted(&form))
                    .is_ok_and(|objects| self.session.discard(&objects).is_ok())
        })
    }
}
