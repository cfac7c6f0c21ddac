//! `backup create`: keeps the state of one log index, and sends it in pages while the group continues.
//!
//! The operator fetches one page after another, and any page can be produced again, so a lost answer is harmless. Until
//! the backup ends, the store keeps the envelopes of its state. That takes space and holds up erasures, so a backup
//! ends with its connection, or when it is abandoned.
//!
//! A backup needs neither a lease nor a quorum, because it uses no key, and only the recovery key opens the file. It is
//! needed most at a member that is alone or in conflict. The file says whether a quorum has confirmed its state.
//! engine/src/member/backup/mod.rs has the reasons for the format.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keyraft_client::tls::OwnCertificate;
use keyraft_core::domain::{Generation, LogIndex, MemberId, WrapAlgorithm};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::backup::{BackupWriter, Signer};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, BackupAnswer, BackupId, BackupKeys, BackupRequest, BackupStatus,
    BackupSummary, ClientRequest, FailureKind, LeftOutObject, MemberAnswer, MemberRequest, OpenedBackup,
    ProcessRequest, Request, Response,
};
use keyraft_state::State;
use keyraft_token::Token;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{error, info};

use crate::blocking;
use crate::context::{Context, calls, internal, token_failure};
use crate::keyring::Keyring;
use crate::local_changes::LocalChanges;
use crate::quorum::Quorum;
use crate::router::Router;
use crate::transport::{BackupSigner, ConnectionId, random_bytes};

/// The characters of a label that name an object which a backup leaves out.
const LEFT_OUT_LABEL_CHARS: usize = 64;

#[derive(derive_new::new)]
pub(crate) struct Backups {
    cx: Arc<Context>,
    token: Token,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    router: Arc<Router>,
    local_changes: Arc<LocalChanges>,
    certificate: Arc<OwnCertificate>,
    #[new(default)]
    open: Mutex<OpenBackups<Arc<BackupWriter>>>,
    /// Notified when `open` may have got its first entry.
    #[new(default)]
    opened: Notify,
}

/// The backup of which a request asks for a page.
pub(crate) fn backup_read_by(request: &Request) -> Option<BackupId> {
    let request = match request {
        Request::Client(request) => request,
        Request::Member(MemberRequest::Forward(request))
        | Request::Process(ProcessRequest::Call(_, MemberRequest::Forward(request))) => &**request,
        _ => return None,
    };
    if let ClientRequest::Backup(BackupRequest::Page { id, .. }) = request { Some(*id) } else { None }
}

/// The backup that a response begins.
pub(crate) fn backup_begun_by(response: &Response) -> Option<BackupId> {
    let answer = match response {
        Response::Client(answer) => answer,
        Response::Member(MemberAnswer::Forwarded(answer)) => &**answer,
        _ => return None,
    };
    match answer {
        Answer::Backup(BackupAnswer::Begun(id, _)) => Some(*id),
        Answer::Backup(BackupAnswer::Opened(opened)) => Some(opened.id),
        _ => None,
    }
}

impl Backups {
    /// Notes the connection with which a backup ends. It may be that of another member, for which this one forwards.
    pub fn note_reader(&self, id: BackupId, connection: ConnectionId) {
        self.open.lock().note_reader(id, connection);
        self.opened.notify_one();
    }

    pub fn disconnect(&self, connection: ConnectionId) {
        self.open.lock().disconnect(connection, self.cx.clock.now());
    }

    /// A backup keeps the envelopes of its state, which takes space and holds up erasures.
    pub async fn close_abandoned_loop(self: Arc<Self>) {
        loop {
            self.opened.notified().await;
            while !self.open.lock().is_empty() {
                tokio::time::sleep(limits::KEPT_CHECK_INTERVAL).await;
                let erasure = self.cx.state.read(State::erasure_point);
                let abandoned = self.open.lock().expire(erasure, self.cx.clock.now());
                for id in abandoned.into_iter().filter(|id| id.member != self.cx.me) {
                    // If this is lost, that member closes the backup when it is in the way.
                    let end = ClientRequest::Backup(BackupRequest::End(id));
                    let _ = self.router.forward_to(id.member, end, limits::ATTEMPT).await;
                }
            }
        }
    }

    pub async fn execute_backup(&self, request: BackupRequest) -> ApiResult<Answer> {
        if let BackupRequest::End(id) = request {
            self.open.lock().close(id);
        }
        match request {
            BackupRequest::Begin => {
                // The answer could not say that the quorum is missing.
                if self.cx.consensus.conflict().is_none() {
                    self.quorum.wait_read_index_with_retry().await?;
                }
                let opened = self.begin_backup(true).await?;
                Ok(Answer::Backup(BackupAnswer::Begun(opened.id, opened.summary)))
            }
            BackupRequest::Open { .. } => {
                Ok(Answer::Backup(BackupAnswer::Opened(self.open_backup().await?.into())))
            }
            BackupRequest::LeftOut => {
                Ok(Answer::Backup(BackupAnswer::LeftOut(own_objects(&self.local_changes))))
            }
            BackupRequest::Keys => {
                self.quorum.wait_read_index_with_retry().await?;
                Ok(Answer::Backup(BackupAnswer::Keys(self.cx.state.read(backup_keys).into())))
            }
            BackupRequest::Status => {
                Ok(Answer::Backup(BackupAnswer::Status(self.cx.state.read(backup_status))))
            }
            BackupRequest::Page { id, .. } | BackupRequest::End(id) if id.member != self.cx.me => {
                self.router.forward_to(id.member, ClientRequest::Backup(request), limits::OVERALL).await
            }
            BackupRequest::Page { id, from } => self.backup_page(id, from).await.map(Answer::Backup),
            BackupRequest::End(_) => Ok(Answer::Done),
        }
    }

    /// Needs no lease, because it uses no key, and only the recovery key opens the file.
    async fn open_backup(&self) -> ApiResult<OpenedBackup> {
        // Asked first, so that an object that the group adopts meanwhile is either named or contained.
        let asked = self
            .cx
            .members()
            .into_iter()
            .map(|member| async move { (member, self.left_out_of(member).await) });
        let left_out = futures::future::join_all(asked).await;
        // The backup of a member in conflict is the way to its keys.
        let has_quorum = tokio::select! {
            biased;
            () = self.wait_for_conflict() => false,
            reached = self.reach_quorum() => reached?,
            () = self.quorum.wait_until_quorum_is_lost() => false,
        };
        Ok(OpenedBackup { left_out, ..self.begin_backup(has_quorum).await? })
    }

    /// A conflict can also be found while the member waits for a quorum.
    async fn wait_for_conflict(&self) {
        while self.cx.consensus.conflict().is_none() {
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    async fn reach_quorum(&self) -> ApiResult<bool> {
        match self.quorum.retry_read_index(limits::QUORUM_WAIT).await {
            // Below feature level 8, a follower does not know that its primary has lost the quorum.
            Err(failure) if failure.kind == FailureKind::NoQuorum => Ok(false),
            Err(_) => self.quorum.wait_read_index_with_retry().await.map(|_| true),
            Ok(_) => Ok(true),
        }
    }

    async fn left_out_of(&self, member: MemberId) -> Option<Vec<LeftOutObject>> {
        own_objects_of(&self.cx, &self.local_changes, member, limits::ATTEMPT).await
    }

    async fn begin_backup(&self, has_quorum: bool) -> ApiResult<OpenedBackup> {
        let checkpoint = self.cx.consensus.pin_applied();
        let state = &checkpoint.state;
        // A backup often follows a rotation at once.
        self.keyring.wait_for_generation(|_| state.generation()).await?;
        let recipients = self.recipients(state)?;
        let keys = self.envelope_keys_of(state)?;
        let summary = BackupSummary {
            group: self.cx.group,
            member: self.cx.me,
            created: self.cx.clock.unix(),
            index: state.applied(),
            objects: state.active_count() as u64,
        };
        let point = Some(state.backup_point(summary.created));
        let file_key = EnvelopeKey::generate().map_err(internal)?;
        let encrypted =
            recipients.into_iter().map(|to| file_key.encrypt_to(&self.token, &to).map(|key| (to, key)));
        let file_keys = encrypted.collect::<Result<_, _>>().map_err(|e| token_failure(self.cx.me, &e))?;
        let signer: Arc<dyn Signer> = Arc::new(BackupSigner(self.certificate.clone()));
        let encode = move || BackupWriter::new(file_keys, Some(signer), file_key, summary, checkpoint, keys);
        let writer = blocking::spawn_blocking(encode).await.map_err(internal)?.map_err(internal)?;
        let id =
            BackupId { member: self.cx.me, nonce: u64::from_be_bytes(random_bytes().map_err(internal)?) };
        self.open.lock().open(id, Arc::new(writer.confirmed(has_quorum)), summary.index, self.cx.clock.now());
        self.opened.notify_one();
        info!(
            code = Event::BackupBegun.code(), index = %summary.index, objects = summary.objects, has_quorum,
            "an operator reads a backup"
        );
        Ok(OpenedBackup { id, summary, has_quorum, point, left_out: Vec::new() })
    }

    /// The recovery keys that restore all of a state.
    fn recipients(&self, state: &State) -> ApiResult<Vec<Vec<u8>>> {
        let complete = state.complete_recovery_keys();
        let text = if self.keyring.recovery_keys(state)?.is_empty() {
            "this group was created without a recovery key, so nothing could decrypt a backup: add one with \
             'keyraft recovery-key add', or with the library's add_recovery_key"
        } else if complete.is_empty() {
            "not all keys are rewrapped for the new recovery key yet: see 'keyraft smk show', and try again"
        } else {
            return Ok(complete);
        };
        Err(ApiError::new(FailureKind::Refused, text))
    }

    fn envelope_keys_of(&self, state: &State) -> ApiResult<BTreeMap<Generation, EnvelopeKey>> {
        state.smks().map(|smk| Ok((smk.generation, self.keyring.envelope_key(smk.generation)?))).collect()
    }

    async fn backup_page(&self, id: BackupId, from: u64) -> ApiResult<BackupAnswer> {
        let me = self.cx.named(self.cx.me);
        let writer = self.open.lock().read(id, self.cx.clock.now()).ok_or_else(|| {
            let text = format!(
                "{me} no longer has this backup: it was restarted, the connection was lost, or the backup took too long. \
                 Run 'keyraft backup create' again"
            );
            ApiError::new(FailureKind::Refused, text)
        })?;
        let state = self.cx.state.clone();
        let page = blocking::spawn_blocking(move || writer.page(from, |name| state.content(name))).await;
        page.map_err(internal)?.map(BackupAnswer::Page).map_err(|error| {
            error!(code = Event::BackupFailed.code(), %error, "this member's store gives no complete backup");
            let remedy = match self.cx.members().len() {
                1 => "It is the group's only member: keep the earlier backups, which 'keyraft backup restore' needs",
                _ => "Run 'keyraft backup create' at another member",
            };
            let text = format!("the store of {me}: {error}. {remedy}");
            ApiError::new(FailureKind::Refused, text)
        })
    }
}

fn backup_keys(state: &State) -> BackupKeys {
    BackupKeys {
        recovery: state.recovery_keys(),
        complete: state.complete_recovery_keys(),
        former: state.former_recovery_keys().to_vec(),
        signers: state.members().map(|(member, row)| (member, row.info.tls)).collect(),
    }
}

/// How much of a state is backed up.
pub(crate) fn backup_status(state: &State) -> BackupStatus {
    BackupStatus {
        has_recovery_key: state.smks().any(|smk| !smk.recovery.is_empty()),
        last: state.last_backup(),
        newer_keys: state.keys_newer_than_backup(),
    }
}

/// The objects in a member's own slot. None if it does not answer.
pub(crate) async fn own_objects_of(
    cx: &Context,
    local_changes: &LocalChanges,
    member: MemberId,
    limit: Duration,
) -> Option<Vec<LeftOutObject>> {
    if member == cx.me {
        return Some(own_objects(local_changes));
    }
    let call = calls::forward(ClientRequest::Backup(BackupRequest::LeftOut));
    match cx.call_member(member, call, limit).await {
        Ok(Answer::Backup(BackupAnswer::LeftOut(objects))) => Some(objects),
        _ => None,
    }
}

fn own_objects(local_changes: &LocalChanges) -> Vec<LeftOutObject> {
    let list = local_changes.list();
    let opened = list.objects().filter_map(|entry| local_changes.get(entry.content.object));
    let rows = opened.map(|(name, opened)| LeftOutObject {
        object: name.object,
        class: opened.content.record.class,
        label: opened.content.record.label().chars().take(LEFT_OUT_LABEL_CHARS).collect(),
        is_member_only: opened
            .content
            .wrapped
            .as_ref()
            .is_some_and(|key| key.algorithm == WrapAlgorithm::InToken),
    });
    rows.collect()
}

// The backups that are being read from this member or through it, and when they end. Pure.

/// Backups that one member sends at the same time. Another one replaces the oldest.
const BACKUPS_OPEN_MAX: usize = 4;
/// How long a member keeps the state of a backup that is not finished.
const BACKUP_OPEN_TIME: Duration = Duration::from_secs(3600);
/// How long a backup outlasts the connection of its reader, which may continue on another one.
const BACKUP_RECONNECT_TIME: Duration = Duration::from_secs(10);
/// A backup that nobody has read for this long is closed if an erasure waits for it.
const BACKUP_STALLED_TIME: Duration = Duration::from_secs(30);

/// Both lists have their oldest entry first.
struct OpenBackups<W> {
    own: VecDeque<OpenBackup<W>>,
    readers: VecDeque<Reader>,
}

struct OpenBackup<W> {
    id: BackupId,
    writer: W,
    /// The last entry of its state.
    index: LogIndex,
    opened: Instant,
    last_read: Instant,
}

/// The connection on which a backup was last read.
struct Reader {
    of: BackupId,
    connection: ConnectionId,
    closed: Option<Instant>,
}

impl<W> Default for OpenBackups<W> {
    fn default() -> Self {
        Self { own: VecDeque::new(), readers: VecDeque::new() }
    }
}

impl<W: Clone> OpenBackups<W> {
    pub fn open(&mut self, id: BackupId, writer: W, index: LogIndex, now: Instant) {
        if self.own.len() >= BACKUPS_OPEN_MAX {
            self.own.pop_front();
        }
        self.own.push_back(OpenBackup { id, writer, index, opened: now, last_read: now });
    }

    pub fn read(&mut self, id: BackupId, now: Instant) -> Option<W> {
        let backup = self.own.iter_mut().find(|backup| backup.id == id)?;
        backup.last_read = now;
        Some(backup.writer.clone())
    }

    pub fn close(&mut self, id: BackupId) {
        self.own.retain(|backup| backup.id != id);
        self.readers.retain(|reader| reader.of != id);
    }

    pub fn note_reader(&mut self, id: BackupId, connection: ConnectionId) {
        self.readers.retain(|reader| reader.of != id);
        if self.readers.len() >= BACKUPS_OPEN_MAX * limits::MEMBERS_MAX {
            self.readers.pop_front();
        }
        self.readers.push_back(Reader { of: id, connection, closed: None });
    }

    pub fn disconnect(&mut self, connection: ConnectionId, now: Instant) {
        for reader in self.readers.iter_mut().filter(|reader| reader.connection == connection) {
            reader.closed = Some(now);
        }
    }

    /// Closes the backups that nobody will finish. Returns those whose connection has ended. A state before `erasure`
    /// holds that up.
    pub fn expire(&mut self, erasure: LogIndex, now: Instant) -> Vec<BackupId> {
        let is_gone = |reader: &&Reader| reader.closed.is_some_and(|at| now >= at + BACKUP_RECONNECT_TIME);
        let abandoned = Vec::from_iter(self.readers.iter().filter(is_gone).map(|reader| reader.of));
        abandoned.iter().for_each(|id| self.close(*id));
        self.own.retain(|backup| {
            let is_in_the_way = backup.index < erasure && now >= backup.last_read + BACKUP_STALLED_TIME;
            !is_in_the_way && now < backup.opened + BACKUP_OPEN_TIME
        });
        abandoned
    }

    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.readers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::clock::Clock;

    use super::*;

    const ID: BackupId = BackupId { member: MemberId(1), nonce: 7 };

    fn opened(now: Instant) -> OpenBackups<()> {
        let mut backups = OpenBackups::default();
        backups.open(ID, (), LogIndex(5), now);
        backups.note_reader(ID, ConnectionId(1));
        backups
    }

    #[test]
    fn backup_ends_with_the_last_connection_that_has_read_it() {
        let now = Clock.now();
        let (mut backups, later) = (opened(now), now + BACKUP_RECONNECT_TIME);
        backups.disconnect(ConnectionId(1), now);
        assert_eq!(backups.expire(LogIndex(0), now), []);
        backups.note_reader(ID, ConnectionId(2));
        assert_eq!(backups.expire(LogIndex(0), later), []);
        backups.disconnect(ConnectionId(2), now);
        assert_eq!(backups.expire(LogIndex(0), later), [ID]);
        assert!(backups.is_empty());
    }

    #[test]
    fn stalled_backup_gives_way_only_to_an_erasure() {
        let now = Clock.now();
        let survives = |erasure, time| {
            let mut backups = opened(now);
            backups.expire(LogIndex(erasure), now + time);
            backups.read(ID, now).is_some()
        };
        assert!(survives(5, BACKUP_STALLED_TIME) && survives(6, BACKUP_STALLED_TIME / 2));
        assert!(!survives(6, BACKUP_STALLED_TIME) && !survives(5, BACKUP_OPEN_TIME));
    }
}
