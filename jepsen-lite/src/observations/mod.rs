//! The requests that observe members, and their events: the primary, the in-sync set, whether a key is usable
//! at each member, and the state of each at the end. Pure, and equal for all types of runs.

mod probe_queue; // selects the keys that are used at a member

pub use probe_queue::{KeyEvent, ProbeQueue};

use crate::edn::Value;
use crate::history::{Event, Function};
use crate::workload::{CallResult, Outcome, split_id};
use cryptoki_sys::CKM_AES_ECB;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::domain::{
    AttributeType, Attributes, LogIndex, Mechanism, MemberId, ObjectClass, ObjectId, UseKind,
};
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, GroupStatus, ObjectRow, SecretBytes};
use std::fmt::Write as _;

/// The input for comparing keys.
const PLAINTEXT: &[u8; 16] = b"keyraft's proof.";
/// A member's error for a key that is missing in its token: the text of `TokenError::Missing`. The kind of the
/// error is the same as for a member that is not in sync, so only the text distinguishes them.
const MISSING_IN_TOKEN: &str = "the token does not have object";

/// The result of using a key at one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyUseResult {
    /// Success with this output.
    Output(Vec<u8>),
    /// The key does not exist. This answer is based on the read index.
    Absent,
    /// The member knows the key, but its token does not have it.
    MissingInToken,
    /// The member leaves the use of keys to an active one.
    Standby,
    /// Unknown.
    NoAnswer(String),
}

impl KeyUseResult {
    /// Uses a key.
    pub async fn of<R: SendRequest>(objects: &ObjectClient<R>, object: i64) -> Self {
        let object = ObjectId(u64::try_from(object).unwrap_or(0));
        let (mechanism, data) = (Mechanism::plain(CKM_AES_ECB), SecretBytes(PLAINTEXT.to_vec().into()));
        let used = objects.use_key(object, UseKind::Encrypt, mechanism, data).await;
        Self::from_answer(used.map(|(output, _)| output))
    }

    fn from_answer(answer: Result<SecretBytes, ApiError>) -> Self {
        match answer {
            Ok(output) => Self::Output(output.0.to_vec()),
            Err(failure) if failure.kind == FailureKind::NotFound => Self::Absent,
            Err(failure) if failure.kind == FailureKind::Standby => Self::Standby,
            Err(failure) if failure.message.contains(MISSING_IN_TOKEN) => Self::MissingInToken,
            Err(failure) => Self::NoAnswer(failure.to_string()),
        }
    }

    /// The output, or why the request has to be repeated.
    ///
    /// # Errors
    /// There is no output.
    pub fn into_output(self) -> Result<Vec<u8>, String> {
        match self {
            Self::Output(output) => Ok(output),
            Self::Absent => Ok(b"absent".to_vec()),
            Self::MissingInToken => Err(MISSING_IN_TOKEN.into()),
            Self::Standby => Err("it is on standby".into()),
            Self::NoAnswer(why) => Err(why),
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Output(_) => "ok",
            Self::Absent => "absent",
            Self::MissingInToken => "lacking",
            Self::Standby => "standby",
            Self::NoAnswer(_) => "silent",
        }
    }
}

/// The objects of the group, as one member has them. They are not changed, so the client needs no random
/// number.
pub fn objects_at<R: SendRequest>(requests: R, member: MemberId) -> ObjectClient<R> {
    ObjectClient::new(requests, 0).at(Some(member))
}

/// All objects but the values, which have their own checkers.
///
/// # Errors
/// The member does not answer.
pub async fn list_keys<R: SendRequest>(objects: &ObjectClient<R>) -> Result<Vec<ObjectRow>, String> {
    let (rows, _) =
        objects.list(&Attributes::new(), usize::MAX).await.map_err(|failure| failure.to_string())?;
    Ok(rows.into_iter().filter(|row| row.class != ObjectClass::Data).collect())
}

/// Refuses the answers that an isolated member has marked as stale.
struct Current<R>(R);

impl<R: SendRequest> SendRequest for Current<R> {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        match self.0.send(request).await? {
            Answer::Operator { reply, .. } if reply.may_be_stale => {
                Err(ApiError::new(FailureKind::NoQuorum, "only a member that is behind has answered"))
            }
            answer => Ok(answer),
        }
    }
}

/// Reads the number of a register. The search confirms the read index, and older attributes after it are marked as
/// stale. A read that failed had no effect.
pub async fn read_register<R: SendRequest>(requests: R, key: i64) -> Outcome {
    let objects = ObjectClient::new(Current(requests), 0);
    let object = ObjectId(u64::try_from(key).unwrap_or(0));
    let row = async {
        let after = Some(ObjectId(object.0.saturating_sub(1)));
        let (found, _) = objects.find(&Attributes::new(), after).await?;
        if found.first() == Some(&object) { objects.read(object).await.map(Some) } else { Ok(None) }
    };
    match row.await {
        Ok(Some(row)) => {
            Outcome::Done(CallResult::Number(split_id(&text(&row, AttributeType::ID)).1.parse().ok()))
        }
        Ok(None) => Outcome::Absent,
        Err(failure) if failure.kind == FailureKind::NotFound => Outcome::Absent,
        Err(failure) => Outcome::NotExecuted(failure.message),
    }
}

/// True if a member is in sync according to this status.
pub fn is_in_sync(status: &GroupStatus, member: MemberId) -> bool {
    status.members.iter().any(|row| row.member == member && row.in_sync)
}

/// The required answer of every member if the group is healthy.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryCriteria {
    /// The number of members in sync.
    pub members: usize,
    /// The maximum number of pending objects.
    pub max_pending: u64,
    /// The minimum applied index.
    pub min_applied: LogIndex,
}

/// The index that a member has applied, if its answer is as required and contains a primary.
///
/// # Errors
/// Describes what is missing.
pub fn check_recovered(
    index: usize,
    status: &GroupStatus,
    criteria: RecoveryCriteria,
) -> Result<LogIndex, String> {
    let in_sync = status.members.iter().filter(|member| member.in_sync).count();
    let members = criteria.members;
    let all = in_sync == members && status.members.len() == members;
    let (pending, primary) = (status.pending, status.primary);
    if !all || pending > criteria.max_pending || primary.is_none() {
        return Err(format!(
            "member {index} sees {in_sync} of {members} in sync, {pending} pending, primary {primary:?}"
        ));
    }
    if status.smk.is_rotating() {
        return Err(format!("member {index} sees an unfinished rotation: {:?}", status.smk));
    }
    if status.applied < criteria.min_applied {
        return Err(format!(
            "member {index} is behind: at {}, and another at {}",
            status.applied, criteria.min_applied
        ));
    }
    Ok(status.applied)
}

/// The index that all members have applied, if two consecutive answers of [`check_recovered`] are equal.
///
/// # Errors
/// The group was not healthy, or the index changed.
pub fn check_unchanged(
    before: Result<LogIndex, String>,
    after: Result<LogIndex, String>,
) -> Result<LogIndex, String> {
    let (before, after) = (before?, after?);
    if before == after {
        return Ok(after);
    }
    Err(format!("the log grows, from {before} to {after}, and no client sends requests"))
}

/// Why an observation between two such answers is invalid. None if it is valid.
pub fn change_between(before: Result<LogIndex, String>, after: Result<LogIndex, String>) -> Option<String> {
    let before = before.map_err(|why| format!("before the comparison: {why}"));
    let after = after.map_err(|why| format!("after the comparison: {why}"));
    check_unchanged(before, after).err()
}

fn number(number: u64) -> Value {
    Value::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

/// The event for a member's view of the group. `index_of` returns the index of a member.
pub fn status_event(
    index: usize,
    status: &GroupStatus,
    snapshot: bool,
    index_of: impl Fn(MemberId) -> Option<usize>,
) -> Event {
    let primary = status.primary.and_then(&index_of);
    let in_sync = status.members.iter().filter(|row| row.in_sync);
    let in_sync = in_sync.filter_map(|row| index_of(row.member)).map(|index| index as i64);
    let value = Value::map([
        ("member", number(index as u64)),
        ("term", number(status.term)),
        ("primary", primary.map_or(Value::Nil, |primary| number(primary as u64))),
        ("leads", Value::Bool(primary == Some(index))),
        ("in-sync", Value::numbers(in_sync)),
        ("applied", number(status.applied.0)),
        ("snapshots", number(u64::from(snapshot))),
    ]);
    Event::nemesis(Function::MemberStatus, value)
}

/// The event for the use of a key at a member, with its in-sync state before and after.
pub fn probe_event(
    function: Function,
    index: usize,
    object: i64,
    (before, used, after): (bool, &KeyUseResult, bool),
) -> Event {
    let value = Value::map([
        ("object", Value::Int(object)),
        ("member", number(index as u64)),
        ("in-sync-before", Value::Bool(before)),
        ("in-sync-after", Value::Bool(after)),
        ("result", Value::keyword(used.name())),
    ]);
    Event::nemesis(function, value)
}

/// The event for a member's process that has exited by itself. `excused` is true if its disk or token left no
/// alternative.
pub fn exit_event(index: usize, why: String, excused: bool) -> Event {
    let value = Value::map([
        ("member", number(index as u64)),
        ("why", Value::Text(why)),
        ("excused", Value::Bool(excused)),
    ]);
    Event::nemesis(Function::ProcessExit, value)
}

/// The event for a member's list at the end.
pub fn list_event(index: usize, rows: &[ObjectRow]) -> Event {
    let keys = rows.iter().map(|row| {
        let (tag, _) = split_id(&text(row, AttributeType::ID));
        let label = Value::Text(text(row, AttributeType::LABEL));
        Value::List(vec![number(row.object.0), Value::Text(tag), label])
    });
    let value = Value::map([("member", number(index as u64)), ("objects", Value::List(keys.collect()))]);
    Event::nemesis(Function::KeyList, value)
}

/// The event for a member's output with a key.
pub fn output_event(index: usize, object: i64, output: &[u8]) -> Event {
    let mut digest = String::new();
    for byte in output {
        // Writing to a String cannot fail.
        let _ = write!(digest, "{byte:02x}");
    }
    let value = Value::map([
        ("member", number(index as u64)),
        ("object", Value::Int(object)),
        ("digest", Value::Text(digest)),
    ]);
    Event::nemesis(Function::KeyOutput, value)
}

/// An attribute as text.
pub fn text(row: &ObjectRow, attribute: AttributeType) -> String {
    String::from_utf8_lossy(row.bytes(attribute).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ClusterEpoch, GroupId, Options, ServingRole};
    use keyraft_protocol::MemberStatus;
    use keyraft_token::TokenError;

    /// Member 1's status of a group of two.
    fn status(in_sync: u64, pending: u64, primary: Option<u64>, applied: u64) -> GroupStatus {
        let row = |id: u64| MemberStatus {
            domains: Vec::new(),
            member: MemberId(id),
            name: String::new(),
            address: String::new(),
            voter: true,
            in_sync: id <= in_sync,
            reason: None,
            reached: None,
            token: String::new(),
            cannot: Vec::new(),
            serving_role: ServingRole::Active,
            awaits_operator: false,
            has_sealed_pin: false,
            has_private_recovery_key: false,
            priority: 0,
            weight: 1,
            release: keyraft_core::domain::Release::BUILT,
        };
        GroupStatus {
            answered_by: MemberId(1),
            group: GroupId([0; 8]),
            epoch: ClusterEpoch(0),
            label: String::new(),
            primary: primary.map(MemberId),
            term: 1,
            applied: LogIndex(applied),
            objects: 0,
            pending,
            options: Options::default(),
            members: [1, 2].map(row).to_vec(),
            user_pin: false,
            so_pin: false,
            recovery: Vec::new(),
            smk: Default::default(),
            leader_changes: 0,
            feature_level: Default::default(),
            has_newer_values: false,
            absent_machines: Vec::new(),
            suspended_clients: Vec::new(),
            suspended_operators: Vec::new(),
            other_epochs: Vec::new(),
            is_from_removed_member: false,
            removed: Vec::new(),
        }
    }

    #[test]
    fn group_is_healthy_only_if_nothing_is_missing() {
        let check = |status: GroupStatus| {
            check_recovered(
                0,
                &status,
                RecoveryCriteria { members: 2, max_pending: 1, min_applied: LogIndex(7) },
            )
        };
        assert_eq!(check(status(2, 1, Some(2), 9)), Ok(LogIndex(9)));
        assert_eq!(check(status(2, 0, Some(2), 7)), Ok(LogIndex(7)));
        for missing in [
            status(1, 0, Some(2), 9),
            status(2, 2, Some(2), 9),
            status(2, 0, None, 9),
            status(2, 0, Some(2), 6),
        ] {
            assert!(check(missing.clone()).is_err(), "{missing:?}");
        }
        let missing_member = check_recovered(
            0,
            &status(2, 0, Some(2), 9),
            RecoveryCriteria { members: 3, max_pending: 1, min_applied: LogIndex(7) },
        );
        assert!(missing_member.is_err(), "one member is missing");
    }

    #[test]
    fn comparison_is_valid_only_if_the_log_did_not_change() {
        let (at, why) = (|index| Ok(LogIndex(index)), || Err("no primary".to_string()));
        assert_eq!(change_between(at(7), at(7)), None);
        assert!(change_between(at(7), at(8)).is_some_and(|why| why.contains("the log grows")));
        assert_eq!(change_between(why(), at(7)), Some("before the comparison: no primary".into()));
        assert_eq!(change_between(at(7), why()), Some("after the comparison: no primary".into()));
    }

    #[test]
    fn key_missing_in_the_token_differs_from_no_answer() {
        let failed = |kind, message: String| KeyUseResult::from_answer(Err(ApiError::new(kind, message)));
        let message = TokenError::Missing(ObjectId(7)).to_string();
        assert_eq!(failed(FailureKind::NotInSync, message), KeyUseResult::MissingInToken);
        assert_eq!(failed(FailureKind::NotFound, "deleted".into()), KeyUseResult::Absent);
        assert_eq!(
            failed(FailureKind::NotInSync, "it starts".into()),
            KeyUseResult::NoAnswer("it starts".into())
        );
    }
}
