//! What a member knows that its group does not, after their histories have diverged.

use super::{ClientRole, LogIndex, MemberId, Name, ObjectClass, ObjectId, Principal, Role};
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A truncated SHA-256. It detects accidents: a member that lies about its history can do worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryDigest(pub [u8; 16]);

/// How far a member has applied the log, and what it has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The last applied entry.
    pub index: LogIndex,
    /// The digest at that index, and at the last mark of a term. None below feature level 8.
    pub digests: Option<(HistoryDigest, HistoryDigest)>,
}

/// The differences between a member's state and the group's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictReport {
    /// The objects, ascending by id within each kind of difference.
    pub objects: Vec<ConflictingObject>,
    /// What the group permits and the member does not. The member has revoked it, or the group has added it since.
    pub permissions: Vec<Permission>,
    /// The number of further differences, which are not listed.
    pub left_out: u64,
    /// False if it is not known where the histories diverge. Objects that both have may then be listed as created.
    pub is_exact: bool,
}

/// An object about which a member and its group disagree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictingObject {
    /// What only the member knows about it.
    pub difference: ObjectDifference,
    /// Its id: the group's if the member has deleted it, otherwise the member's.
    pub object: ObjectId,
    pub class: ObjectClass,
    pub partition: Name,
    /// Its label. None if it could not be read.
    pub label: Option<String>,
}

/// What only a member knows about an object. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum ObjectDifference {
    /// The group lacks it.
    Created,
    /// The group still has it.
    Deleted,
    /// Its attributes are newer, or its protection or partition differs.
    Changed,
}

/// Something that gives access to a group. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Permission {
    #[display("the member {_0}")]
    Member(MemberId),
    /// The certificate of an application.
    #[display("the certificate of the client '{_0}'")]
    Client(Name),
    /// The certificate of an operator.
    #[display("the certificate of the operator '{_0}'")]
    Operator(Name),
    /// The role of a client in a partition.
    #[display("the role {_2} of {} in the partition '{_1}'", _0.0)]
    Grant(Principal, Name, ClientRole),
    /// A PIN of a partition.
    #[display("the {_1} PIN of the partition '{_0}'")]
    Pin(Name, Role),
}

impl ConflictReport {
    /// One sentence for each difference.
    pub fn sentences(&self) -> Vec<String> {
        let object = |row: &ConflictingObject| {
            let ConflictingObject { difference, object, class, partition, label } = row;
            let label = label.as_ref().map(|label| format!("'{label}' ")).unwrap_or_default();
            let what = match difference {
                ObjectDifference::Created => "has",
                ObjectDifference::Deleted => "has deleted",
                ObjectDifference::Changed => "has changed",
            };
            format!("only this member {what} {label}({class}, id:{object}) in the partition '{partition}'")
        };
        let permission = |permission| {
            format!(
                "only the group accepts {permission}: revoke it again, unless it is newer than the rollback"
            )
        };
        let mut lines: Vec<_> = self.objects.iter().map(object).collect();
        lines.extend(self.permissions.iter().map(permission));
        if self.left_out > 0 {
            lines.push(format!("{} further differences are not listed", self.left_out));
        }
        if !self.is_exact {
            let text = "it is not known where the histories diverge: the group may have some of these objects, and \
                        deletions are not listed";
            lines.push(text.into());
        }
        if lines.is_empty() {
            lines.push("this member knows no object, deletion or revocation that the group lacks".into());
        }
        lines
    }
}

/// What has happened to a member whose history differs from the group's, and the way out. `named` has its name too.
pub fn conflict_advice(member: MemberId, named: &str, has_recovery_key: bool) -> String {
    let way_out = match has_recovery_key {
        true => {
            "On its machine, 'keyraft backup create FILE' saves its keys and lists what only it knows. Bring them into \
             the group with 'keyraft backup restore FILE --key KEY'."
        }
        false => {
            "On its machine, 'keyraft check' lists what only it knows. The group has no recovery key, so only one \
             history can be kept. To keep that member's, stop the others and run 'keyraft force-quorum' on its machine."
        }
    };
    // A group that has forgotten a member may have given its id to another one.
    format!(
        "the history of {named} conflicts with the group's, as after other members were restored from snapshots. It \
         serves nothing and keeps its data. {way_out} As long as the other members name this conflict, rotations and \
         purges wait, and 'keyraft member remove {member}' ends it by giving up that member's history"
    )
}

/// What to do if a member in conflict cannot read the group's state.
pub fn unlisted_differences(why: &str) -> String {
    format!(
        "this member cannot list the differences: {why}. Write a backup here and one at another member, and run \
         'keyraft backup list FILE --compare GROUP_FILE'"
    )
}
