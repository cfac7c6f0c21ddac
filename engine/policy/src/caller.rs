//! Who calls. The decisions of this crate match on a variant of [`Caller`]. The state keeps grants under the text of
//! a name, and recognizes operators and clients by it.
//!
//! Only the transport makes the variants of connections, from a certificate or from the kernel's credentials, so a
//! client cannot choose its own. Released formats name a caller by a text, the [`Principal`], and mark a KMIP client by
//! a process number. This file converts between the two. Reading such a record is safe because [`admit`] has
//! overwritten what the client wrote there: otherwise any client could call itself `operator`, and need no PIN.
//!
//! [`admit`]: crate::admit

use keyraft_core::domain::{ApplicationName, Fingerprint, MemberId, Name, Principal};
use keyraft_protocol::SlotCall;
use keyraft_state::State;

/// The caller, as far as its identity is proven.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A member: its certificate, its hello and the member list agree, and its token has decrypted the
    /// envelope key. May send any request.
    Member(MemberId),
    /// A member that has not proved that it has the envelope key: its token is new, or somebody has a copy of
    /// its disk. May only compare histories, and ask to be readmitted, which requires the cloning domain's secret.
    Recovering(MemberId),
    /// A caller without a listed certificate. May only join, and compare a history that began as this member's.
    Unproven,
    /// An application whose certificate is in the replicated list.
    Application(ApplicationName),
    /// The same at the KMIP port.
    Kmip(ApplicationName),
    /// An operator with its name, and the key of its certificate.
    Operator(Name, Fingerprint),
    /// A process on this machine, identified by the kernel.
    Local {
        /// Its effective user id.
        uid: u32,
        /// Its process id, if the kernel provides it.
        pid: Option<i32>,
        /// True for root and the member's own user.
        is_operator: bool,
    },
    /// The program that contains the member, with its user id. It shares the member's memory, so it is believed.
    Program(u32),
    /// In the record of a call: an operator that has asked as one, or a member for itself. It needs no PIN.
    AnyOperator,
    /// In the record of a call: whoever uses the virtual slot without the certificate of an application. That can be
    /// an operator, whose programs need the PIN like all others.
    SlotUser,
}

impl Caller {
    /// The caller of a call that a member has admitted.
    pub fn of_call(call: &SlotCall) -> Self {
        match call.who.application() {
            Some(name) if call.is_marked_as_kmip() => Self::Kmip(name),
            Some(name) => Self::Application(name),
            None if Self::is_operator_of(call) => Self::AnyOperator,
            None => Self::SlotUser,
        }
    }

    /// True if [`Caller::of_call`] is [`Caller::AnyOperator`]. This copies no name.
    pub fn is_operator_of(call: &SlotCall) -> bool {
        call.who.is_operator()
    }

    /// Replaces what a call claims about its caller. `who` is [`Caller::principal`].
    pub(crate) fn write_into(&self, who: &Principal, call: &mut SlotCall) {
        call.who.clone_from(who);
        call.mark_as_kmip(matches!(self, Self::Kmip(_)));
    }

    /// The name under which its grants, quotas, wrong PINs and audit records are kept.
    pub fn principal(&self) -> Principal {
        match self {
            Self::Application(name) | Self::Kmip(name) => Principal::of_application(name),
            Self::Operator(name, _) => Principal::of_operator(name),
            Self::Local { uid, .. } | Self::Program(uid) => Principal::of_user(*uid),
            Self::AnyOperator => Principal::operator(),
            Self::Member(member) | Self::Recovering(member) => Principal(format!("member:{member}")),
            Self::Unproven | Self::SlotUser => Principal("unknown".into()),
        }
    }

    /// Its name, if it is an application with a certificate.
    pub fn application(&self) -> Option<&ApplicationName> {
        if let Self::Application(name) | Self::Kmip(name) = self { Some(name) } else { None }
    }

    /// The key of an application's first certificate, which identifies the owner of a key.
    pub fn certificate(&self, state: &State) -> Option<Fingerprint> {
        state.first_key_of(self.application()?)
    }
}
