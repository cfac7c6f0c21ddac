//! Creates a group: its first member, its SMK, its CA, the first entries of its log.

use super::data_dir::{self, Identity, LockedGeneration};
use super::{FIRST_MEMBER, MemberConfig, StartError, member_info, open_token, random, unlock_stopped};
use crate::access::authority_context;
use crate::ceremony::examine_token;
use crate::context::rejection_failure;
use crate::raft::{self, Consensus, LinkFailure, RaftTransport};
use crate::transport::pki;
use crate::virtual_slot::pin::PinVerifier;
use futures::future::BoxFuture;
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{
    ClusterEpoch, Generation, GroupId, MemberId, Options, PartitionId, RecoveryCopy, Release, Replication,
    Role, TokenReport,
};
use keyraft_custody::envelope::{EnvelopeKey, seal_bytes, tags};
use keyraft_protocol::{Channel, RaftCall, Roster, RosterRow, SecretBytes};
use keyraft_state::log::RaftLog;
use keyraft_state::store::Store;
use keyraft_state::{
    Author, Authority, Bootstrap, Command, CommandResult, KmipAuthorityChange, Lock, LockChange,
    LockRejection, PinChange, Smk, State, TaggedSmk,
};
use keyraft_token::{NewSmk, Token};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct InitGroup {
    /// The virtual token's label.
    pub label: String,
    /// SubjectPublicKeyInfo (DER) of an offline RSA key that can decrypt everything if all tokens are lost.
    pub recovery_key: Option<Vec<u8>>,
    /// How keys get from one token to the others. It cannot be changed later.
    pub replication: Replication,
    pub options: Options,
    /// The virtual token's user PIN. Without one, nobody can log in.
    pub user_pin: Option<SecretBytes>,
    /// Its security officer's PIN.
    pub so_pin: Option<SecretBytes>,
    /// True for a locked group. It needs a recovery key.
    pub locked: bool,
    /// The names of the members, this one or later ones, whose tokens a locked group accepts despite their ways out.
    pub accepted_tokens: Vec<String>,
}

/// A group with a single member has no peers.
struct NoPeers;

impl RaftTransport for NoPeers {
    fn call(
        &self,
        to: MemberId,
        _channel: Channel,
        _call: RaftCall,
        _body: Vec<u8>,
        _deadline: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, LinkFailure>> {
        Box::pin(
            async move { Err(LinkFailure::Unreachable(format!("{to}: the group is still being created"))) },
        )
    }
}

const FIRST_GENERATION: Generation = Generation(1);

/// The commands that set the given PINs.
fn pin_commands(group: &InitGroup, key: &EnvelopeKey) -> Result<Vec<Command>, StartError> {
    let pins = [(Role::User, &group.user_pin), (Role::SecurityOfficer, &group.so_pin)];
    let configured = pins.into_iter().filter_map(|(role, pin)| Some((role, pin.as_ref()?)));
    configured
        .map(|(role, pin)| {
            let hash = Some(PinVerifier::new(pin, random()?)?.seal(
                (FIRST_GENERATION, key),
                (PartitionId::DEFAULT, role),
                random()?,
            )?);
            Ok(Command::of_pin(
                Author::operator(PartitionId::DEFAULT),
                role,
                PinChange::Set { hash, follows: 0, by: None },
            ))
        })
        .collect()
}

/// The commands that give the KMIP ports a CA that no module ever trusts.
fn kmip_authority_commands(group: GroupId, key: &EnvelopeKey) -> Result<[Command; 2], StartError> {
    let (certificate, authority_key) = pki::kmip::new_authority(group)?;
    let sealed_key = seal_bytes(key, &authority_context(group), &authority_key, random()?)?;
    let authority = Authority { certificate: certificate.clone(), generation: FIRST_GENERATION, sealed_key };
    Ok([KmipAuthorityChange::Create(authority), KmipAuthorityChange::Activate(certificate)]
        .map(Command::ChangeKmipAuthority))
}

/// Tries the ways out of the token with which a locked group begins, and refuses one that is not accepted.
pub(super) async fn check_first_token(
    config: &MemberConfig,
    token: &Token,
    accepted: &[String],
) -> Result<TokenReport, StartError> {
    let report = examine_token(token).await?;
    if !report.ways_out.is_empty() && !accepted.contains(&config.name) {
        return Err(StartError::TokenNotAccepted { name: config.name.clone(), ways_out: report.ways_out });
    }
    Ok(report)
}

/// The recovery key of a group that is to be locked.
fn key_for_locking(group: &InitGroup) -> Result<Option<&[u8]>, StartError> {
    let rejection = match (group.replication, group.recovery_key.as_deref()) {
        _ if !group.locked => return Ok(None),
        (Replication::Smk, Some(key)) => return Ok(Some(key)),
        (Replication::Smk, None) => LockRejection::NoRecoveryKey,
        (Replication::Cloning, _) => LockRejection::Cloning,
    };
    Err(rejection_failure(&rejection.into()).into())
}

/// Creates the locked SMK in the token, and the commands that lock the group before its first key.
async fn lock_commands(
    config: &MemberConfig,
    token: &Token,
    group: &InitGroup,
    key: &EnvelopeKey,
) -> Result<Vec<Command>, StartError> {
    let Some(recovery_key) = key_for_locking(group)? else { return Ok(Vec::new()) };
    let mut report = check_first_token(config, token, &group.accepted_tokens).await?;
    let smk = token.create_locked_smk(recovery_key).await?;
    report.held.insert(smk.id());
    let locked = TaggedSmk { tag: tags::locked_smk_tag(key, smk.id()), smk };
    let changes =
        [LockChange::Init(locked, MemberClock::default().unix()), LockChange::Report(FIRST_MEMBER, report)];
    let accepted = group.accepted_tokens.iter().cloned().map(LockChange::Accept);
    Ok(accepted.chain(changes).map(|change| Command::Lock(Box::new(change))).collect())
}

/// The first entries of the group's log.
async fn initial_entries(
    consensus: &Consensus,
    bootstrap: Bootstrap,
    commands: Vec<Command>,
) -> Result<(), StartError> {
    consensus.bootstrap(bootstrap).await?;
    for command in commands {
        if let (_, CommandResult::Rejected(rejection)) = consensus.propose(command).await? {
            return Err(rejection_failure(&rejection).into());
        }
    }
    Ok(())
}

/// Creates the SMK or the cloning key in the token, and the copy for the recovery key.
async fn first_generation(
    token: &Token,
    group: &InitGroup,
    envelope_key: &EnvelopeKey,
) -> Result<Smk, StartError> {
    let recovery_key = group.recovery_key.as_deref();
    if let Some(key) = recovery_key {
        token.prove_restore(key).await?;
    }
    let (smk, cloning) = match group.replication {
        Replication::Smk => {
            token.prove_join().await?;
            (token.create_smk(FIRST_GENERATION, recovery_key).await?, None)
        }
        Replication::Cloning => {
            token.prove_cloning().await?;
            let tokens = vec![token.get_or_create_cloning_key().await?];
            let no_smk = NewSmk { self_blob: Vec::new(), recovery: Some(Vec::new()) };
            (no_smk, Some(tags::cloned_for(envelope_key, tokens, group.recovery_key.as_slice())))
        }
    };
    let recovery = match recovery_key.zip(smk.recovery) {
        Some((recipient, smk)) => vec![RecoveryCopy {
            recipient: recipient.to_vec(),
            smk,
            envelope_key: envelope_key.encrypt_to(token, recipient)?,
            tag: tags::recovery_tag(envelope_key, recipient),
        }],
        None => Vec::new(),
    };
    Ok(Smk { generation: FIRST_GENERATION, self_blob: smk.self_blob, recovery, cloning })
}

/// Creates a group with this member as its first. Everything is on disk when this returns, and nothing is
/// running.
pub fn init(
    config: &MemberConfig,
    group: InitGroup,
    log: RaftLog,
    store: Arc<dyn Store>,
) -> BoxFuture<'_, Result<(), StartError>> {
    Box::pin(async move {
        data_dir::check_vacant(&config.dir)?;
        key_for_locking(&group)?;
        let envelope_key = EnvelopeKey::generate().map_err(|error| StartError::Random(error.to_string()))?;
        let mut commands = pin_commands(&group, &envelope_key)?;
        data_dir::prepare(&config.dir)?;
        let id = GroupId(random()?);
        commands.extend(kmip_authority_commands(id, &envelope_key)?);
        let token = open_token(config).await?;
        token.set_group(id);
        let keys = token.prove_member_keys().await?;
        let locked_envelope_key = envelope_key.encrypt_to(&token, &keys.unlock_key)?;
        commands.extend(lock_commands(config, &token, &group, &envelope_key).await?);
        let smk = first_generation(&token, &group, &envelope_key).await?;

        let (authority, authority_key) = pki::new_authority(id)?;
        let tls_key = pki::new_tls_key()?;
        let request = pki::signing_request(&tls_key)?;
        let certificate = pki::sign(&authority, &authority_key, &request, FIRST_MEMBER, id)?;
        let tls = pki::fingerprint(&certificate)?;
        let sealed_key = seal_bytes(&envelope_key, &authority_context(id), &authority_key, random()?)?;
        let bootstrap = Bootstrap {
            group: id,
            epoch: ClusterEpoch(1),
            label: group.label,
            info: member_info(config, tls, &keys, token.profile().at_level(Release::current().newest_level)),
            smk: smk.clone(),
            authority: Authority { certificate: authority, generation: FIRST_GENERATION, sealed_key },
            options: group.options,
        };
        token.close().await;
        let consensus = Consensus::start(FIRST_MEMBER, log, store, Arc::new(NoPeers), config.timings).await?;
        let result = initial_entries(&consensus, bootstrap, commands).await;
        consensus.shutdown().await;
        result?;
        let address = config.advertise.clone();
        let identity = Identity {
            level: Release::current().newest_level,
            group: id,
            epoch: ClusterEpoch(1),
            member: FIRST_MEMBER,
            certificate,
            tls_key,
            roster: Roster(vec![RosterRow { member: FIRST_MEMBER, address, tls }]),
            generations: vec![LockedGeneration {
                generation: FIRST_GENERATION,
                self_blob: smk.self_blob,
                locked_envelope_key,
            }],
        };
        Ok(data_dir::save(&config.dir, &identity)?)
    })
}

/// Checks an `init` that has created its group, but was interrupted before it could say so. Changes nothing.
/// An error if that group has other settings than the `wanted` ones, because a success would not be true.
pub fn confirm_init<'a>(
    config: &'a MemberConfig,
    wanted: &'a InitGroup,
    mut log: RaftLog,
    store: Arc<dyn Store>,
) -> BoxFuture<'a, Result<(), StartError>> {
    Box::pin(async move {
        let identity = data_dir::load(&config.dir)?;
        if identity.epoch != ClusterEpoch(1) {
            // The interrupted command was a restore.
            data_dir::check_vacant(&config.dir)?;
        }
        let state = raft::read_surviving_log(&mut log, &store).await?.state;
        let differs = |setting| StartError::CreatedOtherwise { dir: config.dir.clone(), setting };
        if let Some(setting) = differing_setting(&state, wanted, &config.name) {
            return Err(differs(setting));
        }
        // Also without PINs to compare: the configuration may name another token by now.
        let (keys, _) = unlock_stopped(config, &identity).await?;
        for (role, pin, setting) in [
            (Role::User, &wanted.user_pin, "the user PIN"),
            (Role::SecurityOfficer, &wanted.so_pin, "the security officer's PIN"),
        ] {
            let is_same = match (pin, &state.pins().pin(role).hash) {
                (Some(pin), Some(hash)) => {
                    let verifier = PinVerifier::open(&keys, (PartitionId::DEFAULT, role), hash)?;
                    verifier.accepts(&verifier.derive_key(pin)?)
                }
                (pin, hash) => pin.is_none() && hash.is_none(),
            };
            if !is_same {
                return Err(differs(setting));
            }
        }
        Ok(())
    })
}

fn differing_setting(state: &State, wanted: &InitGroup, own_name: &str) -> Option<&'static str> {
    [
        (state.group().is_some_and(|group| group.label == wanted.label), "the label"),
        (state.replication() == wanted.replication, "the replication"),
        (state.recovery_keys() == wanted.recovery_key.as_slice(), "the recovery key"),
        (state.is_locked() == wanted.locked, "the locking"),
        (
            !wanted.locked || accepts_same_tokens(state.lock(), &wanted.accepted_tokens, own_name),
            "the accepted tokens",
        ),
    ]
    .into_iter()
    .find_map(|(is_same, setting)| (!is_same).then_some(setting))
}

/// The first member's token has used its acceptance up, whether it needed one or not.
fn accepts_same_tokens(lock: &Lock, wanted: &[String], own_name: &str) -> bool {
    let (own, others): (BTreeSet<_>, BTreeSet<_>) = wanted.iter().cloned().partition(|name| name == own_name);
    let has_ways_out = lock.tokens.values().any(|token| !token.report.ways_out.is_empty());
    others == lock.accepted_names && !(has_ways_out && own.is_empty())
}
