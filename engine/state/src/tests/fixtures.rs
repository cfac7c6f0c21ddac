//! The values and groups that the tests of this crate start from.

use crate::*;
use keyraft_core::domain::{
    ClientId, FeatureLevel, Fingerprint, Principal, Release, Residency, Role, TokenCapabilities,
};

/// With a fixed version, so that no test changes with that of the package.
pub(crate) const RELEASE: Release = Release { version: [0, 1, 0], ..Release::BUILT };

pub(crate) fn info(name: &str) -> MemberInfo {
    MemberInfo {
        release: RELEASE,
        name: name.into(),
        domains: vec![keyraft_core::domain::DomainId { name: "test".into(), check: [0; 2] }],
        address: format!("{name}:7100"),
        tls: Fingerprint([1; 32]),
        transport_key: vec![2; 4],
        profile: TokenCapabilities {
            exact_lengths: true,
            unwrap_template: true,
            residency: Residency::Session,
            ..TokenCapabilities::default()
        },
    }
}

pub(crate) fn bootstrap() -> Command {
    Command::Bootstrap(Box::new(Bootstrap {
        group: GroupId([1; 8]),
        epoch: ClusterEpoch(1),
        label: "keys".into(),
        info: info("one"),
        smk: Smk { generation: Generation(1), self_blob: vec![3; 40], recovery: Vec::new(), cloning: None },
        authority: Authority { generation: Generation(1), certificate: vec![4], sealed_key: envelope() },
        options: Options::default(),
    }))
}

pub(crate) fn envelope() -> Envelope {
    Envelope { nonce: [0; 12], sealed: vec![5; 3] }
}

pub(crate) fn pin_hash(text: &str) -> PinHash {
    PinHash { generation: Generation(1), envelope: Envelope { nonce: [0; 12], sealed: text.into() } }
}

pub(crate) fn object(content: ContentKey, class: ObjectClass) -> NewObject {
    let (envelope, excluded) = (envelope(), BTreeMap::new());
    NewObject { content, class, not_approved: None, envelope, excluded, owner: None }
}

pub(crate) fn request_context(born: u64, nonce: u64, sequence: u64, watermark: u64) -> RequestContext {
    let id = RequestId { client: ClientId { born: LogIndex(born), nonce }, sequence };
    RequestContext { id, watermark, parameters: [0; 16], generation: Generation(1) }
}

/// These entries name no author, so no role is checked.
pub(crate) fn create_objects(request: RequestContext, objects: Vec<NewObject>) -> Command {
    change_objects(request, ObjectChange::Create { objects, protected: false })
}

pub(crate) fn remove_objects(request: RequestContext, objects: Vec<ObjectId>) -> Command {
    change_objects(request, ObjectChange::Remove { objects, at: UnixMillis(0), kind: DeletionKind::Ordinary })
}

pub(crate) fn change_objects(request: RequestContext, change: ObjectChange) -> Command {
    Command::ChangeObjects { request, author: Authorship::Unchecked(None), change, record: None }
}

pub(crate) fn change_pin(who: Option<Principal>, role: Role, change: PinChange) -> Command {
    Command::ChangePin { author: Authorship::Unchecked(who), role, change }
}

pub(crate) fn apply(state: &mut State, command: Command) -> CommandResult {
    state.apply(LogIndex(state.applied().0 + 1), command).outcome
}

pub(crate) fn invite(id: InviteId) -> Command {
    let (at, expires) = (UnixMillis(1), UnixMillis(9));
    Command::Invite { id, secret_hash: [0; 32], at, expires, serving_role: ServingRole::Active }
}

/// Invites a member, and uses the invitation.
pub(crate) fn admit(state: &mut State, info: MemberInfo) -> CommandResult {
    let id = InviteId([1; 8]);
    apply(state, invite(id));
    apply(state, Command::Admit { invite: id, at: UnixMillis(1), info: Box::new(info) })
}

/// A group of three members. The third is not in sync.
pub(crate) fn group_of_three() -> State {
    group_at(RELEASE.newest_level)
}

/// The same at another level. Its members run the newest release, so [`upgrade`] can follow.
pub(crate) fn group_at(level: FeatureLevel) -> State {
    let (mut state, member) = (group_of_one_at(level), MemberId(2));
    assert_eq!(admit(&mut state, info("n0")), CommandResult::Admitted(member));
    assert_eq!(admit(&mut state, info("n1")), CommandResult::Admitted(MemberId(3)));
    apply(&mut state, Command::EnterInSync { member });
    apply(&mut state, Command::ReachInSync { member, reached: LogIndex(6) });
    assert_eq!(state.in_sync(), [MemberId(1), member].into());
    state
}

pub(crate) fn group_of_one_at(newest_level: FeatureLevel) -> State {
    let mut state = State::default();
    apply(&mut state, with_release(bootstrap(), Release { newest_level, ..RELEASE }));
    state.members[&MemberId(1)].info.release = RELEASE;
    state
}

/// Replaces the release in a command that has a member's record.
pub(crate) fn with_release(mut command: Command, release: Release) -> Command {
    match &mut command {
        Command::Bootstrap(bootstrap) => bootstrap.info.release = release,
        Command::Admit { info, .. } | Command::Announce { info, .. } => info.release = release,
        _ => {}
    }
    command
}

pub(crate) fn upgrade(state: &mut State) {
    assert_eq!(apply(state, Command::Upgrade(RELEASE.newest_level)), CommandResult::Applied);
}
