//! Message digesting functions.

use super::input::ObjectHandle;
use crate::digest;
use cryptoki_sys::*;

functions! {
    C_DigestInit(session: Session, mechanism: Option<Mechanism>) =>
        digest::init(session, mechanism.as_ref());
    C_Digest(session: Session[Digest], data: Bytes, out: Buffer) => digest::finish(session, Some(data), out);
    C_DigestUpdate(session: Session[Digest], part: Bytes) => digest::update(session, part);
    C_DigestKey(session: Session[Digest], key: ObjectHandle) => digest::add_key(session, key);
    C_DigestFinal(session: Session[Digest], out: Buffer) => digest::finish(session, None, out);
}
