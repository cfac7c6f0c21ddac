//! Creates, finds and uses keys.
//!
//! A `Key` is what a program means by that word: one secret key, or a private key with its public key. The group has no
//! such thing. It stores PKCS#11 objects, so the library pairs them when it finds them, and remembers their ids, label and
//! type. A signature therefore needs one request, and no search. The public object verifies, encrypts and wraps.
//!
//! The library chooses what PKCS#11 leaves to the caller. A `KeySpec` is sensitive and not extractable unless it says
//! otherwise, each key type has a usual mechanism, and nonces are random and precede the ciphertext. The commands make the
//! same choices in `engine/client`, so each can read what the other wrote.
//!
//! Labels are not unique in PKCS#11. `find_or_generate` still gives simultaneous callers the same key, because its creation
//! carries a condition that the primary checks: no object has got this label since the search.

mod ciphers; // encryption and encapsulation
mod creation; // generates, imports and finds keys
pub(crate) mod key;
pub(crate) mod key_spec;
pub(crate) mod key_type;
pub(crate) mod mechanism;
mod signatures; // signatures and public keys
pub(crate) mod wrapping; // wraps, unwraps and derives keys
