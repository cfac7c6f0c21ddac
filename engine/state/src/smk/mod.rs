//! The storage master key (SMK): its generations, and the groups that lock it or do without it.

pub(crate) mod cloning; // groups without an SMK
pub(crate) mod key_uses; // how often envelope keys and key rings have encrypted
pub(crate) mod lock; // locked groups
pub(crate) mod lock_change; // their commands
pub(crate) mod recovery_keys; // changes of the recovery keys
pub(crate) mod rotation; // generations of the SMK
pub(crate) mod rotation_change; // the commands of a rotation
