//! A problem of a group, with its cause.

use keyraft_client::domain::MemberId;
use keyraft_client::events::Event;

/// Something that keeps the verdict from being OK.
#[derive(Clone, Debug)]
pub struct Finding {
    pub cause: Cause,
    /// The member that has the problem, if it is known to be one.
    pub member: Option<MemberId>,
    /// What is wrong, and what helps. It may contain ages and counts.
    pub text: String,
}

/// What is wrong. Together with the member, it tells one problem from another while their texts change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// With its position among the copies.
    Copy(usize),
    ProcessIsCopy,
    Conflict,
    /// With its address.
    FormerMember(String),
    NoPrimary,
    Unconfirmed,
    TokenFailed,
    LeftInSync,
    NotYetInSync,
    NoAnswer,
    Refusal,
    NotReconciled,
    FailedLookup,
    Audit,
    FullDisk,
    PostponedErasure,
    Clock,
    Damage,
    /// With the step that is due.
    Ceremony(String),
    /// With the certificate's kind and name.
    Expired(&'static str, String),
    LostKeys,
    NotFinal,
    KnownRecoveryKey,
    StalledRotation,
    UnheldAddress(std::net::IpAddr),
}

impl Cause {
    pub fn finding(self, member: impl Into<Option<MemberId>>, text: String) -> Finding {
        Finding { cause: self, member: member.into(), text }
    }

    /// The event with which members log it, if they have exactly one for it.
    pub fn event(&self) -> Option<Event> {
        Some(match self {
            Self::Copy(_) => Event::CopyRefused,
            Self::ProcessIsCopy => Event::ProcessIsCopy,
            Self::Conflict => Event::HistoryConflict,
            Self::FormerMember(_) => Event::OtherEpochRuns,
            Self::NoPrimary => Event::PrimaryUnknown,
            Self::TokenFailed => Event::TokenFailed,
            Self::LeftInSync => Event::LeftInSync,
            Self::NotReconciled => Event::ObjectNotReconciled,
            Self::FullDisk => Event::DiskUnhealthy,
            Self::PostponedErasure => Event::ErasurePostponed,
            Self::Damage => Event::DamageNotRepaired,
            _ => return None,
        })
    }
}
