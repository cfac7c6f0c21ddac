//! The keys that protect other keys.
//!
//! ```text
//! transport key, recovery key  --RSA-OAEP-->  SMK  --RFC 5649-->  keys of applications
//! unlock key, recovery key     --RSA-OAEP-->  envelope key
//! ```
//!
//! A member's keys and the SMK each have only the usages that their arrow needs, because in PKCS#11 a key that may both
//! unwrap and decrypt reveals what it protects. PKCS#11 cannot tell a token who a recipient is, so the code here wraps
//! for any public key that it is given. Its callers must have authenticated that key, by the handshake of admission, a
//! MAC in the replicated state, or an operator's confirmation in a ceremony.
//!
//! A group that clones has no SMK, and a locked group has a second one that its members cannot pass on.
//!
//! # Groups that clone
//!
//! In some groups the tokens must not share an SMK, and their keys have to be as durable as any others.
//! docs/reference/tokens.md lists the costs.
//!
//! - **Ephemeral-static ECDH in the tokens**, with the result in the object's envelope. The alternative, a live
//!   exchange between two tokens, would have forward secrecy. But a key would then exist only in tokens, and a member
//!   that keeps its keys as session objects would need another running member at every start.
//! - **Each key is wrapped once, with an AES key of its own, the *object key*.** Only this object key is wrapped for
//!   each member, with the key that ECDH has agreed. So an envelope grows by 105 bytes for each member, and not by a
//!   whole wrapped key. A token can also give another token access to a key whose type it cannot unwrap itself.
//! - **The recipients belong to the generation.** The *recipients* of an envelope are the members for which its object
//!   key is wrapped. All envelopes of a generation have the same recipients. So the state shows which member can unwrap
//!   which key without a list for each object, and the rotation is the only code that rewrites envelopes.
//!
//! # Locked groups
//!
//! In an ordinary group, every token can give the SMK to a new member. So anyone who has a token's PIN can make the
//! token give out the SMK too. A locked group prevents this for a second SMK, the *locked SMK*.
//! docs/how-to/locked-groups.md has the exact promise.
//!
//! - **The locked SMK restricts the keys that it unwraps.** Its CKA_UNWRAP_TEMPLATE makes each key sensitive, not
//!   extractable, not modifiable, and unable to derive. The locked SMK allows only AES key wrap, because CBC's padding
//!   errors would let a caller decrypt wrapped keys. Outside of tokens, the locked SMK exists only in wrapped form. It
//!   is wrapped only for the recovery key, and for the transport keys of past ceremonies, which no longer exist.
//! - **The locked SMK is an addition to the ordinary generation.** The ordinary generation keeps its own SMK and the
//!   tokens' permanent transport keys. It protects the envelope key, the CA, and the keys that cannot be locked. So a
//!   join, and the rotation after a removal, still need no person. Each generation names its locked SMK, so the code of
//!   an ordinary rotation rewraps the keys and retires both SMKs.
//! - **A ceremony's transport key is a session object.** No crash can leave it behind, and nothing has to clean up. The
//!   price is that a member that restarts during a ceremony needs a new request.
//! - **Members rewrap during a rotation.** The ceremony's answer gives their tokens the old locked SMK without its
//!   restrictions, as a session object, until all keys have been rewrapped. A token that has a ceremony's transport key
//!   could unwrap the SMK without restrictions anyway. Rewrapping on the offline machine instead would bring all keys
//!   to that machine, and would miss the keys that are created in the meantime.
//! - **People confirm fingerprints,** because PKCS#11 cannot attest that a transport key is in a token. The offline
//!   machine generates each further locked SMK, so a request cannot name an SMK that somebody knows.
//! - **`keyraft lock` replaces the permanent transport keys once.** Otherwise these keys could still unwrap the earlier
//!   SMKs in old logs.
//! - **The shares of the recovery key come from the crate `blahaj`** (Shamir's scheme), which is small and maintained.
//!   The command that combines the shares has the whole recovery key in its memory. If that is not acceptable, keep the
//!   recovery key in a token.
//!
//! A new member, a replaced token, and a member that has missed a rotation of the locked SMK must wait until a person
//! holds a ceremony. If all recovery keys are lost, the locked keys are lost with the last token that has them. Groups
//! that replicate by cloning cannot be locked, because the cloning keys of their tokens are permanent.

pub(crate) mod cloning; // wraps and unwraps keys without an SMK
pub(crate) mod cloning_key; // the key with which the token agrees on keys
pub(crate) mod delivery; // transport keys that are used once, or replaced
pub(crate) mod known_key;
pub(crate) mod locked_store; // the locked SMKs in this token
pub(crate) mod pin_key; // seals secrets with the key of another device
pub(crate) mod recovery_key; // RSA operations outside of the token
pub(crate) mod recovery_session; // the work with the private recovery key
pub(crate) mod rotation; // replaces the SMK
pub(crate) mod smk; // the SMK, and the member's RSA keys
pub(crate) mod ways_out; // tries to get a locked key out of the token // a wrapping key that this process knows
