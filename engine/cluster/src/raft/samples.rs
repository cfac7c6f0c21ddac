//! Commands and states for the tests.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ClientId, ClusterEpoch, ContentKey, Envelope, Fingerprint, Generation, GroupId, GroupOption, InviteId,
    LogIndex, ManagementChange, MemberId, MemberInfo, ObjectClass, ObjectId, Options, PartialKeys,
    PartitionChange, PartitionSettings, Release, RequestId, Residency, TokenCapabilities, Version,
};
use keyraft_core::limits::{ID_BLOCK_COUNT, TEXT_MAX_BYTES};
use keyraft_state::raft::{LeaderId, LogId, Membership};
use keyraft_state::store::Checkpoint;
use keyraft_state::{
    Authority, Bootstrap, Command, CommandResult, Finalization, FinalizationResult, NewObject, Refusal,
    RequestContext, Smk, State,
};
use keyraft_state::{Authorship, ObjectChange};
use openraft::EmptyNode;
use std::collections::{BTreeMap, BTreeSet};

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term }, index)
}

pub fn membership(
    log_id: Option<LogId>,
    configs: Vec<BTreeSet<u64>>,
    nodes: impl IntoIterator<Item = u64>,
) -> Membership {
    let nodes: BTreeMap<u64, EmptyNode> = nodes.into_iter().map(|id| (id, EmptyNode {})).collect();
    Membership::new(log_id, openraft::Membership::new(configs, nodes).expect("the voters are nodes"))
}

pub fn info(number: u64) -> MemberInfo {
    MemberInfo {
        release: Release::BUILT,
        name: format!("member {number}"),
        domains: vec![keyraft_core::domain::DomainId { name: "test".into(), check: [0; 2] }],
        address: format!("host{number}:7000"),
        tls: Fingerprint([number as u8; 32]),
        transport_key: vec![1; 422],
        profile: TokenCapabilities {
            residency: Residency::Session,
            exact_lengths: true,
            unwrap_template: true,
            ..TokenCapabilities::default()
        },
    }
}

pub fn bootstrap() -> Bootstrap {
    let sealed_key = Envelope { nonce: [3; 12], sealed: vec![4; 200] };
    Bootstrap {
        group: GroupId([7; 8]),
        epoch: ClusterEpoch(1),
        label: "test".into(),
        info: info(1),
        smk: Smk { generation: Generation(1), self_blob: vec![9; 40], recovery: Vec::new(), cloning: None },
        authority: Authority { generation: Generation(1), certificate: vec![5; 300], sealed_key },
        options: Options::default(),
    }
}

/// Reserves an object id. The result is different each time, so a lost command would be noticed.
pub fn reserve_one() -> Command {
    Command::ReserveIds { member: MemberId(1), count: 1 }
}

pub fn reserve(count: u64) -> Command {
    Command::ReserveIds { member: MemberId(1), count }
}

pub fn invite(number: u8) -> Command {
    Command::Invite {
        serving_role: keyraft_core::domain::ServingRole::Active,
        id: InviteId([number; 8]),
        secret_hash: [number; 32],
        expires: UnixMillis(2000),
        at: UnixMillis(1000),
    }
}

pub fn content_key(object: u64) -> ContentKey {
    ContentKey { object: ObjectId(object), version: Version(1), generation: Generation(1) }
}

fn context(kind: u64, object: u64) -> RequestContext {
    // Each kind of request has a client, which sends its requests in the order of object ids.
    let client = ClientId { born: LogIndex(1), nonce: kind };
    RequestContext {
        id: RequestId { client, sequence: object },
        watermark: object,
        parameters: [0; 16],
        generation: Generation(1),
    }
}

/// Creates an object that exists only as a record, so that no token is needed to finish the creation.
pub fn put(object: u64, bytes: usize) -> Command {
    let sealed = (0..bytes).map(|i| (i as u64).wrapping_mul(object) as u8).collect();
    Command::ChangeObjects {
        request: context(1, object),
        author: Authorship::Unchecked(None),
        record: None,
        change: ObjectChange::Create {
            objects: vec![NewObject {
                content: content_key(object),
                class: ObjectClass::Data,
                not_approved: None,
                envelope: Envelope { nonce: [object as u8; 12], sealed },
                excluded: BTreeMap::new(),
                owner: None,
            }],
            protected: false,
        },
    }
}

/// Creates a key that the second member does not support, for a long reason, so that its entry is large.
fn put_wide(object: u64) -> Command {
    let member = MemberId(2);
    let excluded = BTreeMap::from([(member, Refusal { member, reason: "x".repeat(TEXT_MAX_BYTES) })]);
    let envelope = Envelope { nonce: [0; 12], sealed: vec![0] };
    let new = NewObject {
        content: content_key(object),
        class: ObjectClass::SecretKey,
        not_approved: None,
        envelope,
        excluded,
        owner: None,
    };
    Command::ChangeObjects {
        request: context(1, object),
        author: Authorship::Unchecked(None),
        record: None,
        change: ObjectChange::Create { objects: vec![new], protected: false },
    }
}

pub fn keep_no_deleted_objects() -> Command {
    let settings = PartitionSettings { keep_deleted_seconds: Some(0), ..PartitionSettings::default() };
    let change =
        ManagementChange::Partition("default".parse().expect("is a name"), PartitionChange::Set(settings));
    Command::Manage { request: context(3, 1), change: change.into() }
}

fn done(request: RequestId) -> Command {
    let result =
        FinalizationResult::Done { holders: BTreeSet::from([MemberId(1)]), excluded: BTreeMap::new() };
    Command::Finalize { finalizations: vec![Finalization { request, result }] }
}

pub fn finalize(object: u64) -> Command {
    done(context(1, object).id)
}

pub fn remove(object: u64) -> Command {
    Command::ChangeObjects {
        request: context(2, object),
        author: Authorship::Unchecked(None),
        record: None,
        change: ObjectChange::Remove {
            objects: vec![ObjectId(object)],
            at: keyraft_state::clock::UnixMillis(0),
            kind: keyraft_state::DeletionKind::Ordinary,
        },
    }
}

pub fn finalize_removal(object: u64) -> Command {
    done(context(2, object).id)
}

/// A state that results from commands, as if they had been in the log.
pub struct StateBuilder {
    state: State,
    index: u64,
    contents: Vec<(ContentKey, Envelope)>,
}

impl StateBuilder {
    pub fn bootstrapped() -> Self {
        let mut builder = Self { state: State::default(), index: 0, contents: Vec::new() };
        builder.apply(Command::Bootstrap(Box::new(bootstrap())));
        builder
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        let effects = self.state.apply(LogIndex(self.index), command);
        assert!(!matches!(effects.outcome, CommandResult::Rejected(_)), "{:?}", effects.outcome);
        self.contents.extend(effects.contents);
    }

    fn put_all(mut self, objects: u64, put: impl Fn(u64) -> Command) -> Self {
        for object in 1..=objects {
            if object % ID_BLOCK_COUNT == 1 {
                self.apply(reserve(ID_BLOCK_COUNT));
            }
            self.apply(put(object));
            self.apply(finalize(object));
        }
        self
    }

    /// Adds finished objects with envelopes of this length.
    pub fn objects(self, objects: u64, bytes: usize) -> Self {
        self.put_all(objects, |object| put(object, bytes))
    }

    /// Adds finished objects with large entries and small envelopes.
    pub fn wide_objects(mut self, objects: u64) -> Self {
        self.apply(Command::SetOption(GroupOption::PartialKeys(PartialKeys::Allow)));
        self.apply(invite(1));
        let info = Box::new(info(2));
        self.apply(Command::Admit { invite: InviteId([1; 8]), at: UnixMillis(1000), info });
        self.put_all(objects, put_wide)
    }

    /// The checkpoint of a group with only the first member, and the envelopes.
    pub fn checkpoint(self) -> (Checkpoint, Vec<(ContentKey, Envelope)>) {
        let membership = membership(Some(log_id(0, 0)), vec![BTreeSet::from([1])], [1]);
        (Checkpoint { last: Some(log_id(1, self.index)), membership, state: self.state }, self.contents)
    }
}
