//! The options of a group. The order of the variants is the log format.
//!
//! # Adding an option
//!
//! 1. Add a field to [`Options`], a variant at the end of [`GroupOption`], and its line in `set`. The field's default is
//!    the safe value, also for groups that are upgraded. If earlier releases behaved otherwise, the changelog has the
//!    upgrade step.
//! 2. Add a row with its name and meaning to `engine/core/src/domain/option_table.rs`. The commands use this table.
//! 3. Add a row to `engine/core/src/compat/options.rs`, with the next number, and a feature that no release has.
//! 4. Read the option with `state.options()` wherever it has an effect, and generate docs/reference/configuration.md.

use serde::{Deserialize, Serialize};

use super::client::LoginForChanges;
use super::group::AutoRecovery;
use super::smk::RotationInterval;
use crate::limits::UPTIME_MARGIN_MAX_SECONDS;

/// Whether a key may exist that some in-sync member does not support. The order of the variants is the log
/// format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PartialKeys {
    /// The key is refused before it is committed.
    #[default]
    Refuse,
    /// The key is created. Its status shows which members lack it, and operations are sent to the others.
    Allow,
}

/// Whether a key may be created that a member in FIPS mode may not hold. The order of the variants is the log
/// format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FipsMixed {
    /// The key is created on the other members, with a warning.
    #[default]
    Exclude,
    /// The key is refused before it is committed.
    Refuse,
}

/// What a member without a quorum does. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IsolatedService {
    /// It continues to use existing keys.
    #[default]
    Serve,
    /// It uses keys only with a valid lease.
    Fence,
}

/// What `synchronize` does with changes to a single member's own slot. The order of the variants is the log
/// format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DirectChanges {
    /// Undo them: created objects are deleted, and deleted objects are imported again.
    #[default]
    Undo,
    /// Apply them to the group: created objects become the group's, and deleted objects are deleted in the
    /// group.
    Adopt,
}

/// Whether RSA keys of 1,024 to 2,047 bits may be created. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WeakKeys {
    /// No new ones. Existing keys can be used.
    #[default]
    Refuse,
    /// They can be generated, imported and unwrapped like other keys.
    Allow,
}

/// Which members use keys. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceMode {
    /// All active members.
    #[default]
    Balanced,
    /// Only the primary. The others are standby members.
    ActivePassive,
    /// All active members. The member that is asked distributes the calls of applications that know one address.
    Distributed,
}

impl ServiceMode {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Balanced => "balanced",
            Self::ActivePassive => "active-passive",
            Self::Distributed => "distributed",
        }
    }
}

/// How calls are distributed in [`ServiceMode::Distributed`]. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Distribution {
    /// A process gets a member by weighted round robin, and keeps it.
    #[default]
    Source,
    /// To the member with the fewest calls in progress.
    FewestConnections,
    /// To the members in turn.
    RoundRobin,
}

impl Distribution {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::FewestConnections => "fewest-connections",
            Self::RoundRobin => "round-robin",
        }
    }
}

/// The options of a group. [`OPTIONS`](super::OPTIONS) has their meanings.
#[expect(missing_docs, reason = "the table of the options explains each field")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub partial_keys: PartialKeys,
    pub allow_inmemory_import: bool,
    pub isolated_service: IsolatedService,
    pub allow_init_token: bool,
    pub auto_recovery: AutoRecovery,
    pub primary_override: bool,
    pub uptime_margin_s: u32,
    pub direct_changes: DirectChanges,
    pub weak_keys: WeakKeys,
    pub audit_uses: bool,
    pub audit_full: AuditFull,
    pub audit_keep_mib: AuditKeep,
    pub service_mode: ServiceMode,
    pub distribution: Distribution,
    pub session_pickup: bool,
    pub smk_rotation: RotationInterval,
    pub fips_mixed: FipsMixed,
    pub login_for_changes: LoginForChanges,
}

/// An option with its value. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupOption {
    /// See [`PartialKeys`].
    PartialKeys(PartialKeys),
    /// See [`Options::allow_inmemory_import`].
    AllowInmemoryImport(bool),
    /// See [`IsolatedService`].
    IsolatedService(IsolatedService),
    /// See [`Options::allow_init_token`].
    AllowInitToken(bool),
    /// See [`AutoRecovery`].
    AutoRecovery(AutoRecovery),
    /// See [`Options::primary_override`].
    PrimaryOverride(bool),
    /// See [`Options::uptime_margin_s`]; at most `limits::UPTIME_MARGIN_MAX_SECONDS`.
    UptimeMargin(u32),
    /// See [`DirectChanges`].
    DirectChanges(DirectChanges),
    /// See [`WeakKeys`].
    WeakKeys(WeakKeys),
    /// See [`ServiceMode`].
    ServiceMode(ServiceMode),
    /// See [`Distribution`].
    Distribution(Distribution),
    /// See [`Options::session_pickup`].
    SessionPickup(bool),
    /// See [`RotationInterval`].
    SmkRotation(RotationInterval),
    /// See [`FipsMixed`].
    FipsMixed(FipsMixed),
    /// See [`LoginForChanges`].
    LoginForChanges(LoginForChanges),
    /// See [`Options::audit_uses`].
    AuditUses(bool),
    /// See [`AuditFull`].
    AuditFull(AuditFull),
    /// See [`AuditKeep`].
    AuditKeepMib(AuditKeep),
}

impl GroupOption {
    /// Checks the value's limits, which a member of another version may not have checked.
    ///
    /// # Errors
    /// The reason why the value is not allowed.
    pub fn check(self) -> Result<(), &'static str> {
        match self {
            Self::AutoRecovery(value) if !value.is_valid() => {
                Err("auto_recovery has too many retries, or an interval that is too short or too long")
            }
            Self::UptimeMargin(seconds) if seconds > UPTIME_MARGIN_MAX_SECONDS => {
                Err("the minimum difference of uptimes exceeds its limit")
            }
            _ => Ok(()),
        }
    }
}

impl Options {
    /// Replaces the value of an option.
    pub fn set(&mut self, option: GroupOption) {
        match option {
            GroupOption::PartialKeys(value) => self.partial_keys = value,
            GroupOption::AllowInmemoryImport(value) => self.allow_inmemory_import = value,
            GroupOption::IsolatedService(value) => self.isolated_service = value,
            GroupOption::AllowInitToken(value) => self.allow_init_token = value,
            GroupOption::AutoRecovery(value) => self.auto_recovery = value,
            GroupOption::PrimaryOverride(value) => self.primary_override = value,
            GroupOption::UptimeMargin(seconds) => self.uptime_margin_s = seconds,
            GroupOption::DirectChanges(value) => self.direct_changes = value,
            GroupOption::WeakKeys(value) => self.weak_keys = value,
            GroupOption::FipsMixed(value) => self.fips_mixed = value,
            GroupOption::AuditUses(value) => self.audit_uses = value,
            GroupOption::AuditFull(value) => self.audit_full = value,
            GroupOption::AuditKeepMib(value) => self.audit_keep_mib = value,
            GroupOption::ServiceMode(value) => self.service_mode = value,
            GroupOption::Distribution(value) => self.distribution = value,
            GroupOption::SessionPickup(value) => self.session_pickup = value,
            GroupOption::SmkRotation(value) => self.smk_rotation = value,
            GroupOption::LoginForChanges(value) => self.login_for_changes = value,
        }
    }
}

// The values of the options for the audit log.

/// The default of the option `audit_keep_mib`.
const AUDIT_KEEP_DEFAULT_MIB: u32 = 1024;

/// What a member does while it cannot write its audit log. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditFull {
    /// It serves, and reports the problem.
    #[default]
    Continue,
    /// It refuses the requests that it would have to record.
    Stop,
}

impl AuditFull {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Continue => "continue",
            Self::Stop => "stop",
        }
    }
}

/// How much of its audit log a member keeps, MiB. With 0, it keeps everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditKeep(pub u32);

impl AuditKeep {
    /// The limit in bytes.
    pub fn bytes(self) -> u64 {
        if self.0 == 0 { u64::MAX } else { u64::from(self.0) << 20 }
    }
}

impl Default for AuditKeep {
    fn default() -> Self {
        Self(AUDIT_KEEP_DEFAULT_MIB)
    }
}

/// Whose uses the audit log records. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordedScope {
    /// All keys and session objects of a partition.
    Partition,
    /// These keys, and the copies that are made of them from now on.
    Keys(Vec<super::ObjectId>),
}
