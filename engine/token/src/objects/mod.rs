//! The group's keys in the token.
//!
//! A key enters through `keys` if the token generates it, or through `key_import` if an application brings, unwraps or
//! derives it. Either way it is a temporary, extractable session object until `key_wrap` has wrapped it and tested the
//! result. Only then does the group learn of it, and every member, this one too, imports it from the wrapped bytes with
//! the attributes of its record.
//!
//! The token is not trusted to be right. It may lose an object, keep a destroyed one, or hold another key under a known
//! tag. So keys are identified by using them, and a key stays in the index until the token has confirmed that it is
//! gone.
//!
//! # Keys that a token cannot wrap
//!
//! Groups should support Ed25519 keys, and secrets of any length, even if their tokens cannot unwrap them. SoftHSM
//! 2.6.1 cannot wrap Ed25519 keys, and pads secrets of some lengths with zeros (21 bytes become 24). But it can sign
//! with Ed25519, and C_CreateObject accepts both types of keys unchanged.
//!
//! - **Disabled by default.** A key is replicated *by value* if its envelope contains the key's value instead of the
//!   wrapped key. The group's option `allow_inmemory_import` enables this. Post-quantum keys have one exception.
//! - **Tested at start, and listed separately.** If a key type cannot be wrapped and unwrapped, the member generates a
//!   readable key of this type, reads its value, and creates it again as sensitive and not extractable. Then it uses
//!   the new key to verify that it is the same. Key types that pass are listed in `carries_in_memory` in the token's
//!   *profile*, the description of its abilities that the member announces to the group.
//! - **By value only where necessary.** A key type is sent by value if at least one member lists it in
//!   `carries_in_memory`. All other key types stay wrapped.
//! - **A separate field in the envelope** (`WrapAlgorithm::InEnvelope`) contains the value. The value is not among the
//!   object's attributes: applications see the key as SENSITIVE, without a VALUE. The field is overwritten when it is
//!   dropped, and only its length is printed.
//! - **Readable session keys are temporary.** Such a key exists in the token only during one creation, while the token
//!   is locked exclusively. A key that an application unwraps or derives is first created as sensitive. The token
//!   creates it again as a readable key only if its type turns out to be replicated by value.
//!
//! Only the envelope key protects these keys. An attacker gets their values, without any further use of the token, from
//! any of the following: a member's memory, a member's data directory with its token's PIN, or a member's store with
//! the recovery key. Keys that the group had wrapped before stay wrapped when a token joins that needs their type by
//! value. That token cannot import them.
//!
//! # Post-quantum keys
//!
//! kryoptic 1.5.4 generates and uses ML-DSA, ML-KEM and SLH-DSA keys, but has no code to wrap or unwrap their private
//! keys. They are wrapped if every member's token can do it. PKCS#11 3.2 has no mechanism that derives a pair from a
//! wrapped secret. A seed that is wrapped as a generic secret would be in the members' memory all the same, and the SMK
//! would have to unwrap readable keys, which its template forbids. A patch would fork the code that holds the keys, and
//! help no other token. So the seed travels by value, in 54 or 86 bytes instead of up to 5 KB.
//!
//! - **By value, like other types that cannot be wrapped.** The envelope contains the *seed*, the short random value
//!   from which the key pair is computed, in PKCS#8. For an SLH-DSA key, and for a key that was imported without a
//!   seed, the envelope contains the key's CKA_VALUE instead.
//! - **No option is needed if all members have the embedded token.** The keys of that token are in the member's memory
//!   anyway. Its data directory and PIN reveal the SMK as well as the envelope key. So replication by value exposes
//!   nothing more.
//! - **With any other token, the operator must agree.** If one member has another token, the group requires
//!   `allow_inmemory_import`. This holds even if that member does not get the key, because the member can decrypt the
//!   envelope. For the same reason, a group that has such keys refuses a `join` or `recover` with another token until
//!   the option is set. A command that uses the recovery key has no running group to ask, so it only warns (KR2305).
//! - **The ciphertext of an encapsulation is an attribute of the new key.** A repeated request must return the
//!   ciphertext of the key that the first attempt has created, even at another primary. As an attribute, the ciphertext
//!   needs no separate table. It appears only in the answer to the request.
//! - **Keys are verified by another implementation.** Before a sensitive key is replicated, aws-lc verifies its ML-DSA
//!   signature, or encapsulates a secret for an ML-KEM key. An SLH-DSA signature can take seconds, so for SLH-DSA the
//!   member only compares the public key with the one that the private key contains.
//! - **`key copy` sends these keys by value too.** The target's primary has the seed in its memory even if it then
//!   refuses the key.
//! - **Once kryoptic can wrap these types,** new keys will be wrapped without a change in keyraft. Existing keys will
//!   stay replicated by value.
//!
//! # Tokens with little memory
//!
//! A token with space for 100 objects has to serve 100,000 keys. With the residency `on-demand`, the group's keys are
//! kept in the same cache as session objects. If a key is not in the cache, the member reads its current envelope from
//! the store. So a rotation has no second copy to update, and nothing is written to the token's flash memory. With
//! `on-demand`, a token tests only the keys that are created while its member runs. A problem with any other key shows
//! only at the key's first use, and that call then goes to another member.

pub(crate) mod concurrent_import; // stores new keys with many sessions at once
pub(crate) mod copy_check; // compares the copies of a key with its envelope
pub(crate) mod foreign; // objects that keyraft did not create
pub(crate) mod found_keys; // whether a stored key is the one that its tag names
pub(crate) mod key_check; // verifies keys by using them
pub(crate) mod key_fingerprint; // the fingerprints of keys
pub(crate) mod key_import; // keys that applications unwrap or derive
pub(crate) mod key_release; // reads the value of a key that an operator releases
pub(crate) mod key_wrap; // creates and wraps keys
pub(crate) mod keys; // the group's keys in the token
pub(crate) mod keys_in_use; // finds or imports the keys of an operation
pub(crate) mod public_key; // reads and creates public keys
pub(crate) mod session_object_cache; // keys that are in the token only while applications use them

use std::sync::Arc;

use keyraft_core::domain::{ContentKey, Generation, GroupId, ObjectId, Version};

use crate::{KeySource, Token};

// The list of the group's keys in a token. It is in memory, so these functions never call the token.
//
// A listed key can be imported by its first use, so only keys of the replicated state may be listed.

impl Token {
    /// Sets the group whose keys these are, once it is known. Copies in the token have version 0 until they
    /// are imported again, which verifies them.
    pub fn set_group(&self, group: GroupId) {
        self.workers.state.index.lock().set_group(group);
    }

    /// Sets where keys come from that are only listed when they are used. With `residency = on-demand`, imports only list
    /// their keys from now on.
    pub fn import_on_demand_from(&self, source: Arc<dyn KeySource>) {
        self.workers.state.index.lock().key_source = Some(source);
    }

    /// Counts a key as imported without asking the token. It is imported when it is used, or by [`Token::import`]. False
    /// if the token has a copy of it: then nothing is changed.
    pub fn list_key(&self, name: ContentKey) -> bool {
        self.workers.state.index.lock().list_key(name)
    }

    /// The objects in the token, from memory.
    pub fn imported_objects(&self) -> Vec<ObjectId> {
        self.workers.state.index.lock().keys.keys().copied().collect()
    }

    /// The generation from which a key that could be locked was imported as an unlocked one. Such a copy can be changed
    /// in the token, so the key has to be imported again once it is locked.
    pub fn imported_unlocked_in(&self, object: ObjectId) -> Option<Generation> {
        self.workers.state.index.lock().keys.get(&object)?.unlocked_in
    }

    /// The version of an object in the token. 0 means that a copy was found at the start and is not verified yet.
    pub fn imported_version(&self, object: ObjectId) -> Option<Version> {
        self.workers.state.index.lock().imported_version(object)
    }
}
