//! Observes the members, simulated or real: the primary, the in-sync set, whether a key is usable at each member, and the
//! state of each at the end.

use crate::environment::{Environment, Socket};
use crate::history::{Event, ListedKey, Probe, ProbeResult, Status};
use crate::limits::{FINAL_OBSERVATION_TIMEOUT, OBSERVATION_TIMEOUT};
use crate::op::{Call, Ending, Op};
use crate::workload::{join_id, split_id};
use cryptoki_sys::CKM_AES_ECB;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, LogIndex, Mechanism, MemberId, ObjectClass, ObjectId, UseKind,
};
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CompareAndSet, FailureKind, GroupStatus, ObjectRow, SecretBytes,
};
use std::collections::VecDeque;
use std::time::Duration;

/// The input for comparing keys.
pub const BLOCK: [u8; 16] = *b"sixteen bytes ..";
/// A member's error for a key that is missing in its token: the text of `TokenError::Missing`. The kind of the
/// error is the same as for a member that is not in sync, so only the text distinguishes them.
const MISSING_IN_TOKEN: &str = "the token does not have object";
/// Pause between two attempts at the end.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// With each new key, one of this number of recent keys is used as well.
const RECENT_KEYS: usize = 8;

/// An event in the life of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEvent {
    /// Its creation was acknowledged.
    Created(u64),
    /// Its deletion was acknowledged.
    Deleted(u64),
}

impl KeyEvent {
    pub fn of(call: &Call, ending: &Ending) -> Option<Self> {
        match call.op {
            Op::Create => ending.keys().first().copied().map(Self::Created),
            Op::Delete if ending.is_ok() => call.key.map(Self::Deleted),
            _ => None,
        }
    }
}

/// Selects the keys that are used at one member: each new key, sometimes a recent one, because a member that is back must have
/// all keys that were created before, and each key that was just deleted.
#[derive(Clone, Debug, Default)]
pub struct ProbeQueue {
    /// Recent keys, the one that was not used for the longest time first.
    recent_keys: VecDeque<u64>,
}

impl ProbeQueue {
    /// The keys to use next, and why. If many events have accumulated while a member was hanging, only the
    /// last one is used.
    pub fn next(&mut self, events: impl Iterator<Item = KeyEvent>) -> Vec<KeyEvent> {
        let (mut created, mut deleted) = (None, None);
        for event in events {
            match event {
                KeyEvent::Created(id) => {
                    self.recent_keys.extend(created.replace(id));
                    self.recent_keys.drain(..self.recent_keys.len().saturating_sub(RECENT_KEYS));
                }
                KeyEvent::Deleted(id) => {
                    self.recent_keys.retain(|other| *other != id);
                    created = created.filter(|created| *created != id);
                    deleted = Some(id);
                }
            }
        }
        let existing: Vec<u64> = self.recent_keys.pop_front().into_iter().chain(created).collect();
        self.recent_keys.extend(&existing);
        let existing = existing.into_iter().map(KeyEvent::Created);
        existing.chain(deleted.map(KeyEvent::Deleted)).collect()
    }
}

/// Encrypts [`BLOCK`].
pub async fn encrypt(objects: &ObjectClient<impl SendRequest>, key: ObjectId) -> Result<Vec<u8>, ApiError> {
    let (mechanism, data) = (Mechanism::plain(CKM_AES_ECB), SecretBytes(BLOCK.to_vec().into()));
    Ok(objects.use_key(key, UseKind::Encrypt, mechanism, data).await?.0.0.to_vec())
}

fn probe_result(failure: &ApiError) -> ProbeResult {
    match failure.kind {
        FailureKind::NotFound => ProbeResult::Absent,
        FailureKind::Standby => ProbeResult::Standby,
        _ if failure.message.contains(MISSING_IN_TOKEN) => ProbeResult::Lacking,
        _ => ProbeResult::Silent,
    }
}

/// One member, and the function that gives the present id of a member. One that joins again has a new id.
pub struct Observed<'a, E, F>(pub &'a E, pub usize, pub F);

impl<E: Environment, F: Fn(usize) -> Option<MemberId>> Observed<'_, E, F> {
    /// The objects of the group, as this member has them. They are not changed, so the client needs no random number.
    fn objects(&self, limit: Duration) -> Option<ObjectClient<Socket<'_, E>>> {
        Some(ObjectClient::new(Socket(self.0, self.1, limit), 0).at(Some(self.2(self.1)?)))
    }

    async fn use_key(&self, key: u64, limit: Duration) -> Result<Vec<u8>, ProbeResult> {
        let objects = self.objects(limit).ok_or(ProbeResult::Silent)?;
        encrypt(&objects, ObjectId(key)).await.map_err(|failure| probe_result(&failure))
    }

    async fn is_in_sync(&self) -> bool {
        let Some(id) = self.2(self.1) else { return false };
        let status = Socket(self.0, self.1, OBSERVATION_TIMEOUT).status().await;
        status.is_ok_and(|status| status.members.iter().any(|row| row.member == id && row.in_sync))
    }

    /// Uses a key that was created or deleted.
    pub async fn probe(&self, cause: KeyEvent) -> Event {
        let (KeyEvent::Created(key) | KeyEvent::Deleted(key)) = cause;
        let before = self.is_in_sync().await;
        let result = self.use_key(key, OBSERVATION_TIMEOUT).await.err().unwrap_or(ProbeResult::Used);
        let probe = Probe { member: self.1, key, in_sync: self.is_in_sync().await && before, result };
        if cause == KeyEvent::Created(key) { Event::Probe(probe) } else { Event::DeletedKeyProbe(probe) }
    }

    /// Lists all objects but the values, which have their own checkers, and uses each. Whatever has no answer has no event,
    /// which the checkers report.
    pub async fn list_and_use_keys(&self, record: impl Fn(Event), is_running: impl Fn() -> bool) {
        let (member, limit) = (self.1, OBSERVATION_TIMEOUT * 5);
        let list = || async { self.objects(limit)?.list(&Attributes::new(), usize::MAX).await.ok() };
        let Some((mut rows, _)) = retry::<E, _, _>(list, &is_running).await else { return };
        rows.retain(|row| row.class != ObjectClass::Data);
        let listed = |row: &ObjectRow| {
            let (tag, _) = split_id(&text(row, AttributeType::ID));
            ListedKey { key: row.object.0, tag, label: text(row, AttributeType::LABEL) }
        };
        record(Event::KeyList { member, keys: rows.iter().map(listed).collect() });
        for row in rows {
            let key = row.object.0;
            let use_key = || async {
                match self.use_key(key, limit).await {
                    Ok(output) => Some(data_encoding::HEXLOWER.encode(&output)),
                    Err(result) => (result == ProbeResult::Absent).then(|| "absent".to_string()),
                }
            };
            let Some(output) = retry::<E, _, _>(use_key, &is_running).await else { continue };
            record(Event::KeyOutput { member, key, output });
        }
    }
}

async fn retry<E: Environment, T, F: Future<Output = Option<T>>>(
    request: impl Fn() -> F,
    is_running: &impl Fn() -> bool,
) -> Option<T> {
    let end = E::now() + FINAL_OBSERVATION_TIMEOUT;
    while is_running() {
        match request().await {
            None if E::now() < end => E::sleep(RETRY_PAUSE).await,
            answer => return answer,
        }
    }
    None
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
pub async fn read_register<R: SendRequest>(requests: R, key: u64) -> Ending {
    let objects = ObjectClient::new(Current(requests), 0);
    let object = ObjectId(key);
    let row = async {
        let after = Some(ObjectId(object.0.saturating_sub(1)));
        let (found, _) = objects.find(&Attributes::new(), after).await?;
        if found.first() == Some(&object) { objects.read(object).await.map(Some) } else { Ok(None) }
    };
    match row.await {
        Ok(Some(row)) => Ending::Number(split_id(&text(&row, AttributeType::ID)).1.parse().ok()),
        Ok(None) => Ending::Absent,
        Err(failure) if failure.kind == FailureKind::NotFound => Ending::Absent,
        Err(failure) => Ending::Failed(failure.message),
    }
}

/// The request that replaces one number in the register of a call by another.
pub fn compare_and_set(call: &Call, from: u64, to: u64, change: Change) -> ClientRequest {
    let id = |number: u64| AttributeValue::Bytes(join_id(&call.tag, &number.to_string()).into_bytes());
    ClientRequest::CompareAndSet(Box::new(CompareAndSet {
        request: change.request,
        watermark: change.watermark,
        object: ObjectId(call.key.unwrap_or(0)),
        attribute: AttributeType::ID,
        expected: Some(id(from)),
        value: id(to),
        time_left_ms: 0,
    }))
}

/// What the answer to [`compare_and_set`] means.
pub fn compared(answer: Answer) -> Ending {
    match answer {
        Answer::ComparedAndSet(true) => Ending::Done,
        Answer::ComparedAndSet(false) => Ending::ConditionFailed(None),
        _ => Ending::Unknown(ApiError::unexpected_answer().message),
    }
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

/// The event for a member's view of the group. `index_of` returns the index of a member.
pub fn status_event(
    member: usize,
    status: &GroupStatus,
    has_snapshot: bool,
    index_of: impl Fn(MemberId) -> Option<usize>,
) -> Event {
    Event::Status(Status {
        member,
        term: status.term,
        primary: status.primary.and_then(&index_of),
        in_sync: status
            .members
            .iter()
            .filter(|row| row.in_sync)
            .filter_map(|row| index_of(row.member))
            .collect(),
        applied: status.applied.0,
        has_snapshot,
    })
}

fn text(row: &ObjectRow, attribute: AttributeType) -> String {
    String::from_utf8_lossy(row.bytes(attribute).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::KeyEvent::{Created, Deleted};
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
            is_starting: false,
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
        let failed = |kind, message: String| probe_result(&ApiError::new(kind, message));
        let message = TokenError::Missing(ObjectId(7)).to_string();
        assert_eq!(failed(FailureKind::NotInSync, message), ProbeResult::Lacking);
        assert_eq!(failed(FailureKind::NotFound, "deleted".into()), ProbeResult::Absent);
        assert_eq!(failed(FailureKind::NotInSync, "it starts".into()), ProbeResult::Silent);
    }

    fn next(queue: &mut ProbeQueue, events: &[KeyEvent]) -> Vec<KeyEvent> {
        queue.next(events.iter().copied())
    }

    #[test]
    fn recently_created_keys_are_probed_until_deleted() {
        let mut queue = ProbeQueue::default();
        assert_eq!(next(&mut queue, &[]), []);
        assert_eq!(next(&mut queue, &[Created(1)]), [Created(1)]);
        assert_eq!(next(&mut queue, &[Created(2)]), [Created(1), Created(2)]);
        assert_eq!(next(&mut queue, &[]), [Created(1)]);
        assert_eq!(next(&mut queue, &[]), [Created(2)]);
        assert_eq!(next(&mut queue, &[Deleted(1)]), [Created(2), Deleted(1)]);
        assert_eq!(next(&mut queue, &[Created(3), Deleted(3), Deleted(2)]), [Deleted(2)]);
        assert_eq!(next(&mut queue, &[]), []);
    }

    #[test]
    fn number_of_probed_keys_is_limited() {
        let mut queue = ProbeQueue::default();
        let many: Vec<KeyEvent> = (0..100).map(Created).collect();
        assert_eq!(next(&mut queue, &many), [Created(91), Created(99)]);
        assert!(queue.recent_keys.len() <= RECENT_KEYS + 1);
    }

    #[test]
    fn only_acknowledged_creates_and_deletes_are_probed() {
        let of = |op, ending| KeyEvent::of(&Call::new(op, "a", Some(7)), &ending);
        assert_eq!(
            [of(Op::Create, Ending::Keys(vec![8])), of(Op::Delete, Ending::Done)],
            [Some(Created(8)), Some(Deleted(7))]
        );
        assert_eq!([of(Op::Delete, Ending::Unknown(String::new())), of(Op::Use, Ending::Done)], [None, None]);
    }
}
