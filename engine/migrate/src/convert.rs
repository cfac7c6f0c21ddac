//! Writes the store, the list of the own slot and the identity in today's format.

use crate::error::MigrateError;
use crate::old;
use data_encoding::BASE64_NOPAD;
use keyraft_core::domain::{
    ClientId, ClusterEpoch, ContentKey, EnvelopeContent, Generation, LogIndex, MemberInfo, PartitionId,
    RecoveryCopy, Release, RequestId, Role, fips,
};
use keyraft_custody::envelope::{self, EnvelopeKey, tags};
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::local_changes::{ListFull, LocalChangeList, LocalChanges, MemberObject};
use keyraft_engine::member::{self, Identity, MemberConfig, StartError, data_dir};
use keyraft_engine::raft::SurvivingLog;
use keyraft_engine::transport::random_bytes;
use keyraft_engine::virtual_slot::pin::PinVerifier;
use keyraft_protocol::{Roster, RosterRow};
use keyraft_state::store::{Checkpoint, Store};
use keyraft_state::{
    Authority, Authorship, Bootstrap, Command, CommandResult, Object, Phase, PinChange, Smk, State,
};
use keyraft_storage::Storage;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// b75852a could not rotate its SMK.
const GENERATION: Generation = Generation(1);

/// Fills the empty directory `config.dir`, and reads it back. The token is opened with `login`.
pub(crate) async fn write(
    old: &old::Directory,
    config: &MemberConfig,
    login: &MemberConfig,
) -> Result<(), MigrateError> {
    let member = old.identity.member;
    // They differ if a `force-quorum` was interrupted.
    let epoch = old.identity.epoch.max(old.group.epoch);
    let locked = |(generation, self_blob, locked_envelope_key)| data_dir::LockedGeneration {
        generation,
        self_blob,
        locked_envelope_key,
    };
    let mut identity = Identity {
        level: Release::current().newest_level,
        group: old.identity.group,
        epoch: ClusterEpoch(epoch.0 + 1),
        member,
        certificate: old.identity.certificate.clone(),
        tls_key: old.identity.tls_key.clone(),
        roster: Roster::default(),
        generations: old.identity.generations.iter().cloned().map(locked).collect(),
    };
    let (keys, info) = member::unlock_stopped(login, &identity).await?;
    identity.roster = Roster(vec![RosterRow { member, address: info.address.clone(), tls: info.tls }]);
    let key =
        keys.get(GENERATION).ok_or_else(|| MigrateError::damaged("identity", "it has no envelope key"))?;

    let Storage { mut log, store, .. } = Storage::open(&config.dir)?;
    let store: Arc<dyn Store> = store;
    let mut state = group_state(old, epoch, &info, &key)?;
    let (mut objects, mut unsupported) = (Vec::new(), BTreeMap::new());
    for row in old.state.kept_objects() {
        let (content, class, envelope) = (row.content, row.class, old.envelope(row.content)?);
        let algorithm = open(old, &key, content, &envelope)?.record.algorithm.filter(|_| class.is_resident());
        let refusal = row.excluded.get(&member).map(|refusal| refusal.reason.clone());
        let forbidden = algorithm.and_then(|algorithm| info.profile.check_approved(algorithm).err());
        let reason = refusal.or(forbidden.map(|reason| reason.to_string()));
        unsupported.extend(reason.map(|reason| (content.object, reason)));
        let not_approved = algorithm.filter(|algorithm| !fips::is_approved_key(*algorithm));
        let (phase, excluded) = (Phase::Active, BTreeMap::new());
        objects.push(Object { content, class, not_approved, phase, excluded, index: row.index });
        store.put_contents(&[(content, envelope)]).map_err(MigrateError::io(&config.dir))?;
    }
    state.carry_over(member, old.state.next_member, old.state.next_object, objects);
    state.reset_exclusions(member, &unsupported);
    for command in settings(old, &key)? {
        apply(&mut state, command)?;
    }
    let checkpoint = Checkpoint { last: Some(old.last), state, ..Checkpoint::default() };
    let forced =
        SurvivingLog::of_checkpoint(checkpoint).force_new_cluster(member, info, &mut log, &store).await;
    forced.map_err(StartError::from)?;
    drop((log, store));

    write_own_slot(old, &config.dir, keys)?;
    data_dir::save(&config.dir, &identity).map_err(StartError::from)?;
    // Loading the checkpoint also looks for the envelope of every object.
    let Storage { log, store, .. } = Storage::open(&config.dir)?;
    member::check_store(config, log, store).await?;
    Ok(())
}

fn open(
    old: &old::Directory,
    key: &EnvelopeKey,
    content: ContentKey,
    sealed: &keyraft_core::domain::Envelope,
) -> Result<EnvelopeContent, MigrateError> {
    envelope::open(key, old.identity.group, content, sealed)
        .map_err(|error| MigrateError::damaged(format!("object {}", content.object), error))
}

fn apply(state: &mut State, command: Command) -> Result<(), MigrateError> {
    let name = command.to_string();
    match state.apply(LogIndex(state.applied().0 + 1), command).outcome {
        CommandResult::Rejected(rejection) => Err(MigrateError::damaged(name, rejection)),
        _ => Ok(()),
    }
}

/// The group with its SMK, its CA and its options.
fn group_state(
    old: &old::Directory,
    epoch: ClusterEpoch,
    info: &MemberInfo,
    key: &EnvelopeKey,
) -> Result<State, MigrateError> {
    let smk =
        old.state.smks.get(&GENERATION).ok_or_else(|| MigrateError::damaged("the SMK", "it is missing"))?;
    let recovery = smk.recovery.clone().map(|(recipient, smk, envelope_key)| {
        let tag = tags::recovery_tag(key, &recipient);
        RecoveryCopy { recipient, smk, envelope_key, tag }
    });
    let (certificate, sealed_key) = old.group.authority.clone();
    let bootstrap = Bootstrap {
        group: old.group.id,
        epoch,
        label: old.group.label.clone(),
        info: info.clone(),
        smk: Smk {
            generation: GENERATION,
            self_blob: smk.self_blob.clone(),
            recovery: Vec::from_iter(recovery),
            cloning: None,
        },
        authority: Authority { certificate, generation: GENERATION, sealed_key },
        options: old.state.options,
    };
    let mut state = State::default();
    apply(&mut state, Command::Bootstrap(Box::new(bootstrap)))?;
    Ok(state)
}

/// The commands that set the PINs, the counters of wrong ones, the clients and the member's priority.
fn settings(old: &old::Directory, key: &EnvelopeKey) -> Result<Vec<Command>, MigrateError> {
    let (pins, member) = (&old.state.pins, old.identity.member);
    let mut commands = Vec::new();
    for (role, pin) in [(Role::User, &pins.user), (Role::SecurityOfficer, &pins.security_officer)] {
        let Some(text) = &pin.hash else { continue };
        let verifier = pin_verifier(text)
            .ok_or_else(|| MigrateError::damaged(format!("the {role} PIN"), "its hash cannot be read"))?;
        let nonce = random_bytes().map_err(|error| StartError::Random(error.to_string()))?;
        let hash = verifier
            .seal((GENERATION, key), (PartitionId::DEFAULT, role), nonce)
            .map_err(StartError::from)?;
        let change = PinChange::Set { hash: Some(hash), follows: 0, by: None };
        commands.push(Command::ChangePin { author: Authorship::Unchecked(None), role, change });
    }
    for ((who, role), tries) in &pins.tries {
        for (attempt, tag) in tries.attempts.iter().copied() {
            let author = Authorship::Unchecked(Some(who.clone()));
            commands.push(Command::ChangePin {
                author,
                role: *role,
                change: PinChange::CountAttempt(attempt, tag),
            });
        }
    }
    let clients = old.state.applications.iter();
    commands.extend(clients.map(|(name, tls)| Command::AddClient {
        name: name.clone(),
        tls: *tls,
        host_config: None,
    }));
    let row = old.state.members.get(&member);
    commands.extend(row.map(|row| Command::SetPriority { member, priority: row.priority }));
    Ok(commands)
}

/// b75852a stored the output of argon2id as a PHC string. That output is today's key of the PIN.
fn pin_verifier(text: &str) -> Option<PinVerifier> {
    let (memory_kib, rest) = text.strip_prefix("$argon2id$v=19$m=")?.split_once(",t=")?;
    let (passes, rest) = rest.split_once(",p=1$")?;
    let (salt, key) = rest.split_once('$')?;
    let salt = BASE64_NOPAD.decode(salt.as_bytes()).ok()?.try_into().ok()?;
    let key = BASE64_NOPAD.decode(key.as_bytes()).ok()?.try_into().ok()?;
    Some(PinVerifier::from_key(memory_kib.parse().ok()?, passes.parse().ok()?, salt, &key))
}

fn write_own_slot(old: &old::Directory, dir: &Path, keys: EnvelopeKeys) -> Result<(), MigrateError> {
    let (group, member) = (old.identity.group, old.identity.member);
    let list = match &old.own_slot {
        Some(list) => own_slot(old, list).map_err(|error| MigrateError::damaged("direct", error))?,
        // It also replaces an old file that belongs to another member.
        None => LocalChangeList::new(group, member),
    };
    let file = LocalChanges::open(dir, group, member, Arc::new(keys)).map_err(StartError::from)?;
    Ok(file.save(&file.list(), list).map_err(StartError::from)?)
}

fn own_slot(old: &old::Directory, from: &old::OwnSlot) -> Result<LocalChangeList, ListFull> {
    let mut list = LocalChangeList::new(from.group, from.member);
    list.next_ids(from.last.into())?;
    // The results of old requests are not carried over, so an object that the group has would be adopted twice.
    let is_adopted = |object: &&MemberObject| object.adoption.is_some_and(|id| old.state.has_created(id));
    let objects = from.objects.values().filter(|object| !is_adopted(object));
    list.put(objects.map(|object| MemberObject { adoption: None, ..object.clone() }).collect())?;
    let no_request = RequestId { client: ClientId { born: LogIndex(0), nonce: 0 }, sequence: 0 };
    from.deleted.iter().try_for_each(|object| list.delete(*object, no_request))?;
    Ok(list)
}
