//! Command line for the roles and the recovery of members.

use super::MemberName;
use clap::{Args, ValueEnum};
use keyraft_core::limits;

/// The lifetime of an invitation.
#[derive(Debug, Args)]
pub struct InviteLife {
    /// Lifetime of the invitation
    #[arg(long, value_name = "DURATION", default_value_t = limits::INVITE_LIFE_SECONDS,
        value_parser = super::durations::seconds::<u64>(1..=2_592_000))]
    pub life: u64,
}

/// One member.
#[derive(Debug, Args)]
pub struct OneMember {
    /// Name or id of the member
    pub member: MemberName,
}

/// Who readmits a member to the in-sync set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RecoveryKind {
    /// The group, automatically
    Auto,
    /// An operator, with 'keyraft recover' or 'keyraft member readmit'
    Manual,
}

/// Options of `recovery-mode`.
#[derive(Debug, Args)]
pub struct RecoveryMode {
    /// Who readmits members
    #[arg(value_enum)]
    pub mode: RecoveryKind,
    /// Maximum number of attempts before an operator has to request it. -1 for no limit
    #[arg(long, default_value_t = -1, allow_negative_numbers = true,
        value_parser = clap::value_parser!(i32).range(-1..=i64::from(limits::AUTO_RECOVERY_RETRIES_MAX)))]
    pub retries: i32,
    /// Pause between two attempts
    #[arg(long, value_name = "DURATION", default_value_t = limits::AUTO_RECOVERY_INTERVAL_SECONDS,
        value_parser = super::durations::seconds::<u32>(1..=u64::from(limits::AUTO_RECOVERY_INTERVAL_MAX_SECONDS)))]
    pub interval: u32,
}
