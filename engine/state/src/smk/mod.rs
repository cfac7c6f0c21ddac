//! The storage master key (SMK): its generations, and the groups that lock it or do without it.
//!
//! Keys travel wrapped under the SMK, in envelopes under the envelope key. The state has neither in clear. It has the
//! *generations* of this pair, each with copies that are encrypted to the members' tokens and to the recovery keys.
//!
//! A rotation is a series of small entries, so that any primary can continue it: the next generation is installed, each
//! member confirms that its token has it, the objects are rewrapped, and a generation that nothing uses any more is
//! retired. Every envelope names its generation, and an entry with an outdated one is rejected. After a member's removal,
//! nothing is written until a generation exists that this member has never had.

pub(crate) mod cloning; // groups without an SMK
pub(crate) mod key_uses; // how often envelope keys and key rings have encrypted
pub(crate) mod lock; // locked groups
pub(crate) mod lock_change; // their commands
pub(crate) mod recovery_keys; // changes of the recovery keys
pub(crate) mod rotation; // generations of the SMK
pub(crate) mod rotation_change; // the commands of a rotation
