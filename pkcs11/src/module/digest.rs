//! Digests. They are computed in the application's process.

use crate::mechanism::hash::{Hash, Hasher};
use crate::module::key;
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::session::{OperationCategory, Session};
use cryptoki_sys::{
    CKR_KEY_INDIGESTIBLE, CKR_KEY_NOT_NEEDED, CKR_MECHANISM_INVALID, CKR_SAVED_STATE_INVALID,
};
use keyraft_client::domain::{AttributeType as A, AttributeValue as V, Mechanism, ObjectClass};
use zeroize::Zeroizing;

/// C_DigestInit. A NULL mechanism cancels the operation.
pub(crate) fn init(session: &Session, mechanism: Option<&Mechanism>) -> Result<()> {
    let Some(mechanism) = mechanism else {
        session.cancel_digest();
        return Ok(());
    };
    session.check_inactive(OperationCategory::Hash)?;
    let hash = Hash::of(mechanism.number).ok_or(Rv(CKR_MECHANISM_INVALID))?;
    session.put_digest(hash.begin());
    Ok(())
}

pub(crate) fn update(session: &Session, part: &[u8]) -> Result<()> {
    let mut hasher = session.take_digest()?;
    hasher.update(part);
    session.put_digest(hasher);
    Ok(())
}

/// C_DigestKey: only for keys whose value may be read.
pub(crate) fn add_key(session: &Session, handle: u64) -> Result<()> {
    let hasher = session.take_digest()?;
    session.put_digest(hasher);
    let record = session.slot.record(&key(session, handle)?).map_err(Rv::as_key_handle_error)?;
    match record.attributes.get(&A::VALUE) {
        Some(V::Bytes(value)) if record.class == ObjectClass::SecretKey => update(session, value),
        _ => Err(Rv(CKR_KEY_INDIGESTIBLE)),
    }
}

/// C_Digest (with data) and C_DigestFinal (without data).
pub(crate) fn finish(session: &Session, data: Option<&[u8]>, buffer: OutputBuffer) -> Result<Output> {
    let mut hasher = session.take_digest()?;
    if let Some(length) = buffer.length_answer(hasher.hash().bytes()) {
        session.put_digest(hasher);
        return Ok(length);
    }
    hasher.update(data.unwrap_or_default());
    Ok(Output::Bytes(Zeroizing::new(hasher.finish())))
}

pub(crate) fn save_state(session: &Session, buffer: OutputBuffer) -> Result<Output> {
    let saved = Zeroizing::new(session.saveable_digest()?.save());
    let (Ok(output) | Err((output, _))) = Output::fit(saved, buffer);
    Ok(output)
}

/// C_SetOperationState: replaces the current operation.
pub(crate) fn restore_state(session: &Session, saved: &[u8], keys: [u64; 2]) -> Result<()> {
    let hasher = Hasher::restore(saved).ok_or(Rv(CKR_SAVED_STATE_INVALID))?;
    if keys != [0, 0] {
        return Err(Rv(CKR_KEY_NOT_NEEDED));
    }
    session.cancel(OperationCategory::Cipher);
    session.put_digest(hasher);
    Ok(())
}
