//! What operators ask about the members of a group, and what members ask each other.
//!
//! A change of the members is executed by the primary, and has an id, so that it can be repeated at the next primary.
//! What repairs a single member, such as a new token, address or cloning domain, is executed by the member that
//! receives it.

pub(crate) mod join; // requests of joining members
pub(crate) mod requests; // requests between members

use std::net::IpAddr;

use keyraft_core::domain::option_table::OPTIONS;
use keyraft_core::domain::{AddressChange, GroupOption, HostConfig, MemberId, Name, Options, WithoutQuorum};
use serde::{Deserialize, Serialize};

use crate::{AuditDetails, MemberRequest, Principal};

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

// Which process runs a member, and where.

/// What a member's process says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProcess {
    /// A random number, new at each start.
    pub id: u64,
    /// The `host:port` that its configuration advertises.
    pub address: String,
    /// Its machine's address, if the machine does not have the advertised one.
    pub machine_address: Option<String>,
    /// True if it knows that it is a copy.
    pub is_copy: bool,
}

/// A request between the processes of members. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum ProcessRequest {
    /// A request that is executed only if the receiver accepts the sender as its member's process.
    Call(MemberProcess, MemberRequest),
    /// Asks which process answers.
    Identify,
    /// The same, and asks whether the receiver accepts the sender.
    Introduce(MemberProcess),
}

/// Whether a process is accepted as its member. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessVerdict {
    /// It is.
    Accepted {
        /// The address at which it has answered, if any.
        reached_at: Option<String>,
    },
    /// It is not known yet whether another process runs the member.
    Pending,
    Copy {
        /// The address at which another process of the member answers.
        original_at: String,
    },
}

/// The answer to Identify and Introduce.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessReport {
    /// The process that answers.
    pub process: MemberProcess,
    /// Its verdict on the sender of Introduce. A copy has none.
    pub verdict: Option<ProcessVerdict>,
    /// The addresses at which it calls the members, then those from `member set-address`: up to two for each member.
    pub addresses: Vec<(MemberId, String)>,
    /// The copies that have called it recently, with their addresses.
    pub copies: Vec<(MemberId, String)>,
}

// Leases for virtual addresses.

/// A member asks the primary which addresses it may hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressLeaseRequest {
    /// The primary's term. It proves that the request was made after the election.
    pub term: u64,
    /// One for each address whose order has the member.
    pub offers: Vec<AddressOffer>,
}

/// What a member says about one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressOffer {
    pub ip: IpAddr,
    /// True if the member can hold it now.
    pub is_ready: bool,
    /// Its last lease.
    pub lease: LastLease,
}

/// A member's last lease for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastLease {
    /// It has used none.
    Unused,
    /// It holds the address under this lease.
    Valid(LeaseId),
    /// It held the address until its lease expired.
    Expired,
    /// Its machine no longer answers for the address, so this lease can end early.
    Released(LeaseId),
    /// It holds the address without a lease.
    WithoutQuorum,
}

/// Identifies the leases of one answer, so that a delayed release cannot end a later lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseId {
    /// The primary's term.
    pub term: u64,
    /// The number of the answer in this term.
    pub sequence: u64,
}

/// The primary's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressLeases {
    /// The id of these leases.
    pub id: LeaseId,
    /// The addresses that the member may hold. It releases all others.
    pub granted: Vec<IpAddr>,
    /// True if the member gets another address as soon as an earlier lease has ended.
    pub is_successor: bool,
}

/// The state of a virtual address at a member of its order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressState {
    /// The member holds it under a lease.
    Held,
    /// The member holds it without a lease, because no primary answers.
    HeldWithoutQuorum,
    /// The member can take it over.
    Ready,
    /// The member cannot hold it, for this reason.
    Unable(String),
}

impl AddressState {
    /// True if the member answers at the address.
    pub fn is_held(&self) -> bool {
        matches!(self, Self::Held | Self::HeldWithoutQuorum)
    }
}

// What members tell each other and operators about who serves which callers.

/// Whether a member uses keys. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceState {
    /// It serves as an active member.
    Active,
    /// It serves, because it hears no active member.
    TakenOver(ElectionRank),
    /// It could serve, but is on standby.
    Waiting(ElectionRank),
    /// It cannot serve: it is not in sync, has no lease, or its token has failed.
    Unable,
}

/// A member's place in the election order. The lowest is first. Each member states its own, so that two members
/// agree on their order even if one has missed the primary's last ranking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ElectionRank {
    /// True if an operator has made it a standby member.
    pub standby: bool,
    /// Its position in the primary's last ranking. 255 if it was no candidate, or has restarted since.
    pub position: u8,
    pub priority: u8,
    pub member: MemberId,
}

/// Entries of a source table, by the hash of their client's name.
pub type SourceBatch = Vec<([u8; 4], Vec<SourceEntry>)>;

/// An entry of a source table. Its times are relative, because the clocks of members may differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceEntry {
    /// The hash of the process's number.
    pub process: [u8; 4],
    /// The member that executes its calls.
    pub member: MemberId,
    /// The time since its first call, tenths of a second.
    pub age: u16,
    /// The time since its last call, tenths of a second.
    pub idle: u16,
}

/// The processes of one client for which a member has used keys recently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenProcesses {
    pub client: Principal,
    /// The number of each process, and the milliseconds since its last call.
    pub processes: Vec<(u64, u32)>,
}

/// Where the processes of one client are served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientProcesses {
    pub client: Principal,
    /// The number of processes whose last call each member has executed.
    pub processes: Vec<(MemberId, u32)>,
    /// The name of its host configuration.
    pub host_config: Option<Name>,
}

/// The answer to Callers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Callers {
    /// The clients that have used keys recently, by name.
    pub clients: Vec<ClientProcesses>,
    /// Their host configurations.
    pub host_configs: Vec<(Name, HostConfig)>,
}

/// A connected application that could use no other member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DependentApplication {
    pub client: Principal,
    /// The member that it is connected to.
    pub member: MemberId,
    pub why: Dependence,
}

/// Why an application could use no other member. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Dependence {
    /// It knows one socket.
    OneSocket,
    /// Its list has only this member's address, and is fixed: by a setting, or until its next call.
    FixedList,
    /// It knows one address, which may be a load balancer's, and is too old to use the group's list. Only
    /// members of release 0.3.0 serve and report such an application.
    OlderRelease,
    /// It uses the HTTP port, and no other member that is in sync has one.
    OneHttpPort,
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
