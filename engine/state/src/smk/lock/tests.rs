use super::*;
use crate::tests::fixtures::{
    apply, create_objects, envelope, group_of_three, info, object, request_context,
};
use crate::{
    Command, CommandResult, MemberCopy, RecoveryChange, RecoveryInstallation, RotationChange, Smk, codec,
};
use CeremonyPurpose::{Deliver, Rotate};
use keyraft_core::domain::{
    ContentKey, Fingerprint, LogIndex, ObjectClass, ObjectId, Recipient, RecoveryCopy, RotationReason,
    Version,
};

const M1: MemberId = MemberId(1);
const M2: MemberId = MemberId(2);
const M3: MemberId = MemberId(3);
const ID: CeremonyId = CeremonyId([1; 8]);
const ANSWER: AnswerId = AnswerId { ceremony: ID, hash: Fingerprint([0; 32]) };

type Outcome = Result<(), Rejection>;

fn run(state: &mut State, command: Command) -> Outcome {
    match apply(state, command) {
        CommandResult::Rejected(rejection) => Err(rejection),
        _ => Ok(()),
    }
}

fn change(state: &mut State, change: LockChange) -> Outcome {
    run(state, Command::Lock(Box::new(change)))
}

fn smk(number: u8) -> LockedSmk {
    LockedSmk::new(vec![number], vec![number])
}

fn token(token: u8, ways_out: &[WayOut], held: &[u8]) -> TokenReport {
    TokenReport {
        token: Fingerprint([token; 32]),
        ways_out: ways_out.iter().copied().collect(),
        held: held.iter().map(|number| smk(*number).id()).collect(),
        own_slot: BTreeSet::new(),
    }
}

fn hold(state: &mut State, members: &[MemberId], held: &[u8]) -> Outcome {
    members.iter().try_for_each(|member| change(state, LockChange::Report(*member, token(0, &[], held))))
}

fn confirm(state: &mut State, member: MemberId) -> Outcome {
    let transport_key = state.members[&member].info.transport_key.clone();
    let recipient = Recipient { transport_key, unlock_key: vec![5], cloning_key: None, tag: [1; 32] };
    let generation = state.generation().expect("has one");
    run(state, Command::Rotation(RotationChange::Confirm { member, generation, recipient }))
}

fn begin(
    state: &mut State,
    purpose: CeremonyPurpose,
    receivers: &[MemberId],
    without: &[MemberId],
) -> Outcome {
    let [receivers, without] = [receivers, without].map(|members| members.iter().copied().collect());
    let (generation, expires) = (state.generation().expect("has one"), UnixMillis(9));
    let ceremony = Ceremony { id: ID, purpose, generation, receivers, without, life_seconds: 1, expires };
    change(state, LockChange::Begin(ceremony, BTreeSet::new()))
}

fn installation(state: &State) -> Installation {
    let copy = MemberCopy { recipient_tag: [1; 32], smk: vec![2], envelope_key: vec![3], tag: [4; 32] };
    let last = state.smks().last().expect("has one").clone();
    Installation {
        smk: Smk { generation: Generation(last.generation.0 + 1), ..last },
        copies: state.rotation.recipients.keys().map(|member| (*member, copy.clone())).collect(),
        at: UnixMillis(5),
        reason: RotationReason::Requested,
    }
}

fn install(state: &mut State, number: u8, answer: Option<AnswerId>) -> Outcome {
    let (installation, locked) = (installation(state).into(), TaggedSmk { smk: smk(number), tag: [0; 32] });
    change(state, LockChange::Install { installation, locked, answer })
}

/// Generation 2 has the locked SMK 1. The third member lacks it.
fn locked() -> Result<State, Rejection> {
    let mut state = group_of_three();
    assert_eq!(state.check_purpose(CeremonyPurpose::Lock), Err(LockRejection::NoRecoveryKey.into()));
    state.smks[&Generation(1)].recovery =
        vec![RecoveryCopy { recipient: vec![1], smk: vec![1], envelope_key: vec![1], tag: [0; 32] }];
    [M1, M2, M3].into_iter().try_for_each(|member| confirm(&mut state, member))?;
    hold(&mut state, &[M1, M2, M3], &[])?;
    begin(&mut state, CeremonyPurpose::Lock, &[M1, M2], &[M3])?;
    hold(&mut state, &[M1, M2], &[1])?;
    install(&mut state, 1, Some(ANSWER))?;
    Ok(state)
}

#[test]
fn every_later_generation_is_locked_also_after_a_snapshot() -> Outcome {
    let bytes = codec::encode(&locked()?).expect("is encoded");
    let mut state: State = codec::decode(&bytes, bytes.len()).expect("is decoded");
    assert_eq!(state.lock, locked()?.lock);
    let ordinary = Command::Rotation(RotationChange::Install(Box::new(installation(&state))));
    assert!(run(&mut state, ordinary).is_err() && install(&mut state, 2, None).is_err());
    install(&mut state, 1, None)?;
    assert_eq!([1, 3].map(|number| state.locked_smk(Generation(number))), [None, Some(&smk(1))]);
    Ok(())
}

#[test]
fn new_smk_needs_all_members_that_were_not_left_out() -> Outcome {
    let mut state = locked()?;
    assert_eq!(begin(&mut state, Rotate, &[M1, M2], &[]), Err(LockRejection::LeftOut(M3).into()));
    assert_eq!(begin(&mut state, Rotate, &[M3], &[M1, M2]), Err(LockRejection::NoneInSync.into()));
    begin(&mut state, Rotate, &[M1, M3], &[M2])?;
    hold(&mut state, &[M1], &[1, 2])?;
    assert_eq!(install(&mut state, 2, Some(ANSWER)), Err(Rejection::RecipientChanged(M3)));
    hold(&mut state, &[M3], &[1, 2])?;
    install(&mut state, 2, Some(ANSWER))?;
    assert_eq!(state.required(), [M1].into());
    assert!(run(&mut state, Command::EnterInSync { member: M2 }).is_err());
    hold(&mut state, &[M2], &[2])?;
    assert!(state.members[&M2].rejoin_attempts.requested);
    run(&mut state, Command::EnterInSync { member: M2 })
}

#[test]
fn removal_voids_an_answer_and_only_a_later_smk_ends_the_exposure() -> Outcome {
    let mut state = locked()?;
    run(&mut state, Command::RemoveMember { member: M3 })?;
    assert!(!state.lock.is_exposed, "it was never a receiver");
    install(&mut state, 1, None)?;
    begin(&mut state, Rotate, &[M1, M2], &[])?;
    hold(&mut state, &[M1, M2], &[1, 2])?;
    assert!(!state.lock.is_obsolete(smk(2).id()));
    run(&mut state, Command::RemoveMember { member: M2 })?;
    assert_eq!(install(&mut state, 2, Some(ANSWER)), Err(LockRejection::NotRunning(ID).into()));
    install(&mut state, 1, None)?;
    assert!(state.lock.is_exposed && state.lock.is_obsolete(smk(2).id()));
    begin(&mut state, Rotate, &[M1], &[])?;
    hold(&mut state, &[M1], &[1, 3])?;
    install(&mut state, 3, Some(ANSWER))?;
    assert!(!state.lock.is_exposed);
    let forced = state.survived_by(M1, info("one"), LogIndex(99)).expect("is a member");
    assert!(forced.lock.is_exposed && forced.lock.ceremony.is_none());
    Ok(())
}

#[test]
fn interrupted_rewrap_keeps_its_last_holder_and_finishes_beyond_the_ordinary_limit() -> Outcome {
    let mut state = locked()?;
    let content = ContentKey { object: ObjectId(1), version: Version(1), generation: Generation(2) };
    run(&mut state, Command::ReserveIds { member: M1, count: 1 })?;
    let objects = vec![object(content, ObjectClass::SecretKey)];
    run(&mut state, create_objects(request_context(1, 1, 1, 0), objects))?;
    begin(&mut state, Rotate, &[M1, M2], &[M3])?;
    hold(&mut state, &[M1], &[1, 2])?;
    hold(&mut state, &[M2], &[2])?;
    install(&mut state, 2, Some(ANSWER))?;
    assert_eq!(begin(&mut state, Rotate, &[M1, M2], &[M3]), Err(LockRejection::Running(ID, Rotate).into()));
    change(&mut state, LockChange::End(ID))?;
    assert!(state.uses_old_locked_smk() && state.lacks_locked_smk(M2));
    assert_eq!(state.remove_member(M1), Err(LockRejection::LastHolder(M1).into()));

    while install(&mut state, 2, None).is_ok() {}
    begin(&mut state, Rotate, &[M1, M2], &[M3])?;
    hold(&mut state, &[M1, M2], &[3])?;
    install(&mut state, 3, Some(ANSWER))?;
    let rewrapped = ContentKey { generation: state.generation().expect("has one"), ..content };
    run(&mut state, Command::Rotation(RotationChange::Rewrap(vec![(rewrapped, envelope())])))?;
    assert!(!state.uses_old_locked_smk() && !state.lacks_locked_smk(M2));
    Ok(())
}

#[test]
fn only_a_confirmation_for_its_last_ceremony_clears_a_receiver() -> Outcome {
    let mut state = locked()?;
    change(&mut state, LockChange::Closed([(M1, ID), (M2, CeremonyId([2; 8]))].into()))?;
    assert_eq!(state.lock.unclosed, BTreeMap::from([(M2, ID)]));
    Ok(())
}

#[test]
fn acceptance_is_for_one_token_and_its_known_ways_out() -> Outcome {
    let (mut state, weak) = (locked()?, |number, held: &[u8]| token(number, &[WayOut::Copy], held));
    assert!(state.check_token("n1", &weak(1, &[])).is_err());
    change(&mut state, LockChange::Accept("n1".into()))?;
    change(&mut state, LockChange::Report(M3, weak(1, &[])))?;
    begin(&mut state, Deliver, &[M3], &[])?;
    assert!(state.check_token("n1", &weak(2, &[])).is_err() && state.lock.weak_holders.is_empty());
    change(&mut state, LockChange::Report(M3, token(1, &[WayOut::Reading], &[])))?;
    assert!(begin(&mut state, Deliver, &[M3], &[]).is_err());
    change(&mut state, LockChange::Report(M3, weak(1, &[1])))?;
    run(&mut state, Command::RemoveMember { member: M3 })?;
    assert!(state.check_token("n1", &weak(1, &[])).is_err() && state.lock.weak_holders.contains_key("n1"));
    Ok(())
}

#[test]
fn no_generation_is_encrypted_to_a_transport_key_that_is_being_replaced() -> Outcome {
    let (mut state, retire) = (locked()?, LockChange::RetireTransportKey(M1));
    [M1, M2, M3].into_iter().try_for_each(|member| confirm(&mut state, member))?;
    assert!(change(&mut state, retire.clone()).is_err(), "the old generation is live");
    state.group.as_mut().expect("exists").authority.generation = Generation(2);
    run(&mut state, Command::Rotation(RotationChange::Retire(Generation(1))))?;
    install(&mut state, 1, None)?;
    assert!(change(&mut state, retire.clone()).is_err(), "a copy is not imported yet");
    confirm(&mut state, M1)?;
    change(&mut state, retire)?;
    assert!(confirm(&mut state, M1).is_err() && install(&mut state, 1, None).is_err());
    change(&mut state, LockChange::SetTransportKey(M1, vec![9]))?;
    assert_eq!([M1, M2].map(|member| state.has_old_transport_key(member)), [false, true]);
    confirm(&mut state, M1)?;
    install(&mut state, 1, None)
}

fn for_key(state: &State, key: u8) -> RecoveryInstallation {
    let mut new =
        RecoveryInstallation { installation: installation(state), earlier: state.smks().cloned().collect() };
    new.earlier
        .iter_mut()
        .chain([&mut new.installation.smk])
        .for_each(|smk| smk.recovery[0].recipient = vec![key]);
    new
}

#[test]
fn recovery_keys_change_only_to_those_that_the_ceremony_was_begun_for() -> Outcome {
    let mut state = locked()?;
    let set = |change: RecoveryChange| Command::Rotation(RotationChange::SetRecoveryKeys(change.into()));
    let finish = |state: &mut State, key: u8, wrapped_for: u8| {
        let earlier =
            vec![LockedSmk { later: [(Fingerprint::of(&[wrapped_for]), vec![1])].into(), ..smk(1) }];
        let (new, locked) = (for_key(state, key).into(), TaggedSmk { smk: smk(2), tag: [0; 32] });
        change(state, LockChange::InstallForNewKeys { new, locked, answer: ANSWER, earlier })
    };
    let (new, locked) = (for_key(&state, 7), TaggedSmk { smk: smk(1), tag: [0; 32] });
    assert!(run(&mut state, set(RecoveryChange::Install(new.clone()))).is_err());
    assert!(
        change(
            &mut state,
            LockChange::Install { installation: new.installation.into(), locked, answer: None }
        )
        .is_err()
    );
    begin(&mut state, Rotate, &[M1, M2], &[M3])?;
    hold(&mut state, &[M1, M2], &[1, 2])?;
    assert!(finish(&mut state, 7, 7).is_err());

    let ceremony = state.lock.awaiting(ID)?.clone();
    for invalid in [vec![], vec![vec![7]; 2], vec![vec![7], vec![8], vec![9]]] {
        assert!(run(&mut state, set(RecoveryChange::Begin(ceremony.clone(), invalid))).is_err());
    }
    run(&mut state, set(RecoveryChange::Begin(ceremony, vec![vec![7]])))?;
    assert!(install(&mut state, 2, Some(ANSWER)).is_err());
    assert!(finish(&mut state, 8, 8).is_err() && finish(&mut state, 7, 8).is_err());
    assert_eq!(state.recovery_keys(), [[1]]);
    finish(&mut state, 7, 7)?;
    assert!(state.smks().all(|smk| smk.recovery_keys() == [[7]]) && state.is_authority_exposed());
    assert_eq!(state.former_recovery_keys(), [Fingerprint::of(&[1])]);
    assert_eq!(codec::decode(&codec::encode(&state).expect("is encoded"), 99_999), Ok(state));
    Ok(())
}
