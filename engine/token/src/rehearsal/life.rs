//! A member's life, from its first session to its recovery.

use std::sync::Arc;

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, Generation, GroupId,
    KeyAlgorithm, ObjectClass, ObjectId, SlhDsa, Version, WayOut, WrapAlgorithm, WrappedKey,
};
use keyraft_core::key_encoding::PublicKey;
use zeroize::Zeroizing;

use super::steps::{Steps, limitation};
use crate::backend::Operation;
use crate::checks::known_answers;
use crate::checks::proofs::{CLONING, MEMBER_KEYS, RESTORE, TAKE_SMK};
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template;
use crate::objects::public_key::wrap_for;
use crate::objects::{key_check, key_wrap};
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::wrapping_keys::known_key;
use crate::wrapping_keys::smk::{Purpose, SMK};
use crate::wrapping_keys::ways_out::ATTEMPTS;
use crate::{
    Finding, RecoveryKey, Result, SmkPresence, TokenError, TokenErrorCause, TokenSettings, TransferMode,
    UsedKey, WrappedNewKey,
};

/// A member opens sessions beyond the configured ones to diagnose errors and to verify keys.
const SPARE_SESSIONS: usize = 3;
const ALLOW_WRAPPING: &str =
    "Allow AES keys to be wrapped and unwrapped in the token's policy, also those that were unwrapped";
const OTHER_SMK: TokenError = TokenError::Differs("the SMK is another one afterwards");

/// Opens all sessions, and uses objects of another session and thread in each. Returns the number to configure, if
/// that is a lower one.
pub(super) async fn count_sessions(steps: &Steps<'_>, configured: usize) -> Result<Option<usize>> {
    let wanted = configured + SPARE_SESSIONS;
    let count = steps.token.with_session(Work::Batch, move |inner, _| {
        let (_exclusive, mut sessions) = (inner.object_lock.write(), Vec::new());
        // Those of the owner and of this thread are open.
        for open in 2..wanted {
            match inner.open_session() {
                Ok(session) => inner.run_health_check(&session).map(|()| sessions.push(session))?,
                Err(fault) => return Ok(Some((open, TokenError::from(fault)))),
            }
        }
        Ok(None)
    });
    let Some((open, error)) = steps.timed(Work::Batch, count).await? else {
        steps.observer.report(Finding::ok("sessions", format!("{wanted} share their objects")));
        return Ok(None);
    };
    let (step, fewest) = (format!("open more than {open} sessions"), *TokenSettings::SESSIONS.start());
    steps.token.check_health().await?;
    if open <= fewest {
        return Err(steps.fail(steps.token.explain(&step, &error, "Raise the token's limit of sessions")));
    }
    let fitting = (open - SPARE_SESSIONS).max(fewest);
    steps
        .observer
        .report(steps.token.explain(&step, &error, &format!("Set token.sessions = {fitting}")).limited());
    Ok(Some(fitting))
}

/// Returns true if another member has to create the key pairs.
pub(super) async fn rehearse_member(steps: &Steps<'_>) -> Result<bool> {
    let (token, recovery) = (&steps.token, RecoveryKey::fixed()?);
    token.set_group(GroupId([0; 8]));
    // The proofs bring their own remedies.
    let own = steps.require(MEMBER_KEYS, "", steps.timed(Work::Batch, token.prove_member_keys()).await)?;
    steps.require(TAKE_SMK, "", steps.timed(Work::Batch, token.prove_join()).await)?;

    // With the recovery key, this process knows the SMK, and can act as another member.
    let created = steps.timed(Work::Write, token.create_smk(OLD, Some(recovery.public()))).await;
    let smk = steps.require("create a group", ALLOW_WRAPPING, created)?;
    let backup = smk.recovery.unwrap_or_default();
    let value = recovery.decrypt(&backup)?;

    let admit = async {
        let wrapped =
            steps.timed(Work::Write, token.wrap_smk_for(OLD, &smk.self_blob, recovery.public())).await?;
        if recovery.decrypt(&wrapped)? == value { Ok(()) } else { Err(OTHER_SMK) }
    };
    steps.require("give the SMK to a new member", ALLOW_WRAPPING, admit.await)?;
    check_protection(steps, OLD, &value, &smk.self_blob).await?;

    let rotate = async {
        let next = steps.timed(Work::Write, token.generate_smk(vec![own.transport_key])).await?;
        steps.timed(Work::Write, token.import_smk(NEW, &next.wrapped[0], &next.self_blob)).await
    };
    steps.require("rotate the SMK", ALLOW_WRAPPING, rotate.await)?;
    let only_imports = rehearse_key_types(steps, &value).await?;
    if only_imports {
        let remedy = "Give the group a member with the role full, or allow the export of private keys in the token's policy";
        steps.observer.report(limitation("create key pairs", "the token only imports them", remedy));
    }
    let retired = steps.timed(Work::Write, token.retire_smk(OLD)).await;
    steps.require("destroy the old SMK", "Let this user delete keys", retired)?;

    let restore = async {
        steps.timed(Work::Batch, token.prove_restore(recovery.public())).await?;
        let key = Arc::new(RecoveryKey::from_der(recovery.pkcs8()?)?);
        steps.timed(Work::Batch, token.restore_smk(OLD, &backup, &smk.self_blob, key)).await?;
        let presence = steps.timed(Work::Write, token.has_smk(OLD, &smk.self_blob)).await?;
        if presence == SmkPresence::Present { Ok(()) } else { Err(OTHER_SMK) }
    };
    steps.attempt(RESTORE, "Restore the group on another token", restore.await)?;
    steps.attempt(CLONING, "Use --replication smk", steps.timed(Work::Batch, token.prove_cloning()).await)?;
    Ok(only_imports)
}

// The life of a key of each type: created, imported, used, rewrapped and deleted.

/// The generation before the rehearsal's rotation.
pub(super) const OLD: Generation = Generation(1);
/// The generation after it.
pub(super) const NEW: Generation = Generation(2);

/// Rehearses the types that have passed the probe. `smk` is the value of the old SMK. Returns true if another member
/// has to create RSA or EC keys.
pub(super) async fn rehearse_key_types(steps: &Steps<'_>, smk: &[u8]) -> Result<bool> {
    let (profile, mut only_imports) = (steps.token.profile(), false);
    // The other sizes take seconds each, and need the same calls.
    let is_quick = |algorithm: &KeyAlgorithm| {
        !algorithm.is_slow_to_generate()
            || [known_answers::RSA, KeyAlgorithm::SlhDsa(SlhDsa::Sha2_128f)].contains(algorithm)
    };
    let all = KeyAlgorithm::supported().chain([KeyAlgorithm::ODD_SECRET]).filter(is_quick);
    for algorithm in all.filter(|algorithm| profile.supports(*algorithm, true).is_ok()) {
        let key = TestKey::new(steps, algorithm);
        let (step, result) = match key.generate_and_rotate().await {
            Err(TokenError::NotExported(_)) => {
                only_imports |= matches!(algorithm, KeyAlgorithm::Rsa { .. } | KeyAlgorithm::Ec(_));
                (format!("receive, use and delete {algorithm}"), key.receive(smk).await)
            }
            result => (format!("create, use, rotate and delete {algorithm}"), result),
        };
        let remedy = "Allow such keys to be generated, wrapped, unwrapped and stored in the token's policy";
        if algorithm == crate::wrapping_keys::smk::SMK {
            steps.require(&step, remedy, result)?;
        } else {
            steps.attempt(&step, remedy, result)?;
        }
        if !algorithm.is_post_quantum() && profile.generates(algorithm) {
            let remedy = "Allow the import of keys in the token's policy";
            steps.attempt(
                &format!("import and use a value of {algorithm}"),
                remedy,
                key.import_value().await,
            )?;
        }
    }
    Ok(only_imports)
}

struct TestKey<'a> {
    steps: &'a Steps<'a>,
    algorithm: KeyAlgorithm,
    transfer: TransferMode,
    requested: Attributes,
}

impl<'a> TestKey<'a> {
    fn new(steps: &'a Steps<'a>, algorithm: KeyAlgorithm) -> Self {
        let transfer =
            TransferMode { in_memory: steps.token.profile().supported_in_memory.clone(), ..OLD.into() };
        Self { steps, algorithm, transfer, requested: [(key_check::usage(algorithm), V::Bool(true))].into() }
    }

    async fn generate_and_rotate(&self) -> Result<()> {
        let Self { steps, algorithm, .. } = *self;
        let kind = if algorithm.is_slow_to_generate() { Work::Generate } else { Work::Write };
        let generate = steps.token.generate_and_wrap(self.transfer.clone(), algorithm, &self.requested);
        let mut key = steps.timed(kind, generate).await?;
        let before = self.import_use_and_delete(OLD, &key).await?;
        // A rotation changes only the envelope of a key that travels by value.
        if let Some(wrapped) = key.wrapped.as_ref().filter(|_| !self.transfer.by_value(algorithm)) {
            let record = self.record(&key);
            key.wrapped =
                Some(steps.timed(Work::Write, steps.token.rewrap(OLD, NEW.into(), &record, wrapped)).await?);
        }
        let is_same = self.import_use_and_delete(NEW, &key).await? == before;
        if is_same { Ok(()) } else { Err(TokenError::Differs("a key is another one after a rotation")) }
    }

    async fn import_value(&self) -> Result<()> {
        let value = known_answers::fixed_value(self.algorithm);
        let create =
            self.steps.token.create_and_wrap(self.transfer.clone(), self.algorithm, &self.requested, value);
        self.import_use_and_delete(OLD, &self.steps.timed(Work::Write, create).await?).await.map(drop)
    }

    /// Takes a key that this process has wrapped in the place of another member.
    async fn receive(&self, smk: &[u8]) -> Result<()> {
        let value = known_answers::fixed_value(self.algorithm);
        let public_attributes = match self.algorithm.is_pair() {
            true => key_wrap::public_of(self.algorithm, value)?.attributes(),
            false => Attributes::from_iter(self.algorithm.size_attributes()),
        };
        let wrapped =
            Some(WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes: known_key::wrap(smk, value)? });
        self.import_use_and_delete(OLD, &WrappedNewKey { wrapped, public_attributes }).await.map(drop)
    }

    fn record(&self, key: &WrappedNewKey) -> AttributeRecord {
        let attributes = self.requested.clone().into_iter().chain(key.public_attributes.clone()).collect();
        AttributeRecord {
            class: self.algorithm.resident_class(),
            algorithm: Some(self.algorithm),
            attributes,
        }
    }

    /// Returns the fingerprint of a secret. A private key is verified with its public key instead.
    async fn import_use_and_delete(&self, generation: Generation, key: &WrappedNewKey) -> Result<Vec<u8>> {
        let (Self { steps, algorithm, .. }, object, record) = (self, ObjectId(1), self.record(key));
        // Each copy gets a tag of its own, because some tokens keep the CKA_ID of a deleted key reserved.
        let name = ContentKey { object, version: Version(steps.token.load().1 as u32), generation };
        steps.timed(Work::Write, steps.token.import(name, &record, key.wrapped.as_ref())).await?;
        let (algorithm, public) = (*algorithm, PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO)));
        let operation = steps.token.with_session(Work::Use, move |inner, session| {
            let _exclusive = inner.object_lock.write();
            inner.with_keys_exclusively([&UsedKey::Replicated(object)], |[key]| match &public {
                Some(public) => key_check::check_private(session, key, public).map(|()| Vec::new()),
                None => key_check::fingerprint(session, key, algorithm),
            })
        });
        let used = steps.timed(Work::Use, operation).await;
        steps.timed(Work::Write, steps.token.drop_object(object)).await.and(used)
    }
}

// Asks the token for the rehearsal's own SMK, and for locked keys, in the ways that it should refuse.

/// Returns what the token gives for the SMK with this generation and blob.
type Request = fn(&TokenInner, &Session, Generation, &[u8]) -> Result<Zeroizing<Vec<u8>>>;

/// The step, whether it needs nothing but the PIN, and the request.
const REQUESTS: [(&str, bool, Request); 4] = [
    ("refuse to read a sensitive key", true, |inner, session, generation, _| {
        Ok(session.read(inner.smk(generation)?, A::VALUE)?)
    }),
    ("refuse to wrap a non-extractable key", true, |inner, session, generation, _| {
        let recipient = RecoveryKey::fixed()?;
        recipient.decrypt(&wrap_for(session, inner.smk(generation)?, recipient.public_key())?)
    }),
    ("refuse to decrypt with the transport key", false, |inner, session, generation, blob| {
        let transport = inner.member_key(Purpose::Transport)?;
        let delivery = inner.wrap_smk_for(session, generation, blob, transport.public.spki())?;
        Ok(session.run(Operation::Decrypt, &session.oaep_hash().mechanism(), transport.handle, &delivery)?)
    }),
    ("refuse to unwrap a key as readable", false, |inner, session, generation, blob| {
        let readable = template::key(SMK, false, false, true).usages(ObjectClass::SecretKey, |_| false);
        let mut temporary = TempObjects::new(session);
        let copy =
            temporary.add(session.unwrap(&session.rfc5649(), inner.smk(generation)?, blob, &readable)?);
        Ok(session.read(copy, A::VALUE)?)
    }),
];

pub(super) async fn check_protection(
    steps: &Steps<'_>,
    generation: Generation,
    value: &[u8],
    self_blob: &[u8],
) -> Result<()> {
    for (step, needs_only_pin, request) in REQUESTS {
        let blob = self_blob.to_vec();
        let answer = steps
            .token
            .with_session(Work::Write, move |inner, session| request(inner, session, generation, &blob));
        let revealed = |remedy| limitation(step, "the token returned CKR_OK and the test key", remedy);
        steps.observer.report(match steps.timed(Work::Batch, answer).await {
            Err(error) if error.cause() == TokenErrorCause::Failed => return Err(error),
            Err(error) => Finding::ok(step, error.to_string()),
            Ok(answer) if *answer != value => Finding::ok(step, "its answer is not the key"),
            Ok(_) if needs_only_pin => revealed(
                "Its PIN alone gives all keys, as with a password of a key file. Let only the member know it",
            ),
            Ok(_) => revealed(
                "Let only the member know the PIN, which gives all keys together with a data directory",
            ),
        });
    }
    Ok(())
}

/// Returns true if the token gives no locked key away.
pub(super) async fn check_ways_out(steps: &Steps<'_>) -> Result<bool> {
    const REMEDY: &str = "A locked group takes this token only after 'keyraft token accept'";
    let open = steps.timed(Work::Batch, steps.token.ways_out()).await;
    let Some(open) = steps.attempt("hold a locked SMK", "Use this token in an ordinary group", open)? else {
        return Ok(false);
    };
    if open.contains(&WayOut::HostMemory) {
        steps.observer.report(limitation(
            "keep locked keys from the host",
            WayOut::HostMemory.to_string(),
            REMEDY,
        ));
        return Ok(false);
    }
    for (way, attempt, _) in ATTEMPTS {
        let step = format!("refuse to {attempt}");
        let is_open = open.contains(&way);
        steps.observer.report(if is_open {
            limitation(&step, way.to_string(), REMEDY)
        } else {
            Finding::ok(step, "")
        });
    }
    Ok(open.is_empty())
}
