//! What operators ask about the members of a group, and what members ask each other.
//!
//! A change of the members is executed by the primary, and has an id, so that it can be repeated at the next primary.
//! What repairs a single member, such as a new token, address or cloning domain, is executed by the member that
//! receives it.

pub(crate) mod addresses; // leases for virtual addresses
pub(crate) mod join; // requests of joining members
pub(crate) mod process; // which process runs a member, and where
pub(crate) mod requests; // requests between members
pub(crate) mod service; // who serves which callers

use crate::AuditDetails;
use keyraft_core::domain::option_table::OPTIONS;
use keyraft_core::domain::{AddressChange, GroupOption, Options, WithoutQuorum};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// Creates an invitation. The answer is its text.
    Invite {
        /// Lifetime, seconds.
        life_seconds: u64,
        /// The role with which the member starts.
        serving_role: ServingRole,
    } = 3 => {
        let invite = write(Base)
            .guarded_by(GuardedAction::Invite(*life_seconds, *serving_role))
            .with("life_seconds", life_seconds)
            .with("role", serving_role);
        let detail = format!("for {life_seconds} s");
        match serving_role {
            ServingRole::Active => invite.audited("invite", detail),
            ServingRole::Standby => invite.audited("member add-standby", detail).shown_as("invite --standby"),
        }
    },
        fn invite -> String { Answer::Invitation(text) => text };

    /// Removes a member permanently.
    RemoveMember(member: MemberId) = 4 => write(Base)
        .once()
        .guarded_by(GuardedAction::RemoveMember(*member))
        .with("member", member)
        .audited("member remove", member);

    /// Transfers the leadership to another member.
    StepDown {
        /// The new primary. The best candidate if None.
        to: Option<MemberId>,
    } = 5 => write(Base)
        .with_some("member", *to)
        .audited("step-down", to.map(|to| format!("to {to}")).unwrap_or_default());

    /// Asks a member to use its token again after it was replaced or repaired.
    Recover = 6 => local_write(Base).audited("recover", ""),
        fn recover -> Option<Vec<String>> { Answer::Findings(lines) => Some(lines), Answer::Done => None };

    /// Readmits a member to the in-sync set, regardless of the number of attempts.
    RecoverMember(member: MemberId) = 16 => write(Base)
        .once()
        .with("member", member)
        .audited("member recover", member)
        .shown_as("member readmit");

    /// Compares the token of every member with the replicated state, and waits for the result.
    Synchronize = 2 => read(Base).audited("synchronize", ""),
        fn synchronize -> Synchronized { Answer::Synchronized { rows, totals, more } => (rows, totals, more) };

    /// Sets an option of the group.
    SetOption(option: GroupOption) = 7 => write(option.feature())
        .once()
        .guarded_by(GuardedAction::of_option(*option))
        .with_all(AuditDetails::of_option(*option))
        .audited_by_fields("option set");

    /// Makes a member active or a standby member.
    SetServingRole {
        member: MemberId,
        serving_role: ServingRole,
    } = 15 => write(Base)
        .once()
        .with("member", member)
        .with("role", serving_role)
        .audited("member role", format!("{member} {serving_role}"))
        .shown_as(match serving_role {
            ServingRole::Active => "member activate",
            ServingRole::Standby => "member standby",
        });

    /// Sets a member's priority as primary.
    SetPriority {
        member: MemberId,
        /// The lowest value is preferred.
        priority: u8,
    } = 17 => write(Base)
        .once()
        .with("member", member)
        .with("priority", priority)
        .audited("member priority", format!("{member} {priority}"))
        .shown_as("member set-priority");

    /// Sets a member's share of the sources in service mode `distributed`.
    SetWeight {
        member: MemberId,
        /// Its weight. With 0, it gets calls only while no other member is healthy.
        weight: u32,
    } = 25 => write(Base)
        .once()
        .with("member", member)
        .with("weight", weight)
        .audited("member weight", format!("{member} {weight}"))
        .shown_as("member set-weight");

    /// Tells the member where another one is. It needs no quorum. The answer is Findings, with warnings.
    SetMemberAddress {
        /// The member that has moved.
        member: MemberId,
        /// Its `host:port`.
        address: String,
    } = 38 => local_write(Base)
        .in_conflict(true)
        .with("member", member)
        .with("address", address)
        .audited("member set-address", format!("{member} {address}")),
        fn set_member_address -> Vec<String> { Answer::Findings(lines) => lines };

    /// The copies of members that are running. It needs no quorum.
    Copies = 39 => diagnostic(Base),
        fn copies -> (bool, Vec<String>) { Answer::Copies { is_copy, findings } => (is_copy, findings) };

    /// Changes the cloning domains of the member at this socket. The answer is Findings, with warnings.
    // An operator can invite a member, so a domain of its own choice would give it the SMK. It needs no approval,
    // because a domain admits nobody without an invitation.
    ChangeDomain(change: DomainChange) = 33 => {
        let (action, name) = match change {
            DomainChange::Add { name, .. } => ("domain add", name),
            DomainChange::Remove(name) => ("domain remove", name),
        };
        local_write(Base).sent_by(Senders::LocalOperators).with("domain", name).audited(action, name)
    },
        fn change_domain -> Vec<String> { Answer::Findings(lines) => lines };

    /// Adds, replaces or removes a virtual address.
    ChangeAddress(change: AddressChange) = 27 =>
        write(Base).once().with_all(AuditDetails::of_address(change)).audited_by_fields("address");

    /// The virtual addresses as the member knows them, also without a quorum.
    Addresses = 28 => diagnostic(Base),
        fn addresses -> Vec<VirtualAddress> { Answer::Addresses(rows) => rows };
}}}
pub(crate) use client_requests;

impl AuditDetails {
    pub(crate) fn of_option(option: GroupOption) -> Self {
        let mut options = Options::default();
        options.set(option);
        let value = OPTIONS.iter().find(|row| row.name == option.name()).map(|row| (row.value)(&options));
        Self::default().with("option", option.name()).with_some("value", value)
    }

    pub(crate) fn of_address(change: &AddressChange) -> Self {
        let new = Self::default();
        match change {
            AddressChange::Remove(ip) => new.with("change", "remove").with("address", ip),
            AddressChange::Add(address) => new
                .with("change", "add")
                .with("address", address)
                .with("interface", &address.interface)
                .with_some("members", &address.order)
                .with("preempt", address.preempt)
                .with(
                    "without_quorum",
                    if address.without_quorum == WithoutQuorum::Take { "take" } else { "release" },
                ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientRequest;

    #[test]
    fn every_option_is_shown_as_an_operator_sets_it() {
        for row in OPTIONS {
            let value = (row.value)(&Options::default()).to_string();
            let request = ClientRequest::SetOption((row.parse)(&value).expect(row.name));
            assert_eq!(
                request.info().audit,
                Some(("option set", format!("option {}, value {value}", row.name)))
            );
        }
    }
}
