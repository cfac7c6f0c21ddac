//! How commands are encoded in the log. The bytes follow from the command alone, so a member passes on and hashes exactly
//! what it has read. A group without partitions has entries of its own for objects and PINs, which name no author.

use crate::Authorship::{Checked, Unchecked};
use crate::DeletionKind::Ordinary;
use crate::ObjectChange::{Create, Remove, Replace, Restore, Restrict};
use crate::PinChange::{ClearAttempts, CountAttempt, Reencrypt, Set};
use crate::{
    Command, DeletionKind, FinalizationResult, KmipAuthorityChange, LockChange, NewObject, ObjectChange,
    PinChange, RotationChange, State,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::{self, *};
use keyraft_core::domain::MissingFeature;
use keyraft_core::limits::OBJECTS_PER_REQUEST_MAX;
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
        Command::ChangeObjects { author: Unchecked(_), .. } | Command::ChangePin { author: Unchecked(_), .. }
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
    7 LeaveInSync { member, reason } needs reason.feature();
    8 ReserveIds { member, count } needs Base;
    9 CreateObjects(request, objects)
        as [ChangeObjects { request, author: Unchecked(None), change: Create { objects, protected: false } }] needs batch_or(Base, objects);
    10 Finalize { finalizations } needs Base;
    11 Remove(request, objects)
        as [ChangeObjects { request, author: Unchecked(None), change: Remove { objects, at: UnixMillis(0), kind: Ordinary } }] needs Base;
    12 SetOption(option) needs option.feature();
    13 SetPin(role, hash, follows, by)
        as [ChangePin { author: Unchecked(None), role, change: Set { hash, follows, by } }] needs Base;
    14 CountPinAttempt(who, role, attempt, tag)
        as [ChangePin { author: Unchecked(Some(who)), role, change: CountAttempt(attempt, tag) }] needs Base;
    15 ClearPin(who, role)
        as [ChangePin { author: Unchecked(Some(who)), role, change: ClearAttempts }] needs Base;
    16 Replace(request, object)
        as [ChangeObjects { request, author: Unchecked(None), change: Replace(object) }] needs Base;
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
        as [ChangeObjects { request, author: Checked(author), change }] needs change.feature();
    35 RecordBackup(point) needs BackupRecords;
    36 RecordOrigins(origins) needs BackupRecords;
    37 AddReadOnlyOperator(name, tls)
        as [AddOperator { name, tls, is_read_only: true }] needs ReadOnlyOperators;
    38 AgeKept { since, elapsed_ms } needs Partitions;
    39 ChangePin(author, role, change)
        as [ChangePin { author: Checked(author), role, change }] needs Partitions;
    40 ChangeKmipAuthority(change) needs KmipAuthority;
    41 Lock(change) needs change.feature();
    42 MarkTerm(random) needs Histories;
    43 MarkFormed {} needs Formation;
    44 Approval(at, change) needs change.feature();
    45 RetireLabels(author, labels) needs Retirements;
    46 EndMembership { member, has_stopped, join_secret } needs Finality;
    47 ConfirmRevocations { members, up_to } needs Finality;
    48 Once(request, command) needs Finality;
    49 Issued(issuer, request, command) needs ClientOrigins;
}

keyraft_core::released_variants! {
    DeletionKind: Ordinary | Forced | Manual;
    FinalizationResult: Done | Aborted;
    KmipAuthorityChange: Create | Activate | Reencrypt;
    PinChange: Set | SetKeepingOld | CountDown | Reencrypt | CountAttempt | ClearAttempts | ForgetAttempt;
}

struct Rows;

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Command", &[], Rows)
    }
}

fn batch_or(feature: Feature, objects: &[NewObject]) -> Feature {
    if objects.len() > OBJECTS_PER_REQUEST_MAX { Batches } else { feature }
}

impl ObjectChange {
    fn feature(&self) -> Feature {
        match self {
            Create { objects, .. } => batch_or(Partitions, objects),
            Replace(_) | Remove { .. } | Restore { .. } => Partitions,
            Restrict { .. } => Erasure,
            ObjectChange::RestrictProtected { .. } => ProtectedRestrictions,
            ObjectChange::Destroy(..) => Tombstones,
            ObjectChange::CreateRecorded { .. } => Feature::Auditing,
            ObjectChange::Value(_) => Values,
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
            | Self::StartSchedule(_) => Base,
            Self::SetRecoveryKeys(_) => RecoveryKeys,
            Self::CountUses(_) => KeyUses,
        }
    }
}

impl LockChange {
    fn feature(&self) -> Feature {
        match self {
            Self::Init(..)
            | Self::Report(..)
            | Self::Accept(_)
            | Self::Begin(..)
            | Self::Install { .. }
            | Self::Received(_)
            | Self::End(_)
            | Self::RetireTransportKey(_)
            | Self::SetTransportKey(..)
            | Self::Closed(_) => LockedGroups,
            Self::Erased(..) => Erasure,
            Self::InstallForNewKeys { .. } => RecoveryKeys,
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
            Command::ChangeObjects { request, author, change: Restrict { object, .. } }
                if !self.supports(Erasure) =>
            {
                Command::ChangeObjects { request, author, change: Replace(object) }
            }
            Command::EndMembership { member, .. } if !self.supports(Finality) => {
                Command::RemoveMember { member }
            }
            Command::Once(request, command) => {
                return Ok(self.decodable(*command.0)?.once(self.supports(Finality).then_some(request)));
            }
            command => command,
        };
        let command = if self.supports(Partitions) { command } else { without_author(command) };
        self.require(command.feature()).map(|()| command)
    }
}

/// The same change in a group without partitions, if such a group can make it.
fn without_author(command: Command) -> Command {
    match command {
        Command::ChangeObjects { request, author: Checked(author), change }
            if author.partition.is_default() =>
        {
            let (author, change) = match change {
                Create { protected: false, .. } | Replace(_) => (Unchecked(None), change),
                Remove { objects, .. } => {
                    (Unchecked(None), Remove { objects, at: UnixMillis(0), kind: Ordinary })
                }
                _ => (Checked(author), change),
            };
            Command::ChangeObjects { request, author, change }
        }
        Command::ChangePin { author: Checked(author), role, change } if author.partition.is_default() => {
            let author = match change {
                Set { .. } | Reencrypt(..) => Unchecked(None),
                CountAttempt(..) | ClearAttempts => Unchecked(Some(author.who)),
                _ => Checked(author),
            };
            Command::ChangePin { author, role, change }
        }
        command => command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{apply, group_of_three, object, pin_hash, request_context};
    use crate::{Author, CommandResult, Rejection};
    use keyraft_core::codec;
    use keyraft_core::domain::{
        ContentKey, Generation, ObjectClass, ObjectId, PartitionId, Principal, Role, Version,
    };

    fn group(feature: Feature) -> State {
        State { feature_level: feature.level(), ..group_of_three() }
    }

    #[test]
    fn proposal_becomes_the_entry_of_the_groups_level_or_is_refused() {
        let content = ContentKey { object: ObjectId(1), version: Version(1), generation: Generation(1) };
        let (new, request) = (object(content, ObjectClass::Data), request_context(1, 1, 1, 0));
        let author = |partition| Author { who: Principal("uid:5".into()), partition: PartitionId(partition) };
        let objects = |change| Command::of_objects(request, author(0), change);
        let pin = |change| Command::of_pin(author(0), Role::User, change);
        let create = |count, protected| objects(Create { objects: vec![new.clone(); count], protected });
        let remove = Remove { objects: vec![ObjectId(1)], at: UnixMillis(9), kind: DeletionKind::Manual };
        let restrict = objects(Restrict { object: new.clone(), locks: true });
        let (of_objects, of_pin) = (Some("ChangeObjects"), Some("ChangePin"));
        for (command, entries) in [
            (create(2, false), [Some("CreateObjects"), of_objects]),
            (create(1, true), [None, of_objects]),
            (create(3, false), [None, None]),
            (objects(remove.clone()), [Some("Remove"), of_objects]),
            (Command::of_objects(request, author(1), remove), [None, of_objects]),
            (restrict.clone(), [Some("Replace"), of_objects]),
            (pin(Set { hash: None, follows: 0, by: None }), [Some("SetPin"), of_pin]),
            (pin(Reencrypt(1, pin_hash("h"))), [Some("ReencryptPin"), of_pin]),
            (pin(CountAttempt(request.id, [0; 16])), [Some("CountPinAttempt"), of_pin]),
            (pin(ClearAttempts), [Some("ClearPin"), of_pin]),
            (pin(PinChange::ForgetAttempt(request.id)), [None, of_pin]),
        ] {
            let proposed = [Places, Partitions].map(|feature| group(feature).decodable(command.clone()).ok());
            assert_eq!(
                proposed.each_ref().map(|entry| entry.as_ref().map(Command::entry_name)),
                entries,
                "{command}"
            );
            for entry in proposed.into_iter().flatten() {
                assert_eq!(codec::decode(&codec::encode(&entry).expect("encodes"), 999), Ok(entry));
            }
        }
        assert_eq!(group(LockedGroups).decodable(restrict.clone()), Ok(objects(Replace(new.clone()))));
        assert_eq!(group(Erasure).decodable(restrict.clone()), Ok(restrict));
    }

    /// An entry can be proposed before an upgrade, and applied after it.
    #[test]
    fn entry_without_an_author_checks_no_role_and_knows_no_old_pin() {
        let mut state = group(Partitions);
        let by_operator =
            |change| Command::of_pin(Author::operator(PartitionId::DEFAULT), Role::User, change);
        apply(&mut state, by_operator(Set { hash: Some(pin_hash("old")), follows: 0, by: None }));
        apply(
            &mut state,
            by_operator(PinChange::SetKeepingOld { hash: Some(pin_hash("new")), follows: 1, seconds: 9 }),
        );
        let reencrypt = by_operator(Reencrypt(1, pin_hash("old")));
        let refused = CommandResult::Rejected(Rejection::PinChanged(Role::User));
        assert_eq!(apply(&mut state, without_author(reencrypt.clone())), refused);
        assert_eq!(apply(&mut state, reencrypt), CommandResult::Applied);

        let removed = Author { who: Principal("client:web".into()), partition: PartitionId::DEFAULT };
        let attempt =
            Command::of_pin(removed, Role::User, CountAttempt(request_context(1, 1, 1, 0).id, [0; 16]));
        assert!(matches!(
            apply(&mut state, attempt.clone()),
            CommandResult::Rejected(Rejection::Partition(_))
        ));
        assert_eq!(apply(&mut state, without_author(attempt)), CommandResult::PinAttempts(1));
    }

    #[test]
    fn unknown_command_is_refused() {
        let error = codec::decode::<Command>(&[1, 250], 9).expect_err("is refused").to_string();
        assert!(error.contains("command 250 is from a newer release"), "{error}");
    }
}
