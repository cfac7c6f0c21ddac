//! The attributes of a locked SMK, and of the keys under it. A token gets every restriction that it can work with. Whether
//! those are enough is tested elsewhere. Callers hold the exclusive lock.
//!
//! The SMK's unwrap template demands keys that are sensitive and cannot be extracted, derived from, copied or changed.
//! It has no blob of itself, so the token cannot make an extractable copy as it does of an ordinary SMK. Only a lasting
//! refusal selects a weaker template, or an outage at the right moment would unlock it.

use super::smk::{SMK, generate_extractable_smk, smk_template};
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::error::retry;
use crate::objects::key_check;
use crate::objects::key_wrap::{self, GeneratedKey, checkable, is_needed};
use crate::{Result, TokenError};
use cryptoki_sys::CKM_AES_KEY_WRAP_KWP;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm};
use std::collections::BTreeSet;

/// What a locked SMK demands of every key that it unwraps.
const DEMANDS: [(A, bool); 5] = [
    (A::SENSITIVE, true),
    (A::EXTRACTABLE, false),
    (A::DERIVE, false),
    (A::COPYABLE, false),
    (A::MODIFIABLE, false),
];

/// The template of a locked SMK: a token object if it has a tag. It is the strictest one that the token does not refuse for
/// a test key. An error that may be an outage never weakens it.
pub(crate) fn locked_smk_template(session: &Session, tag: Option<Tag>) -> Template {
    let mut candidates = candidates(session).into_iter();
    let is_refused =
        |smk: &Template| retry(|| try_template(session, smk)).is_err_and(|error| error.is_lasting_refusal());
    let template = candidates.find(|smk| !is_refused(smk)).unwrap_or_else(|| smk_template(None));
    tag.into_iter().fold(template, |template, tag| template.flag(A::TOKEN, true).tagged(tag))
}

/// Adds what a locked SMK demands to the template of a key.
pub(crate) fn lock(session: &Session, template: Template) -> Template {
    // The first three are in every template. The dialect knows for which keys it has to omit them.
    let flags = DEMANDS[..3].iter().copied().chain(demands(session));
    template.extend(flags.map(|(attribute, value)| (attribute, V::Bool(value))))
}

/// Unwraps a key with a locked SMK. Its demands replace what `template` says.
pub(crate) fn unwrap_locked(
    session: &Session,
    smk: Handle,
    blob: &[u8],
    template: &Template,
) -> Result<Handle> {
    let unwrap = |template: &Template| session.unwrap(&session.rfc5649(), smk, blob, template);
    match unwrap(&lock(session, template.clone())) {
        // The SMK may be older than the dialect, and demand what that omits now.
        Err(error) if error.is_about_template() && demands(session) != DEMANDS => {
            let mut all =
                template.clone().extend(DEMANDS.map(|(attribute, value)| (attribute, V::Bool(value))));
            all.required = DEMANDS.map(|(attribute, _)| attribute).into();
            unwrap(&all).map_err(|_| error)
        }
        result => result,
    }
}

/// Wraps an extractable session key with a locked SMK, unwraps it again as the members will, and checks the result.
pub(crate) fn wrap_locked(
    session: &Session,
    smk: Handle,
    algorithm: KeyAlgorithm,
    requested: &Attributes,
    original: &GeneratedKey,
) -> Result<Vec<u8>> {
    let wrap = || session.wrap(&session.rfc5649(), smk, original.key);
    let blob = wrap()?;
    let template = template::key(algorithm, false, true, false)
        .usages(algorithm.resident_class(), |usage| is_needed(algorithm, requested, usage));
    let mut temporary = TempObjects::new(session);
    let copy = temporary.add(unwrap_locked(session, smk, &blob, &template)?);
    let fingerprint = |key| key_check::fingerprint(session, key, algorithm);
    let is_same = match &original.public {
        Some(public) => key_check::check_private(session, copy, public).map(|()| true)?,
        None if key_check::has_fingerprint(algorithm) => fingerprint(copy)? == fingerprint(original.key)?,
        // The copy can neither be used nor wrapped. Unwrapping has shown that the blob is intact.
        None => wrap()? == blob,
    };
    is_same.then_some(blob).ok_or(TokenError::Differs("its value is different after wrapping and unwrapping"))
}

/// Fails unless this SMK has wrapped `check`.
pub(crate) fn unwrap_check(session: &Session, smk: Handle, check: &[u8]) -> Result<()> {
    TempObjects::new(session).add(unwrap_locked(session, smk, check, &checkable(SMK, true, false))?);
    Ok(())
}

fn demands(session: &Session) -> Vec<(A, bool)> {
    let dialect = session.device.dialect.read();
    DEMANDS.into_iter().filter(|(attribute, _)| !dialect.unwraps_without(*attribute)).collect()
}

/// The templates that lock an SMK, strictest first.
fn candidates(session: &Session) -> Vec<Template> {
    if session.device.dialect.read().unwraps_without(A::UNWRAP_TEMPLATE) {
        return Vec::new();
    }
    let demanding = smk_template(None).nested(A::UNWRAP_TEMPLATE, &demands(session));
    let only = |mechanisms: BTreeSet<u64>| {
        let list: Vec<u8> = mechanisms.into_iter().flat_map(u64::to_ne_bytes).collect();
        demanding.clone().bytes(A::ALLOWED_MECHANISMS, &list)
    };
    // After an update of the token, the dialect may choose the standard number of RFC 5649.
    let own = session.rfc5649().number;
    vec![only([own, CKM_AES_KEY_WRAP_KWP].into()), only([own].into()), demanding]
}

fn try_template(session: &Session, template: &Template) -> Result<()> {
    let mut temporary = TempObjects::new(session);
    let value = temporary.add(generate_extractable_smk(session)?);
    let smk = temporary.add(key_wrap::copy(session, value, template)?);
    let key = temporary.add(generate_extractable_smk(session)?);
    unwrap_check(session, smk, &session.wrap(&session.rfc5649(), smk, key)?)
}
