//! The rotation of the SMK: the request that begins it, its status, and the steps between members. A locked group
//! replaces its SMK in a ceremony, whose request and answer an operator carries to the holder of the recovery key.

use std::collections::BTreeSet;

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{
    AttributeRecord, CeremonyId, CeremonyPurpose, CeremonyRecovery, Fingerprint, Generation, GroupId,
    GuardedAction, LockedSmk, LockedSmkId, MemberId, Receiver, Recipient, Replication, RotationReason,
    SessionObjectId, TokenReport, WayOut, WrappedKey,
};
use keyraft_core::limits::{
    LOCKED_SMKS_MAX, MEMBERS_MAX, PUBLIC_KEY_MAX_BYTES, RECOVERY_KEYS_MAX, TEXT_MAX_BYTES,
};
use serde::{Deserialize, Serialize};

use crate::declaration::{diagnostic, modification, requests};
use crate::{Answer, RequestInfo, Sealed, Senders};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// Installs the next generation of the SMK.
    RotateSmk {
        /// The generation to replace. If it was replaced already, nothing happens, so this can be repeated.
        after: Generation,
    } = 29 => write(Base).with("generation", after).audited("smk rotate", format!("after {after}"));

    /// The status or a ceremony of a locked group.
    Lock(request: LockRequest) = 48 => request.info();
}}}
pub(crate) use client_requests;

/// The generations of the SMK, as one member knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmkStatus {
    /// With cloning, a generation has an envelope key but no SMK.
    pub replication: Replication,
    pub current: Generation,
    /// True if a former member knows it, so that changes wait for the next one.
    pub exposed: bool,
    /// The live generations, oldest first.
    pub generations: Vec<GenerationStatus>,
    /// When and why the current generation was installed. None for the first one.
    pub last: Option<(UnixMillis, RotationReason)>,
    /// The time of the next scheduled rotation.
    pub next: Option<UnixMillis>,
}

impl SmkStatus {
    /// True until only one generation is left, which no former member knows.
    pub fn is_rotating(&self) -> bool {
        self.exposed || self.generations.len() > 1
    }
}

/// A live generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationStatus {
    pub generation: Generation,
    /// The objects that are encrypted under it.
    pub objects: u64,
    /// The members that have confirmed no newer one.
    pub members: Vec<MemberId>,
}

/// A request between members. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RotationRequest {
    /// Tells the primary that the sender has a generation on disk.
    Confirm {
        generation: Generation,
        /// The sender's keys for the next one.
        recipient: Recipient,
    },
    /// Rewraps a key that the sender's token cannot rewrap.
    Rewrap {
        /// The generation that wraps it now.
        from: Generation,
        /// The generation that is to wrap it.
        to: Generation,
        record: AttributeRecord,
        key: WrappedKey,
    },
    /// Reseals a session object of a retired generation that the sender no longer has.
    Reseal {
        name: SessionObjectId,
        /// The object.
        sealed: Sealed,
    },
}

/// The answer to a [`RotationRequest`]. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum RotationAnswer {
    /// The answer to Confirm.
    Confirmed,
    /// The answer to Rewrap.
    Rewrapped(WrappedKey),
    /// The answer to Reseal.
    Resealed(Sealed),
}

// Locked groups: their status, and the ceremonies that hand on the locked SMK.

/// What the group asks of the holder of the recovery key. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CeremonyRequest {
    pub id: CeremonyId,
    pub group: GroupId,
    pub label: String,
    /// What the ceremony does.
    pub purpose: CeremonyPurpose,
    /// When the receivers destroy their transport keys, by the primary's clock.
    pub expires: UnixMillis,
    /// The recovery keys, and the envelope key that authenticates request and answer.
    pub recovery: CeremonyRecovery,
    /// The existing locked SMKs. Every receiver gets all of them.
    pub smks: Vec<LockedSmk>,
    pub receivers: Vec<Receiver>,
    /// A MAC of all other fields.
    pub tag: [u8; 32],
}

impl CeremonyRequest {
    /// True if all fields are within their limits.
    pub fn is_well_formed(&self) -> bool {
        let keys = self.receivers.iter().map(|receiver| &receiver.transport_key);
        let texts = self.receivers.iter().map(|receiver| &receiver.name);
        let CeremonyRecovery { copies, new_keys } = &self.recovery;
        (1..=MEMBERS_MAX).contains(&self.receivers.len())
            && self.purpose != CeremonyPurpose::Copy
            && self.smks.len() <= LOCKED_SMKS_MAX
            && self.smks.is_empty() == (self.purpose == CeremonyPurpose::Lock)
            && texts.chain([&self.label]).all(|text| text.len() <= TEXT_MAX_BYTES)
            && (1..=RECOVERY_KEYS_MAX).contains(&copies.0.len())
            && new_keys.len() <= RECOVERY_KEYS_MAX
            && (new_keys.is_empty() || self.purpose == CeremonyPurpose::Rotate)
            && are_bounded(keys.chain(new_keys))
            && are_bounded(copies.0.iter().flat_map(|copy| [&copy.recipient, &copy.smk, &copy.envelope_key]))
            && self.smks.iter().all(|smk| smk.later.len() <= RECOVERY_KEYS_MAX && are_bounded(smk.parts()))
    }
}

/// What the holder of the recovery key returns. Only the receivers' transport keys open it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CeremonyAnswer {
    pub request: CeremonyRequest,
    /// The new locked SMK, if the purpose creates one.
    pub new: Option<LockedSmk>,
    /// For each receiver in order, each of [`Self::smks`] wrapped for its transport key (RSA-OAEP). Then the same for
    /// each new recovery key.
    pub wrapped: Vec<Vec<Vec<u8>>>,
    /// A MAC of all other fields.
    pub tag: [u8; 32],
}

impl CeremonyAnswer {
    /// The locked SMKs of the request, then the new one.
    pub fn smks(&self) -> impl Iterator<Item = &LockedSmk> {
        self.request.smks.iter().chain(&self.new)
    }

    /// The locked SMKs of the request, with their copies for the new recovery keys.
    pub fn earlier_smks(&self) -> Vec<LockedSmk> {
        let mut smks = self.request.smks.clone();
        for (at, smk) in smks.iter_mut().enumerate() {
            let rows = self
                .request
                .recovery
                .new_keys
                .iter()
                .zip(self.wrapped.iter().skip(self.request.receivers.len()));
            smk.later =
                rows.filter_map(|(key, row)| Some((Fingerprint::of(key), row.get(at)?.clone()))).collect();
        }
        smks
    }

    /// True if it has what its request asks for, and all fields are within their limits.
    pub fn is_well_formed(&self) -> bool {
        let second = self.request.recovery.keys_afterwards().get(1).map(|key| Fingerprint::of(key));
        let is_for_keys =
            |smk: &LockedSmk| smk.second.as_ref().map(|(key, _)| *key) == second && smk.later.is_empty();
        self.request.is_well_formed()
            && self.new.is_some() == self.request.purpose.creates_smk()
            && self.new.iter().all(|smk| is_for_keys(smk) && are_bounded(smk.parts()))
            && self.wrapped.len() == self.request.receivers.len() + self.request.recovery.new_keys.len()
            && self.wrapped.iter().all(|row| row.len() == self.smks().count() && are_bounded(row.iter()))
    }
}

fn are_bounded<'a>(mut keys: impl Iterator<Item = &'a Vec<u8>>) -> bool {
    keys.all(|key| (1..=PUBLIC_KEY_MAX_BYTES).contains(&key.len()))
}

/// How a ceremony begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginCeremony {
    /// What it is to do. A delivery for which nobody waits becomes a rotation if the last one was interrupted.
    pub purpose: CeremonyPurpose,
    /// The time after which it expires. None for the default.
    pub life_seconds: Option<u32>,
    /// Members that take no part, and need their own ceremony later.
    pub without: BTreeSet<MemberId>,
    /// The names of the members whose present tokens are accepted despite their ways out.
    pub accept: BTreeSet<String>,
}

impl From<CeremonyPurpose> for BeginCeremony {
    fn from(purpose: CeremonyPurpose) -> Self {
        Self { purpose, life_seconds: None, without: BTreeSet::new(), accept: BTreeSet::new() }
    }
}

/// A change of the recovery keys. Each is a SubjectPublicKeyInfo in DER.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRecoveryKeys {
    /// Those that the group must have now, so that a late request brings no removed key back.
    pub before: Vec<Vec<u8>>,
    /// All that it has afterwards.
    pub after: Vec<Vec<u8>>,
    /// The rotation of a locked group. None for an ordinary one.
    pub ceremony: Option<BeginCeremony>,
}

requests! {
    /// An operator's request. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum LockRequest -> RequestInfo<'_>, within ClientRequest::Lock {
        /// Asks for the [`LockStatus`].
        Status => diagnostic(Base),
            fn lock_status -> Option<LockStatus> { Answer::Lock(LockAnswer::Status(status)) => status.map(|it| *it) };

        /// Begins a ceremony. Repeating it returns the same request while that can still be answered.
        Begin(begin: BeginCeremony) => {
            let without = begin.without.iter().map(|member| format!(", without {member}"));
            let accepted = begin.accept.iter().map(|name| format!(", accepts the token of {name}"));
            let detail = format!("{}{}", begin.purpose, String::from_iter(without.chain(accepted)));
            modification(Base)
                .guarded_by(GuardedAction::AcceptTokens(begin.accept.iter().cloned().collect()))
                .with("purpose", begin.purpose)
                .with_some("without", &begin.without)
                .with_some("accept", &begin.accept)
                .audited("ceremony request", detail)
        },
            fn begin_ceremony -> CeremonyRequest { Answer::Lock(LockAnswer::Begun(request)) => *request };

        /// Applies an answer. It can be repeated.
        Apply(answer: Box<CeremonyAnswer>) => modification(Base)
            .with("ceremony", answer.request.id)
            .with("purpose", answer.request.purpose)
            .audited("ceremony apply", format!("{} ({})", answer.request.id, answer.request.purpose)),
            fn apply_ceremony(answer: CeremonyAnswer) -> bool { Answer::Lock(LockAnswer::Applied { repeated }) => repeated }
                for LockRequest::Apply(answer.into());

        /// Ends the running ceremony, if there is one.
        // The other steps of a ceremony name what they follow, and need no id.
        Cancel => modification(Base).once().audited("ceremony cancel", ""),
            fn cancel_ceremony -> Option<CeremonyId> { Answer::Lock(LockAnswer::Cancelled(id)) => id };

        /// Accepts one token of the member with this name: its present one if that needs it, or else its next one.
        AcceptToken(name: String) => modification(Base)
            .once()
            .guarded_by(GuardedAction::AcceptTokens([name.clone()].into()))
            .with("accept", name)
            .audited("token accept", name),
            fn accept_token -> () { Answer::Done => () };

        /// Changes the recovery keys, also of an ordinary group. With a ceremony, its answer is that of Begin.
        SetRecoveryKeys(new: Box<SetRecoveryKeys>) => {
            let (senders, action) = match new.ceremony {
                // A ceremony can still be cancelled.
                Some(_) => (Senders::FullOperators, "ceremony request"),
                // Without one, a key of its own and a backup would give an operator all keys.
                None => (Senders::LocalOperators, "recovery-key set"),
            };
            let keys = || new.after.iter().map(|key| Fingerprint::of(key));
            modification(Base)
                .sent_by(senders)
                .guarded_by(GuardedAction::SetRecoveryKeys(keys().collect()))
                .with_some("recovery_keys", keys())
                .audited(action, keyraft_core::domain::list_recovery_keys(&new.after, "and"))
                .shown_as("recovery-key replace")
        },
            fn set_recovery_keys(change: SetRecoveryKeys) -> Option<CeremonyRequest> {
                Answer::Done => None,
                Answer::Lock(LockAnswer::Begun(request)) => Some(*request)
            } for LockRequest::SetRecoveryKeys(change.into());
    }
}

/// The answer to a [`LockRequest`], unless it is Done. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockAnswer {
    /// None for an ordinary group in which no ceremony runs.
    Status(Option<Box<LockStatus>>),
    /// The answer to Begin.
    Begun(Box<CeremonyRequest>),
    /// The answer to Apply.
    Applied {
        /// True if this answer had been applied before, so that nothing has changed.
        repeated: bool,
    },
    /// The ceremony that was running.
    Cancelled(Option<CeremonyId>),
}

/// A locked group, as one member knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockStatus {
    /// The current locked SMK. None until the ceremony that locks the group is applied.
    pub smk: Option<LockedSmkId>,
    /// Why a stolen host could yield locked keys, one sentence each.
    pub reasons: Vec<String>,
    /// What an operator has to do, one sentence each.
    pub due: Vec<String>,
    /// True if a former member has the current locked SMK, or it is older than `smk_rotation`.
    pub rotation_due: bool,
    /// True until all that is from before the group was locked has been replaced.
    pub is_locking: bool,
    /// True while keys are under an old locked SMK.
    pub is_rewrapping: bool,
    pub ceremony: Option<CeremonyStatus>,
    /// The members that lack a locked SMK.
    pub waiting: Vec<MemberId>,
    pub members: Vec<MemberLock>,
    /// The names whose next token is accepted.
    pub accepted_names: Vec<String>,
    /// The group's secret and private keys.
    pub keys: KeyCounts,
    /// What the answering member has, from its own memory.
    pub own: CeremonyKeys,
}

impl LockStatus {
    /// True if a stolen host yields no locked key.
    pub fn holds(&self) -> bool {
        self.reasons.is_empty()
    }

    /// True if a member or a rotation waits for a ceremony. One that runs rewraps the keys by itself.
    pub fn is_ceremony_due(&self) -> bool {
        self.rotation_due || !self.waiting.is_empty() || (self.is_rewrapping && self.ceremony.is_none())
    }
}

/// A running ceremony.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CeremonyStatus {
    pub id: CeremonyId,
    /// What it does.
    pub purpose: CeremonyPurpose,
    pub expires: UnixMillis,
    pub receivers: Vec<MemberId>,
    /// True if its answer was applied, and the keys are being rewrapped.
    pub is_applied: bool,
}

/// A member of a locked group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLock {
    pub member: MemberId,
    pub name: String,
    /// The locked SMKs in its token.
    pub held: BTreeSet<LockedSmkId>,
    /// The ways out of its token.
    pub ways_out: BTreeSet<WayOut>,
    /// True if it has some, and an operator has accepted them.
    pub is_accepted: bool,
    /// None if it does not answer.
    pub live: Option<CeremonyKeys>,
}

/// What a member's process has of a ceremony. All of it is empty while none runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CeremonyKeys {
    /// The ceremony in which it takes part.
    pub ceremony: Option<CeremonyId>,
    /// Its one-time transport key.
    pub transport_key: Option<Fingerprint>,
    /// The old locked SMKs that it has without restrictions.
    pub opened: Vec<LockedSmkId>,
}

/// Keys by their protection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCounts {
    /// Locked since they were generated.
    pub locked: u64,
    /// Locked now, but not always.
    pub was_unlocked: u64,
    /// Not locked.
    pub unlocked: u64,
}

/// A request between members. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CeremonyStep {
    /// Only asks for the reply.
    Show,
    /// Lets the member examine its token, and report it.
    Examine,
    /// Lets it generate its transport key.
    Prepare(CeremonyId),
    /// Asks whether it can receive this answer.
    Check(Box<CeremonyAnswer>),
    /// Lets it import the answer, and destroy its transport key.
    Receive(Box<CeremonyAnswer>),
    /// Lets it destroy what is left of a ceremony that has ended.
    CleanUp,
    /// Tells the primary about the sender's token.
    Report(TokenReport),
    /// Asks the primary to encrypt nothing more to the sender's lasting transport key.
    RetireTransportKey,
    /// Tells it the key that has replaced that one. SubjectPublicKeyInfo, DER.
    SetTransportKey(Vec<u8>),
    /// Tells it up to which entry the sender has erased the earlier versions of keys.
    Erased(keyraft_core::domain::LogIndex),
}

/// What a member has after a [`CeremonyStep`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CeremonyReply {
    /// The ceremony in which it takes part.
    pub ceremony: Option<CeremonyId>,
    /// Its one-time transport key. SubjectPublicKeyInfo, DER.
    pub transport_key: Option<Vec<u8>>,
    /// True if its token unwraps by RSA-OAEP with SHA-256 instead of SHA-1.
    pub oaep_sha256: bool,
    /// The old locked SMKs that it has without restrictions.
    pub opened: Vec<LockedSmkId>,
    /// Why its steps of a rotation fail.
    pub rotation_failure: Option<String>,
}

impl From<CeremonyReply> for CeremonyKeys {
    fn from(CeremonyReply { ceremony, transport_key, opened, .. }: CeremonyReply) -> Self {
        Self { ceremony, transport_key: transport_key.as_deref().map(Fingerprint::of), opened }
    }
}
