//! Why a change to a host configuration, a binding or the list of operators is rejected.

use keyraft_core::domain::{ApplicationName, HostConfigError, Name};
use keyraft_core::limits::{HOST_CONFIGS_MAX, REMOTE_OPERATORS_MAX};
use serde::{Deserialize, Serialize};

/// The reason. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ManagementRejection {
    #[error("there is no host configuration '{0}': see 'keyraft host-config list'")]
    NoSuchHostConfig(Name),
    /// The name is in use.
    #[error("a host configuration '{0}' already exists: change it with 'keyraft host-config set {0}'")]
    HostConfigExists(Name),
    #[error(
        "the group has {HOST_CONFIGS_MAX} host configurations, which is the maximum: delete one with \
         'keyraft host-config delete'"
    )]
    TooManyHostConfigs,
    /// The change or its result is invalid.
    #[error("the change to the host configuration '{0}' is refused: {1}")]
    InvalidHostConfig(Name, Box<HostConfigError>),
    /// This application is bound to the host configuration.
    #[error(
        "the host configuration '{0}' cannot be deleted while the client '{1}' uses it: run 'keyraft client \
         set {1}' with --host-config or --no-host-config first"
    )]
    HostConfigInUse(Name, ApplicationName),
    #[error("there is no operator '{0}': see 'keyraft operator list'")]
    NoSuchOperator(Name),
    /// The name is in use with another key.
    #[error(
        "an operator '{0}' already exists: use another name, or give it a new folder with 'keyraft operator add {0} \
         --replace --out FOLDER'"
    )]
    OperatorExists(Name),
    #[error(
        "{REMOTE_OPERATORS_MAX} operators have certificates, which is the maximum: remove one with 'keyraft \
         operator remove'"
    )]
    TooManyOperators,
    /// The new TLS key of a client or operator belongs to this holder.
    #[error(
        "this TLS key is or was that of {0}: create a new key, because each client and operator needs its own"
    )]
    KeyInUse(String),
    /// A new client was to get a partition of its own.
    #[error(
        "a partition '{0}' already exists, and may have the keys of others: give the client another name, or let it \
         join with --partition {0}"
    )]
    PartitionInUse(Name),
}
