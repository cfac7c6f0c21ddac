//! One line for each command.

use crate::{Authorship, Command, ObjectChange};
use std::fmt;

/// openraft requires Display and prints it, so it contains kinds and ids, never contents.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = self.entry_name();
        match self {
            Self::Bootstrap(b) => write!(f, "Bootstrap {}", b.group),
            Self::Invite { id, .. } => write!(f, "Invite {id}"),
            Self::Admit { info, .. } => write!(f, "Admit {}", info.name),
            Self::Announce { member, .. } => write!(f, "Announce {member}"),
            Self::RemoveMember { member } | Self::EndMembership { member, .. } => {
                write!(f, "{entry} {member}")
            }
            Self::ConfirmRevocations { members, up_to } => {
                write!(f, "{entry} up to {up_to} by {}", members.len())
            }
            Self::Issued(issuer, _, command) => write!(f, "{} by {}", command.0, issuer.who),
            Self::Once(request, command) => write!(f, "{} for {}", command.0, request.id),
            Self::EnterInSync { member } => write!(f, "EnterInSync {member}"),
            Self::ReachInSync { member, reached } => write!(f, "ReachInSync {member} {reached}"),
            Self::LeaveInSync { member, reason } => write!(f, "LeaveInSync {member} ({reason})"),
            Self::ReserveIds { member, count } => write!(f, "ReserveIds {count} for {member}"),
            Self::ChangeObjects {
                request,
                change:
                    ObjectChange::Create { objects, .. }
                    | ObjectChange::CreateRecorded { objects, .. }
                    | ObjectChange::CreatePrepared { objects, .. },
                ..
            } => {
                write!(f, "CreateObjects {}", request.id)?;
                objects.iter().try_for_each(|o| write!(f, " {}", o.content.object))
            }
            Self::ReleaseIds(ids) => write!(f, "{entry} {}", ids.len()),
            Self::Finalize { finalizations } => write!(f, "Finalize {}", finalizations.len()),
            Self::ChangeObjects { request, change: ObjectChange::Destroy(object, ..), .. } => {
                write!(f, "Remove {} {object}", request.id)
            }
            Self::ChangeObjects { request, change: ObjectChange::Remove { objects, .. }, .. } => {
                write!(f, "Remove {}", request.id)?;
                objects.iter().try_for_each(|o| write!(f, " {o}"))
            }
            Self::ChangeObjects { request, change: ObjectChange::Restore { deleted, .. }, .. } => {
                write!(f, "Restore {} {deleted:?}", request.id)
            }
            Self::ChangeObjects {
                request,
                change: ObjectChange::Value(_) | ObjectChange::Transact(_),
                ..
            } => {
                write!(f, "WriteValue {}", request.id)
            }
            Self::ChangeObjects { request, change: ObjectChange::Lease(change), .. } => {
                write!(f, "Lease {} {change:?}", request.id)
            }
            Self::ReleaseRecords(member, up_to) => write!(f, "{entry} of {member} up to {up_to}"),
            Self::RenewLease(_, lease) => write!(f, "{entry} {lease}"),
            Self::ExpireLeases(_, leases) => write!(f, "{entry} {}", leases.len()),
            Self::DropEarlierContents(partition) => write!(f, "{entry} {partition}"),
            Self::AgeKept { elapsed_ms, .. } => write!(f, "AgeKept {elapsed_ms} ms"),
            Self::SetOption(option) => write!(f, "SetOption {option:?}"),
            Self::ChangePin { author: Authorship::Checked(author), role, .. } => {
                write!(f, "ChangePin {role} in {} by {}", author.partition, author.who)
            }
            Self::ChangePin { role, .. } => write!(f, "{entry} {role}"),
            Self::ChangeObjects {
                request,
                change:
                    ObjectChange::Replace(object)
                    | ObjectChange::Restrict { object, .. }
                    | ObjectChange::RestrictProtected { object, .. },
                ..
            } => {
                write!(f, "Replace {} {}", request.id, object.content)
            }
            Self::AddClient { name, .. } | Self::AddOperator { name, .. } => write!(f, "{entry} {name}"),
            Self::Manage { request, change } => write!(f, "Manage {} {}", request.id, change.label()),
            Self::RemoveClient { name } => write!(f, "RemoveClient {name}"),
            Self::SetServingRole { member, serving_role } => {
                write!(f, "SetServingRole {member} {serving_role}")
            }
            Self::ChangeAddress(change) => write!(f, "ChangeAddress {change:?}"),
            Self::Rotation(change) => write!(f, "Rotation {change}"),
            Self::Upgrade(level) => write!(f, "{entry} {level}"),
            Self::RecordBackup(point) => write!(f, "RecordBackup {}", point.index),
            Self::RecordOrigins(origins) => write!(f, "RecordOrigins {}", origins.len()),
            Self::CountRetry { member } => write!(f, "CountRetry {member}"),
            Self::RequestReadmission { member } => write!(f, "RequestReadmission {member}"),
            Self::ReplaceAuthority(authority) => write!(f, "ReplaceAuthority {}", authority.generation),
            Self::ChangeKmipAuthority(change) => write!(f, "ChangeKmipAuthority {change}"),
            Self::Tokens(change) => write!(f, "{entry} {change}"),
            Self::Lock(change) => write!(f, "Lock {change}"),
            Self::Approval(_, change) => write!(f, "Approval {change}"),
            Self::MarkTerm(_) => f.write_str("MarkTerm"),
            Self::RetireLabels(_, labels) => write!(f, "RetireLabels {}", labels.len()),
            Self::MarkFormed => f.write_str("MarkFormed"),
            Self::SetWeight { member, weight } => write!(f, "SetWeight {member} {weight}"),
            Self::SetPriority { member, priority } => write!(f, "SetPriority {member} {priority}"),
            Self::ConfirmFence { member, since } => write!(f, "ConfirmFence {member} since {since}"),
            Self::CompareFailed { request, object, .. } => write!(f, "CompareFailed {} {object}", request.id),
        }
    }
}
