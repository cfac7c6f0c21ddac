//! The operations of clients, and how they end. All workloads, executors and checkers share these types.

use keyraft_core::domain::ClientRole;
use serde::{Deserialize, Serialize};

/// What a [`Call`] does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Op {
    /// Creates an AES key whose CKA_ID is the tag. The tag also says whether it is generated or imported.
    Create,
    /// Searches for the keys with the label. In a tenant, for all keys.
    #[default]
    Find,
    /// Encrypts a block.
    Use,
    /// Reads CKA_ID. In a tenant, the label, which is unique there.
    Read,
    /// Writes the text into CKA_ID, after the tag.
    Set,
    Delete,

    /// A register is a number in a key's CKA_ID. It is read with the read index.
    ReadRegister,
    WriteRegister(u64),
    /// Replaces the first number by the second.
    CompareAndSet(u64, u64),

    /// Opens a session, and creates a session key in it. The executor numbers these keys.
    SessionCreate,
    /// Encrypts a block with the session key of any client.
    SessionUse,
    /// Closes the session in which the client has created the key.
    SessionEnd,

    /// Logs in with the tenant's PIN.
    Login,
    /// [`Op::Use`] with the login of another tenant.
    UseWithOtherLogin,
    /// Gives the client a role, or revokes it.
    Grant(Option<ClientRole>),
    /// Moves the key to this tenant.
    Move(u32),
    Protect(bool),
    /// Restores the deleted key.
    Restore,
    Purge,
    /// Lists the deleted keys that are kept, after the key of the call.
    ListDeleted,

    /// A put, or without a content a delete. A content is a number that only one put of a run writes.
    WriteValue(Option<u64>, Condition),
    GetValue {
        local: bool,
    },
    /// The first page of a listing.
    ListValues {
        local: bool,
    },
    /// A page with at most `limit` values. With `at`, it continues the listing of that revision after the name in the text.
    ListPage {
        limit: u32,
        at: Option<u64>,
    },
    /// One page of a watch that has reached the revision `after`. With `waits`, the member may wait for a change.
    Watch {
        after: u64,
        waits: bool,
    },
    /// All its puts write one number. It deletes a value only with a condition on its revision, so each write is a change.
    Transact {
        until_decided: bool,
    },
    /// The name of a call about a lease is what the names of its values begin with, and the key is its id.
    GrantLease,
    RenewLease,
    EndLease,
    /// Puts an entry with this content into the queue of a lock.
    Contend(u64),
    /// The name is that of the entry, and the key is its token.
    AwaitLock,

    /// keyraft has no such operations. They occur in the histories that test the checker itself.
    GetText,
    PutText,
    AppendText,
}

impl Op {
    /// True if a failure has no effect.
    pub fn is_read_only(self) -> bool {
        use Op::*;
        matches!(
            self,
            Find | Use | Read | ReadRegister | SessionUse | Login | UseWithOtherLogin | ListDeleted
        ) || matches!(self, GetValue { .. } | ListValues { .. } | ListPage { .. } | Watch { .. } | GetText)
    }

    /// True if it is decided in the log, and so never from an old state.
    pub fn changes(self) -> bool {
        !self.is_read_only() && !matches!(self, Self::SessionCreate | Self::SessionEnd)
    }

    /// Its name in the coverage, without the arguments that make no other case.
    pub fn name(self) -> String {
        match self {
            Self::Move(_) => "Move".into(),
            Self::WriteRegister(_) => "WriteRegister".into(),
            Self::CompareAndSet(..) => "CompareAndSet".into(),
            op => format!("{op:?}"),
        }
    }
}

/// What must hold for a write to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    Always,
    Absent,
    Revision(u64),
    Content(u64),
}

impl Condition {
    /// Decides it for a value with this content, and with this revision if one is known.
    pub fn holds(self, content: Option<u64>, revision: Option<u64>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => content.is_none(),
            Self::Revision(expected) => content.is_some() && revision == Some(expected),
            Self::Content(expected) => content == Some(expected),
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An operation, with what it names and who makes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Call {
    pub op: Op,
    /// The label, the register, or the value's name or prefix. The calls with one name must fit into one order.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: String,
    /// The handle.
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: Option<u64>,
    /// What identifies the creation of the key.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tag: String,
    /// What it writes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub text: String,
    /// The number of the partition. 0 is `default`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tenant: u32,
    /// In a tenant: false if an operator makes it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub by_client: bool,
    /// The only member that the client uses. In a tenant, the one that receives the first attempt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub member: Option<usize>,
    /// True for an observation at the end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_final: bool,
    /// What a transaction requires.
    #[serde(default, skip_serializing_if = "is_default")]
    pub conditions: Vec<(String, Condition)>,
    /// What a transaction puts, or with None deletes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub writes: Vec<(String, Option<u64>)>,
    /// The lifetime of the lease, or of the values that it puts. 0 if they do not expire.
    #[serde(default, skip_serializing_if = "is_default")]
    pub life_ms: u64,
}

impl Call {
    pub fn new(op: Op, name: impl Into<String>, key: Option<u64>) -> Self {
        Self { op, name: name.into(), key, ..Self::default() }
    }

    /// An operator's call in a tenant, at the first member.
    pub fn in_tenant(op: Op, tenant: u32, key: Option<u64>) -> Self {
        Self { op, tenant, key, member: Some(0), ..Self::default() }
    }

    /// What a transaction requires of a value.
    pub fn condition_on(&self, name: &str) -> Option<Condition> {
        self.conditions.iter().find(|(own, _)| own == name).map(|(_, condition)| *condition)
    }
}

/// A value that a get or a listing has found, or a change in a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub name: String,
    pub revision: u64,
    /// None for a delete.
    pub content: Option<u64>,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    Done,
    /// It has created or found these keys.
    Keys(Vec<u64>),
    /// A ciphertext or a label.
    Output(Vec<u8>),
    /// The two parts of CKA_ID.
    Id {
        tag: String,
        text: String,
    },
    /// The number in a register, or None if it was never written. Also the id of a new lease.
    Number(Option<u64>),
    Text(String),
    /// The write of a value has this revision.
    Written(u64),
    /// The answer to a get, or a contender's entry. None also if there was no value to delete.
    Found(Option<Row>),
    /// A page of a listing at this revision, or of a watch that has reached it. `more` if a listing has further pages.
    Page {
        rows: Vec<Row>,
        revision: u64,
        more: bool,
    },
    /// Whether a contender holds its lock, and for how long after the start of the call it counts on its lease.
    Turn {
        holds: bool,
        lasts_ms: u64,
    },

    /// The key or the lease does not exist. Like the next four, this is a result that the checkers verify.
    Absent,
    /// For a value that exists, with its revision.
    ConditionFailed(Option<u64>),
    /// The same for the condition of a transaction on this name.
    Unmet(String, Option<u64>),
    /// The changes after the watch's revision are not kept.
    TooOld,
    /// The watch's revision is said to be from another history.
    Foreign,

    /// It was certainly not executed, for this reason.
    Failed(String),
    /// It may be executed at any later time, or never.
    Unknown(String),
}

impl Ending {
    pub fn is_ok(&self) -> bool {
        use Ending::*;
        self.is_answered() && !matches!(self, Absent | ConditionFailed(_) | Unmet(..) | TooOld | Foreign)
    }

    pub fn is_answered(&self) -> bool {
        !matches!(self, Self::Failed(_) | Self::Unknown(_))
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown(_))
    }

    pub fn may_have_happened(&self) -> bool {
        self.is_ok() || self.is_unknown()
    }

    pub fn keys(&self) -> &[u64] {
        if let Self::Keys(keys) = self { keys } else { &[] }
    }
}

/// The operations of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Keys with few labels are created, found, used, read, changed and deleted.
    #[default]
    Lives,
    Register,
    /// Keys with one label are created and found, and never deleted.
    Set,
    /// Session keys. A third of the operations are those of `Lives`.
    Sessions,
    /// `Lives`, and beside it calls in other partitions.
    Tenants,
    /// `Lives`, and beside it calls about values.
    Values,
    Mix,
}

impl Workload {
    pub const ALL: [Self; 7] =
        [Self::Lives, Self::Register, Self::Set, Self::Sessions, Self::Tenants, Self::Values, Self::Mix];

    /// Its name in `--workload`.
    pub fn name(self) -> &'static str {
        ["lives", "register", "set", "sessions", "tenants", "values", "mix"][self as usize]
    }

    pub fn has_tenants(self) -> bool {
        matches!(self, Self::Tenants | Self::Mix)
    }

    pub fn has_values(self) -> bool {
        matches!(self, Self::Values | Self::Mix)
    }

    /// One of each kind of operation that its clients make in the partition `default`, without those about values.
    pub fn key_ops(self) -> Vec<Op> {
        let lives = [Op::Create, Op::Find, Op::Use, Op::Read, Op::Set, Op::Delete];
        let register = [Op::ReadRegister, Op::WriteRegister(0), Op::CompareAndSet(0, 0)];
        let sessions = [Op::SessionCreate, Op::SessionUse, Op::SessionEnd];
        match self {
            Self::Lives | Self::Tenants | Self::Values => lives.into(),
            Self::Register => [&[Op::Create][..], &register].concat(),
            Self::Set => vec![Op::Create, Op::Find],
            Self::Sessions => [&lives[..], &sessions].concat(),
            Self::Mix => [&lives[..], &register, &sessions].concat(),
        }
    }
}

/// The common settings of all clients in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadConfig {
    pub workload: Workload,
    pub clients: usize,
    /// The number of labels for keys and for session objects.
    pub labels: usize,
    pub members: usize,
    pub seed: u64,
}
