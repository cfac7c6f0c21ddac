//! How commands are encoded in the log. The bytes follow from the command alone, so a member passes on and hashes exactly
//! what it has read. Below level 4, the entries for objects and PINs name no author.

use crate::Authorship::{Checked, Scoped, Unchecked};
use crate::DeletionKind::Ordinary;
use crate::ObjectChange::{Create, Remove, Replace};
use crate::PinChange::{ClearAttempts, CountAttempt, Reencrypt, Set};
use crate::{
    Command, DeletionKind, FinalizationResult, KmipAuthorityChange, LeaseChange, LockChange, ObjectChange,
    PinChange, RotationChange, State, ValueStep,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::{self, *};
use keyraft_core::domain::MissingFeature;
use serde::de::{EnumAccess, Error as _, VariantAccess, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// The fields of a row, however it lists them.
macro_rules! fields {
    (($($field:ident),+)) => { ($($field,)+) };
    ({ $($field:ident),* }) => { ($($field,)*) };
}

/// The command of a row, as a pattern or as an expression.
macro_rules! command {
    ($name:ident $fields:tt) => { Command::$name $fields };
    ($name:ident $fields:tt [$($command:tt)+]) => { Command::$($command)+ };
}

/// What no row matches.
macro_rules! unwritable {
    () => {
        Command::ChangeObjects { author: Unchecked(_), .. }
            | Command::ChangePin { author: Unchecked(_) | Scoped(..), .. }
    };
}

/// Each row has an entry's number, its name, its fields in their order, the command if that differs, and what a group
/// needs before it is proposed. A command without a row does not compile.
macro_rules! log_format {
    ($($number:literal $name:ident $fields:tt $(as $command:tt)? needs $feature:expr;)+) => {
        #[allow(unused_variables, reason = "few rows depend on their fields")]
        impl Command {
            /// What the group needs before this command is proposed. Members without it cannot decode the command.
            pub fn feature(&self) -> Feature {
                match self {
                    $(command!($name $fields $($command)?) => $feature,)+
                    unwritable!() => Base,
                }
            }

            pub(crate) fn entry_name(&self) -> &'static str {
                match self {
                    $(command!($name $fields $($command)?) => stringify!($name),)+
                    unwritable!() => "Unwritable",
                }
            }
        }

        /// Shows the entry as the log has it.
        impl fmt::Debug for Command {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.entry_name())?;
                match self {
                    $(command!($name $fields $($command)?) => fmt::Debug::fmt(&fields!($fields), f),)+
                    unwritable!() => Ok(()),
                }
            }
        }

        impl Serialize for Command {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self {
                    $(command!($name $fields $($command)?) => {
                        serializer.serialize_newtype_variant("Command", $number, stringify!($name), &fields!($fields))
                    })+
                    unwritable!() => Err(S::Error::custom("the log has no entry for this change without an author")),
                }
            }
        }

        impl<'de> Visitor<'de> for Rows {
            type Value = Command;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a command")
            }

            fn visit_enum<A: EnumAccess<'de>>(self, entry: A) -> Result<Command, A::Error> {
                let (number, content) = entry.variant::<u32>()?;
                match number {
                    $($number => content.newtype_variant().map(|fields!($fields)| command!($name $fields $($command)?)),)+
                    _ => Err(A::Error::custom(format_args!("command {number} is from a newer release"))),
                }
            }
        }
    };
}

log_format! {
    0 Bootstrap(bootstrap) needs Base;
    1 Invite { id, secret_hash, expires, at, serving_role } needs Base;
    2 Admit { invite, at, info } needs info.profile.feature();
    3 Announce { member, info } needs info.profile.feature();
    4 RemoveMember { member } needs Base;
    5 EnterInSync { member } needs Base;
    6 ReachInSync { member, reached } needs Base;
    7 LeaveInSync { member, reason } needs Base;
    8 ReserveIds { member, count } needs Base;
    9 CreateObjects(request, objects)
        as [ChangeObjects { request, record: None, author: Unchecked(None), change: Create { objects, protected: false } }] needs Base;
    10 Finalize { finalizations } needs Base;
    11 Remove(request, objects)
        as [ChangeObjects { request, record: None, author: Unchecked(None), change: Remove { objects, at: UnixMillis(0), kind: Ordinary } }] needs Base;
    12 SetOption(option) needs option.feature();
    13 SetPin(role, hash, follows, by)
        as [ChangePin { author: Unchecked(None), role, change: Set { hash, follows, by } }] needs Base;
    14 CountPinAttempt(who, role, attempt, tag)
        as [ChangePin { author: Unchecked(Some(who)), role, change: CountAttempt(attempt, tag) }] needs Base;
    15 ClearPin(who, role)
        as [ChangePin { author: Unchecked(Some(who)), role, change: ClearAttempts }] needs Base;
    16 Replace(request, object)
        as [ChangeObjects { request, record: None, author: Unchecked(None), change: Replace(object) }] needs Base;
    17 AddClient(name, tls)
        as [AddClient { name, tls, host_config: None }] needs Base;
    18 RemoveClient { name } needs Base;
    19 SetServingRole { member, serving_role } needs Base;
    20 CountRetry { member } needs Base;
    21 RequestReadmission { member } needs Base;
    22 SetPriority { member, priority } needs Base;
    23 ConfirmFence { member, since } needs Base;
    24 CompareFailed { request, object, version } needs Base;
    25 Manage { request, change } needs change.feature();
    26 AddBoundClient(name, tls, config)
        as [AddClient { name, tls, host_config: Some(config) }] needs Base;
    27 AddOperator(name, tls)
        as [AddOperator { name, tls, is_read_only: false }] needs Base;
    28 SetWeight { member, weight } needs Base;
    29 ChangeAddress(change) needs Base;
    30 Rotation(change) needs change.feature();
    31 ReplaceAuthority(authority) needs Base;
    32 ReencryptPin(role, version, hash)
        as [ChangePin { author: Unchecked(None), role, change: Reencrypt(version, hash) }] needs Base;
    33 RaiseFeatureLevel(level)
        as [Upgrade(level)] needs Base;
    34 ChangeObjects(request, author, change)
        as [ChangeObjects { request, record: None, author: Checked(author), change }] needs change.feature();
    35 RecordBackup(point) needs Base;
    36 RecordOrigins(origins) needs Base;
    37 AddReadOnlyOperator(name, tls)
        as [AddOperator { name, tls, is_read_only: true }] needs Base;
    38 AgeKept { since, elapsed_ms } needs Base;
    39 ChangePin(author, role, change)
        as [ChangePin { author: Checked(author), role, change }] needs Base;
    40 ChangeKmipAuthority(change) needs Base;
    41 Lock(change) needs Base;
    42 MarkTerm(random) needs Base;
    43 MarkFormed {} needs Base;
    44 Approval(at, change) needs change.feature();
    45 RetireLabels(author, labels) needs Retirements;
    46 EndMembership { member, has_stopped, join_secret } needs Finality;
    47 ConfirmRevocations { members, up_to } needs Finality;
    48 Once(request, command) needs Finality;
    49 Issued(issuer, request, command) needs ClientOrigins;
    50 RenewLease(author, lease) needs Transactions;
    51 ExpireLeases(at, leases) needs Transactions;
    52 DropEarlierContents(partition) needs Transactions;
    53 Tokens(change) needs AccessTokens;
    54 ChangeWithinScope(request, author, decided, change)
        as [ChangeObjects { request, record: None, author: Scoped(author, decided), change }] needs Scopes;
    55 ChangeWithRecord(request, author, change, record)
        as [ChangeObjects { request, record: Some(record), author: Checked(author), change }] needs AuditInEntries;
    56 ChangeWithinScopeWithRecord(request, author, decided, change, record)
        as [ChangeObjects { request, record: Some(record), author: Scoped(author, decided), change }] needs AuditInEntries;
    57 ReleaseRecords(member, up_to) needs AuditInEntries;
    58 ReleaseIds(ids) needs PreparedCreations;
}

keyraft_core::released_variants! {
    DeletionKind: Ordinary | Forced | Manual;
    FinalizationResult: Done | Aborted;
    KmipAuthorityChange: Create | Activate | Reencrypt;
    LeaseChange: Grant | End;
    LockChange: Init | Report | Accept | Begin | Install | Received | End | RetireTransportKey | SetTransportKey
        | Closed | Erased | InstallForNewKeys;
    PinChange: Set | SetKeepingOld | CountDown | Reencrypt | CountAttempt | ClearAttempts | ForgetAttempt;
    ValueStep: Put | Delete | Absent | Edit;
}

struct Rows;

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Command", &[], Rows)
    }
}

impl ObjectChange {
    fn feature(&self) -> Feature {
        match self {
            Create { .. } | Replace(_) | Remove { .. } | Self::Restore { .. } | Self::Restrict { .. } => Base,
            Self::Destroy(..) | Self::CreateRecorded { .. } | Self::Value(_) => Base,
            Self::RestrictProtected { .. } => ProtectedRestrictions,
            Self::Transact(_) | Self::Lease(_) => Transactions,
            Self::CreatePrepared { .. } => PreparedCreations,
        }
    }
}

impl RotationChange {
    fn feature(&self) -> Feature {
        match self {
            Self::Install(_)
            | Self::Deliver { .. }
            | Self::Confirm { .. }
            | Self::Rewrap(_)
            | Self::Retire(_)
            | Self::StartSchedule(_)
            | Self::SetRecoveryKeys(_) => Base,
            Self::CountUses(_) => KeyUses,
        }
    }
}

impl State {
    /// A command in the form that all members of this group can decode. Every proposal passes through here.
    ///
    /// # Errors
    /// It has no such form.
    pub fn decodable(&self, command: Command) -> Result<Command, MissingFeature> {
        let command = match command {
            Command::EndMembership { member, .. } if !self.supports(Finality) => {
                Command::RemoveMember { member }
            }
            Command::Once(request, command) => {
                return Ok(self.decodable(*command.0)?.once(self.supports(Finality).then_some(request)));
            }
            command => command,
        };
        // These have the same bytes at every level. Only they are proposed while a group awaits its upgrade.
        let prepares_upgrade = matches!(
            command,
            Command::Announce { .. }
                | Command::RemoveMember { .. }
                | Command::RemoveClient { .. }
                | Command::Upgrade(_)
        );
        match command.feature() {
            Base if prepares_upgrade || self.group.is_none() => Ok(command),
            feature => self.require(feature).map(|()| command),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{apply, change_pin, group_of_three, pin_hash, request_context};
    use crate::{Author, CommandResult, Rejection};
    use keyraft_core::codec;
    use keyraft_core::domain::{PartitionId, Principal, Role};

    /// An entry can be proposed before an upgrade, and applied after it.
    #[test]
    fn entry_without_an_author_checks_no_role_and_knows_no_old_pin() {
        let mut state = group_of_three();
        let by_operator =
            |change| Command::of_pin(Author::operator(PartitionId::DEFAULT), Role::User, change);
        apply(&mut state, by_operator(Set { hash: Some(pin_hash("old")), follows: 0, by: None }));
        apply(
            &mut state,
            by_operator(PinChange::SetKeepingOld { hash: Some(pin_hash("new")), follows: 1, seconds: 9 }),
        );
        let reencrypt = || Reencrypt(1, pin_hash("old"));
        let refused = CommandResult::Rejected(Rejection::PinChanged(Role::User));
        assert_eq!(apply(&mut state, change_pin(None, Role::User, reencrypt())), refused);
        assert_eq!(apply(&mut state, by_operator(reencrypt())), CommandResult::Applied);

        let removed = Author { who: Principal("client:web".into()), partition: PartitionId::DEFAULT };
        let attempt = || CountAttempt(request_context(1, 1, 1, 0).id, [0; 16]);
        assert!(matches!(
            apply(&mut state, Command::of_pin(removed.clone(), Role::User, attempt())),
            CommandResult::Rejected(Rejection::Partition(_))
        ));
        let unchecked = change_pin(Some(removed.who), Role::User, attempt());
        assert_eq!(apply(&mut state, unchecked), CommandResult::PinAttempts(1));
    }

    #[test]
    fn unknown_command_is_refused() {
        let error = codec::decode::<Command>(&[1, 250], 9).expect_err("is refused").to_string();
        assert!(error.contains("command 250 is from a newer release"), "{error}");
    }
}
