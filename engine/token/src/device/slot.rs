//! Opens a token: loads the library, finds the slot, logs in, removes partly created objects, and indexes the
//! others.
//!
//! Opening never destroys a complete object, even one that the token cannot read at the moment, because it may be the
//! last copy of a key. A login that the token has counted as wrong is reported as a wrong PIN, so that no retry locks
//! the token.

use super::dialect::{Adaptation, Dialect};
use super::fips;
use super::library::SlotLock;
use super::library::{self, load};
use super::session::{self, Device, Role};
use super::tag::Tag;
use super::temp_objects::Throwaway;
use super::template::{self, Template};
use crate::backend::{Handle, Module, Session, TokenInfo, User};
use crate::embedded::embedded_dir::remove_unfinished_tokens;
use crate::embedded::pin_stretching::Stretching;
use crate::embedded::shards::Shards;
use crate::error::{Fault, retry};
use crate::objects::{key_check, key_wrap};
use crate::token_state::{HealthCheckKey, Index, TokenInner, TokenState};
use crate::workers::watchdog::RunningCalls;
use crate::{ModuleSource, Pin, Result, SlotChoice, TokenConfig, TokenError, probe};
use cryptoki_sys::{
    CKF_LOGIN_REQUIRED, CKF_PROTECTED_AUTHENTICATION_PATH, CKF_TOKEN_INITIALIZED, CKF_USER_PIN_COUNT_LOW,
    CKF_USER_PIN_FINAL_TRY, CKF_USER_PIN_INITIALIZED, CKF_USER_PIN_LOCKED, CKR_BUFFER_TOO_SMALL,
    CKR_FUNCTION_FAILED, CKR_PIN_INCORRECT, CKR_PIN_INVALID, CKR_PIN_LEN_RANGE, CKR_PIN_LOCKED,
    CKR_USER_ALREADY_LOGGED_IN, CKR_USER_PIN_NOT_INITIALIZED, CKR_VENDOR_DEFINED,
};
use keyraft_core::domain::{
    AttributeType as A, Curve, KeyAlgorithm, Mechanism, ObjectClass, Residency, TokenCapabilities,
    TokenIdentity, WrapAlgorithm,
};
use keyraft_core::events::Event;
use keyraft_core::key_encoding::PublicKey;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Opens a token without starting its threads.
pub(crate) fn open(config: &TokenConfig, throwaway: Option<Throwaway>) -> Result<TokenInner> {
    let _library = library::hold();
    let (module, slot) = find(config)?;
    let slot_lock = SlotLock::take(module, slot)?;
    let info = module.token_info(slot)?;
    let is_rehearsal = throwaway.is_some();
    if is_rehearsal && info.flags & CKF_USER_PIN_FINAL_TRY != 0 {
        return Err(TokenError::LastPinTry);
    }
    // A member tries its PIN anyway, because some devices report these values wrongly.
    if let Some(why) =
        config.pin.as_ref().filter(|_| is_rehearsal).and_then(|pin| why_pin_cannot_fit(&info, pin))
    {
        return Err(TokenError::PinNotTried(why));
    }
    let overrides = &config.settings.dialect;
    let device = Arc::new(Device::new(module, slot, Dialect::new(overrides).into(), throwaway));
    let owner_session =
        session::Session::new(open_user_session(module, slot, &info, config)?, device.clone(), Role::Owner);
    // Partly created objects look like session objects, so this has to happen before the first session object
    // is created.
    let mut found = if is_rehearsal { BTreeMap::new() } else { remove_partial_objects(&owner_session)? };
    let default = match config.source {
        ModuleSource::Embedded { .. } => Residency::Session,
        ModuleSource::Library { .. } => Residency::Token,
        #[cfg(feature = "test-hooks")]
        ModuleSource::Model(_) => Residency::Token,
    };
    let residency = config.residency.unwrap_or(default);
    let identity = identity_of(info);
    let is_fips = config.fips.map_or_else(|| fips::has_fips_validation(&owner_session), Ok)?;
    let (mut profile, findings) = probe::probe(&device, overrides, identity, residency, is_fips)?;
    if matches!(config.source, ModuleSource::Embedded { .. }) {
        profile.wrap_formats.insert(WrapAlgorithm::InEnvelope);
    }
    if profile.is_softhsm() && !found.is_empty() {
        remove_empty_keys(&owner_session, &mut found)?;
    }
    let key = health_check_key(&owner_session, &found)?;
    let expected = key_check::encrypt_zeros(&owner_session, key)?;
    let signer = signer(&owner_session, &profile);
    let health_check = HealthCheckKey {
        key,
        expected,
        signer,
        file: database(&config.source),
        checked_change: Mutex::default(),
    };
    // SoftHSM accepts a login although it cannot write its files, and fails from then on.
    module.token_info(slot)?;
    let index = Mutex::new(Index { found, ..Index::default() });
    if profile.is_embedded() {
        device.spare_sessions.get_or_init(Default::default);
    }
    let has_shards = matches!(config.source, ModuleSource::Embedded { .. })
        && config.settings.session_copies
        && !is_rehearsal;
    let shards = if has_shards { Shards::open(&device)? } else { Shards::default() };
    let state = Arc::new(TokenState {
        device,
        findings,
        // SoftHSM would lose handles, and the embedded token has one lock of its own.
        concurrent_writes: config.settings.concurrent_writes
            && !profile.is_softhsm()
            && !profile.is_embedded(),
        profile,
        index,
        calls: Arc::new(RunningCalls::new(config.settings.timeouts)),
    });
    Ok(TokenInner {
        streams: Default::default(),
        shards,
        owner_session,
        object_lock: RwLock::new(()),
        uses: AtomicU64::new(0),
        session_copies: config.settings.session_copies,
        state,
        health_check,
        _slot_lock: slot_lock,
    })
}

const SET_USER_PIN: &str =
    "Its security officer has to set one, with the vendor's tool or with 'pkcs11-tool --init-pin'";

/// Why a PIN cannot be right, by what the token says about itself.
fn why_pin_cannot_fit(info: &TokenInfo, pin: &Pin) -> Option<String> {
    let ((min, max), length) = (info.pin_bytes, pin.expose().len() as u64);
    let lacks_pin = info.flags & (CKF_USER_PIN_INITIALIZED | CKF_LOGIN_REQUIRED) == CKF_LOGIN_REQUIRED;
    // Where it has the form user:password, the limits are those of the password.
    let is_misfit = min <= max && max > 0 && !(min..=max).contains(&length) && !pin.expose().contains(':');
    let reasons = [
        lacks_pin.then(|| format!("the token has no user PIN (CKF_USER_PIN_INITIALIZED). {SET_USER_PIN}")),
        is_misfit.then(|| {
            let which = if length < min { "shorter" } else { "longer" };
            format!("the token takes PINs of {min} to {max} bytes, and the configured one is {which}")
        }),
    ];
    Some(Vec::from_iter(reasons.into_iter().flatten()).join(". Also, ")).filter(|why| !why.is_empty())
}

pub(crate) fn open_user_session(
    module: &'static Module,
    slot: u64,
    info: &TokenInfo,
    config: &TokenConfig,
) -> Result<Session> {
    let session = module.open(slot)?;
    if config.pin.is_none() && info.flags & CKF_PROTECTED_AUTHENTICATION_PATH == 0 {
        return Err(TokenError::NeedsPin);
    }
    let stretching = Stretching::of(&config.source)?;
    let pin = config.pin.as_ref().map(|pin| stretching.apply(pin)).transpose()?;
    log_in(&session, User::Normal, pin.as_ref()).map_err(|error| {
        // Vendors use their own codes both for a wrong PIN and for a device that is not ready. The flags tell them
        // apart. They show only the first and the last wrong PIN, so after such a code, older flags count too.
        let is_unclear =
            matches!(error, TokenError::Call { code: CKR_FUNCTION_FAILED | CKR_VENDOR_DEFINED.., .. });
        let older = if is_unclear { 0 } else { info.flags };
        let counted = (CKF_USER_PIN_COUNT_LOW | CKF_USER_PIN_FINAL_TRY | CKF_USER_PIN_LOCKED) & !older;
        let was_counted = || module.token_info(slot).is_ok_and(|after| after.flags & counted != 0);
        if error.may_be_temporary() && was_counted() { TokenError::WrongPin } else { error }
    })?;
    Ok(session)
}

/// Logs in, encrypts and signs with temporary keys. Changes nothing, so the token may be open. Blocks.
///
/// # Errors
/// Opening the token would fail in the same way.
pub fn try_operations(config: &TokenConfig) -> Result<()> {
    let _library = library::hold();
    let (module, slot) = find(config)?;
    let session = open_user_session(module, slot, &module.token_info(slot)?, config)?;
    let device = Device::new(module, slot, Dialect::new(&config.settings.dialect).into(), None);
    let session = session::Session::new(session, device.into(), Role::Probe);
    key_check::encrypt_zeros(&session, generate_encryption_key(&session, |template| template)?)?;
    module.token_info(slot)?;
    probe::check_signing(&session)
}

pub(crate) fn identity_of(info: TokenInfo) -> TokenIdentity {
    let TokenInfo { manufacturer, model, serial, label, .. } = info;
    TokenIdentity { manufacturer, model, serial, label }
}

/// Finds the configured token, without a session or a login. Blocks.
///
/// # Errors
/// The library cannot be used, or the token does not answer.
pub fn identify(config: &TokenConfig) -> Result<TokenIdentity> {
    let _library = library::hold();
    let (module, slot) = find(config)?;
    Ok(identity_of(module.token_info(slot)?))
}

fn database(source: &ModuleSource) -> Option<(PathBuf, u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    let ModuleSource::Embedded { dir } = source else { return None };
    let path = std::fs::canonicalize(dir).ok()?.join("token.sql");
    let meta = std::fs::metadata(&path).ok()?;
    Some((path, meta.dev(), meta.ino()))
}

#[cfg(feature = "embedded")]
pub(crate) fn embedded(dir: &Path) -> Result<(&'static Module, u64)> {
    crate::embedded::slots::slot(dir)
}

#[cfg(not(feature = "embedded"))]
pub(crate) fn embedded(dir: &Path) -> Result<(&'static Module, u64)> {
    let reason = "this build has no embedded token: use a PKCS#11 library instead".to_string();
    Err(TokenError::Folder { dir: dir.to_path_buf(), reason })
}

#[cfg(feature = "embedded")]
pub(crate) use crate::embedded::slots::{create as create_embedded, shard_slots};

#[cfg(not(feature = "embedded"))]
pub(crate) fn shard_slots(_: usize) -> Result<Vec<u64>> {
    embedded(Path::new("")).map(|_| Vec::new())
}

#[cfg(not(feature = "embedded"))]
pub(crate) fn create_embedded(dir: &Path, _: impl FnOnce(&'static Module, u64) -> Result<()>) -> Result<()> {
    embedded(dir).map(drop)
}

/// The library and the slot of the configured token.
pub(crate) fn find(config: &TokenConfig) -> Result<(&'static Module, u64)> {
    let choice = &config.slot;
    let path = match &config.source {
        ModuleSource::Embedded { dir } => {
            if !dir.join("token.sql").is_file() {
                let reason = "it contains no token. If this member has lost its token, 'keyraft recover \
                              --create-token' creates a new one. For a new member, use 'keyraft init' or \
                              'keyraft join' with --create-token"
                    .to_string();
                return Err(TokenError::Folder { dir: dir.clone(), reason });
            }
            remove_unfinished_tokens(dir);
            let (module, slot) = embedded(dir)?;
            let info = module.token_info(slot)?;
            return if is_match(choice, slot, &info) {
                Ok((module, slot))
            } else {
                Err(no_slot(choice, &[(slot, info)]))
            };
        }
        ModuleSource::Library { path } => path,
        #[cfg(feature = "test-hooks")]
        ModuleSource::Model(token) => return model_slot(token.module(), choice),
    };
    let module = load(path, config.settings.initialize_args.as_deref())?;
    let (mut tokens, failures) = list_slots(module)?;
    let blank = Vec::from_iter(tokens.extract_if(.., |(_, info)| info.flags & CKF_TOKEN_INITIALIZED == 0));
    let matching: Vec<u64> =
        tokens.iter().filter(|(slot, info)| is_match(choice, *slot, info)).map(|(slot, _)| *slot).collect();
    let (choice, found) = describe(choice, &tokens);
    match matching[..] {
        [slot] => Ok((module, slot)),
        [] => {
            let only_blank = blank.first().filter(|_| tokens.is_empty());
            let found =
                only_blank.map_or(found, |(slot, _)| format!("the token in slot {slot} is not initialized"));
            let found = [vec![found], failures].concat().join("; ");
            Err(TokenError::NoSlot { choice, found, has_only_blank: only_blank.is_some() })
        }
        _ => Err(TokenError::SeveralSlots { choice, found }),
    }
}

/// The slots that answer, and the errors of the others.
type Slots = (Vec<(u64, TokenInfo)>, Vec<String>);

/// A slot that fails may belong to any other device, so it does not hide the others.
pub(crate) fn list_slots(module: &Module) -> Result<Slots> {
    let (mut tokens, mut failures) = (Vec::new(), Vec::new());
    for slot in module.slots()? {
        match module.token_info(slot) {
            Ok(info) => tokens.push((slot, info)),
            Err(fault) => failures.push(format!("in slot {slot}, {}", TokenError::from(fault))),
        }
    }
    Ok((tokens, failures))
}

/// The only slot, if its token is initialised and matches the configuration.
#[cfg(feature = "test-hooks")]
pub(crate) fn model_slot(module: &'static Module, choice: &SlotChoice) -> Result<(&'static Module, u64)> {
    let info = module.token_info(0)?;
    let is_initialized = info.flags & CKF_TOKEN_INITIALIZED != 0;
    if is_initialized && is_match(choice, 0, &info) {
        Ok((module, 0))
    } else {
        Err(no_slot(choice, &[(0, info)]))
    }
}

fn is_match(choice: &SlotChoice, slot: u64, info: &TokenInfo) -> bool {
    match choice {
        SlotChoice::Only => true,
        SlotChoice::Label(label) => *label == info.label,
        SlotChoice::Serial(serial) => *serial == info.serial,
        SlotChoice::Number(number) => *number == slot,
    }
}

fn no_slot(choice: &SlotChoice, tokens: &[(u64, TokenInfo)]) -> TokenError {
    let (choice, found) = describe(choice, tokens);
    TokenError::NoSlot { choice, found, has_only_blank: false }
}

/// The configured token and the available ones, for a message.
fn describe(choice: &SlotChoice, tokens: &[(u64, TokenInfo)]) -> (String, String) {
    let choice = match choice {
        SlotChoice::Only => "'the only token'".to_string(),
        SlotChoice::Label(label) => format!("label '{label}'"),
        SlotChoice::Serial(serial) => format!("serial '{serial}'"),
        SlotChoice::Number(number) => format!("slot {number}"),
    };
    let names: Vec<String> = tokens
        .iter()
        .map(|(slot, t)| format!("'{}' (serial {}) in slot {slot}", t.label, t.serial))
        .collect();
    let found =
        if names.is_empty() { "there is no token".into() } else { format!("there are {}", names.join(", ")) };
    (choice, found)
}

pub(crate) fn log_in(session: &Session, user: User, pin: Option<&Pin>) -> Result<()> {
    match session.login(user, pin.map(Pin::expose)) {
        Ok(()) | Err(Fault { code: CKR_USER_ALREADY_LOGGED_IN, .. }) => Ok(()),
        Err(Fault { code: CKR_PIN_INCORRECT | CKR_PIN_INVALID | CKR_PIN_LEN_RANGE, .. }) => {
            Err(TokenError::WrongPin)
        }
        Err(Fault { code: CKR_PIN_LOCKED, .. }) => Err(TokenError::PinLocked),
        Err(Fault { code: CKR_USER_PIN_NOT_INITIALIZED, .. }) => Err(TokenError::NotSetUp {
            reason: "the token has no user PIN (CKR_USER_PIN_NOT_INITIALIZED)".into(),
            advice: SET_USER_PIN,
        }),
        Err(fault) => Err(fault.into()),
    }
}

/// The kind of an object in the token.
pub(crate) enum ObjectState {
    /// A token object, with its tag if it belongs to keyraft.
    Complete(Option<Tag>),
    /// Looks partly created: it has no readable class, or claims not to be a token object.
    Partial,
    /// Not a stored object (kryoptic lists its mechanisms as objects). Ignored.
    Ignored,
}

/// Determines the kind of an object. Fails if the device does not read it now.
pub(crate) fn classify_object(session: &Session, object: Handle) -> Result<ObjectState, Fault> {
    match retry(|| session.read_number_if_present(object, A::CLASS))? {
        None => return Ok(ObjectState::Partial),
        Some(class) if class > ObjectClass::SecretKey.number() => return Ok(ObjectState::Ignored),
        Some(_) => {}
    }
    if retry(|| session.read_flag_if_present(object, A::TOKEN))? != Some(true) {
        return Ok(ObjectState::Partial);
    }
    let id = match retry(|| session.read_if_present(object, A::ID)) {
        // A tag is never that long.
        Err(Fault { code: CKR_BUFFER_TOO_SMALL, .. }) => None,
        id => id?,
    };
    Ok(ObjectState::Complete(id.and_then(|id| Tag::parse(&id))))
}

/// Destroys partly created objects, and indexes the complete ones. Complete objects are never destroyed here.
fn remove_partial_objects(session: &Session) -> Result<BTreeMap<Tag, Vec<Handle>>> {
    let mut found: BTreeMap<Tag, Vec<Handle>> = BTreeMap::new();
    // With the error, if it could not be read.
    let mut partial = BTreeMap::new();
    for object in session.find(&Template::default())? {
        match classify_object(session, object) {
            Ok(ObjectState::Complete(Some(tag))) => found.entry(tag).or_default().push(object),
            Ok(ObjectState::Complete(None) | ObjectState::Ignored) => {}
            state => _ = partial.insert(object, state.err()),
        }
    }
    if !partial.is_empty() {
        // A complete object that the token cannot read looks the same, but this search finds it.
        for complete in session.find(&Template::default().flag(A::TOKEN, true))? {
            if let Some(Some(fault)) = partial.remove(&complete) {
                return Err(TokenError::Unreadable(Box::new(fault.into())));
            }
        }
    }
    for object in partial.keys() {
        // SoftHSM 2.7 sometimes returns an error here although the object is destroyed.
        let _ = session.destroy(*object);
    }
    log_removed(partial.len());
    Ok(found)
}

/// Destroys those of the member's own keys that have no value. SoftHSM writes the tag first and the value last, so a crash
/// can leave such a key, which would pass for another group's. Other tokens may take an empty value to match any key.
fn remove_empty_keys(session: &session::Session, found: &mut BTreeMap<Tag, Vec<Handle>>) -> Result<()> {
    let lacking = |attribute| retry(|| session.find(&Template::default().bytes(attribute, &[])));
    // The search fails if the value of any key is damaged, which must not keep the member from starting.
    let skip = |fault: Fault| {
        tracing::info!(error = %TokenError::from(fault), "the token cannot be searched for half-created keys");
        Vec::new()
    };
    let empty = [A::VALUE, A::MODULUS].map(|attribute| lacking(attribute).unwrap_or_else(skip)).concat();
    let own = found.iter_mut().filter(|(tag, _)| !matches!(tag, Tag::Key(..)));
    let removed = Vec::from_iter(own.flat_map(|(_, keys)| keys.extract_if(.., |key| empty.contains(key))));
    found.retain(|_, keys| !keys.is_empty());
    for key in &removed {
        retry(|| session.destroy_and_check(*key))?;
    }
    log_removed(removed.len());
    Ok(())
}

fn log_removed(swept: usize) {
    if swept > 0 {
        tracing::warn!(
            code = Event::PartialObjectsRemoved.code(),
            swept,
            "half-created objects of an earlier crash were removed from the token"
        );
    }
}

/// The key for health checks. Created if the token does not have it. It also shows at every start whether token
/// objects have CKA_COPYABLE: NSS 3.87 takes that for session objects only.
fn health_check_key(session: &session::Session, found: &BTreeMap<Tag, Vec<Handle>>) -> Result<Handle> {
    let stored = |template: Template| template.flag(A::TOKEN, true).tagged(Tag::HealthCheck).read_only();
    let remedy = "A member stores a few keys: check that the token is writable and has room";
    let key = match found.get(&Tag::HealthCheck).and_then(|handles| handles.first()) {
        Some(key) => *key,
        None => generate_encryption_key(session, stored).or_else(|_| {
            let create =
                || generate_encryption_key(session, |template| stored(template).without(A::COPYABLE));
            create().map_err(|error| probe::unsuitable(&session.device, "store a key", error, remedy))
        })?,
    };
    if retry(|| session.read_flag_if_present(key, A::COPYABLE))?.is_none() {
        session.device.dialect.write().learn(None, Adaptation::Omit(A::COPYABLE));
    }
    Ok(key)
}

fn generate_encryption_key(
    session: &session::Session,
    complete: impl Fn(Template) -> Template,
) -> Result<Handle> {
    let algorithm = KeyAlgorithm::Aes { bits: 128 };
    let template = template::key(algorithm, false, true, false)
        .usages(ObjectClass::SecretKey, |usage| usage == A::ENCRYPT)
        .number(A::VALUE_LEN, 16);
    session.generate(&Mechanism::plain(algorithm.generator()), &complete(template))
}

/// The key that checks whether the token can sign, if it supports that.
fn signer(session: &session::Session, profile: &TokenCapabilities) -> Option<(Handle, PublicKey)> {
    let kinds = [KeyAlgorithm::Ec(Curve::P256), KeyAlgorithm::Rsa { bits: 2048 }];
    let kind = kinds.into_iter().find(|kind| profile.supported_key_types.contains(kind))?;
    retry(|| key_wrap::generate_signer(session, kind)).ok()
}
