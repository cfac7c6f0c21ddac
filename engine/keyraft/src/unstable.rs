//! Names for the types of keyraft's inner crates that the first release's functions and fields use. Most programs need
//! none of them.
//!
//! These names stay, so a program can store such a value, pass it on and print it. The fields, variants and functions
//! of the types are not part of the library's interface, and a later release may add to them or change them.

#[doc(no_inline)]
pub use keyraft_client::{
    domain::{AttributeType, KeyAlgorithm, Mechanism as TokenMechanism, Name, ParameterSet},
    objects::Purpose,
    protocol::ApiError,
    tls::OwnCertificate,
    topology::Subscription,
    trust::Trust,
};
#[cfg(feature = "hsm-member")]
#[doc(no_inline)]
pub use {
    keyraft_client::domain::{
        ClusterEpoch, DomainId, Fingerprint, GroupId, InviteId, MemberId, ObjectId, Options, Replication,
        Residency,
    },
    keyraft_client::protocol::{BackupSummary, Dependencies, SecretBytes},
    keyraft_custody::admission::{DomainKey, HandshakeError},
    keyraft_engine::addresses::AddressHost,
    keyraft_engine::member::{DataDirError, SetupAttempt, StartError, VerifiedBackup},
    keyraft_token::RecoveryKey,
};
