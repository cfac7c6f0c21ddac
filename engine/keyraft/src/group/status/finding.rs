//! A problem of a group with its cause, and how sentences name members.

use keyraft_client::domain::MemberId;
use keyraft_client::escape::line as printable;
use keyraft_client::events::Event;
use serde::Serialize;

/// Something that keeps the verdict from being OK. The JSON has only its text.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Finding {
    #[serde(skip)]
    pub cause: Cause,
    /// The member that has the problem, if it is known to be one.
    #[serde(skip)]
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
    AwaitsUpgrade,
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

/// `m1 ('a')`
pub(super) fn named(member: MemberId, name: &str) -> String {
    format!("{member} ('{}')", printable(name))
}

pub(super) fn names<T: ToString>(all: impl IntoIterator<Item = T>) -> Vec<String> {
    all.into_iter().map(|one| one.to_string()).collect()
}

/// `m1, m3`
pub(super) fn list(members: &[MemberId]) -> String {
    names(members).join(", ")
}
