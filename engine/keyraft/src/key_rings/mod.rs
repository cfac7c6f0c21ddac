//! Named keys with versions, for envelope encryption.
//!
//! The group stores no ring. Each version is an ordinary AES key, whose CKA_ID names the ring and whose label names the
//! version. So backups, protection, quotas and restores apply to it, and the PKCS#11 module can decrypt with it. A
//! ciphertext begins with the name of its version, which is authenticated as associated data.
//!
//! A handle remembers the result of its last search, so an encryption is one request. It searches again after five
//! seconds, and at once when a key is missing or refuses. This bounds how long a program encrypts with an earlier version
//! after a rotation, and a retirement waits for that long before it deletes anything.
//!
//! Two programs may rotate at the same time. A new version is created on the condition that the ring has no other objects
//! than those found, so one of them wins, and the other finds its version. Members keep a ring from returning to an earlier
//! version, and rotate it when its newest version is used up.

pub(crate) mod key_version; // the name of a version, in labels and ciphertexts
pub(crate) mod ring;
mod ring_keys; // finds, remembers and adds versions
