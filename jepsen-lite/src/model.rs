//! What one client after the other would see of a name: of the keys with a label, of a register, or of a value. Pure.
//!
//! keyraft guarantees linearizability for everything that uses its read index: changes, searches, and the answer that a key
//! does not exist. Using an existing key does not involve the log. So it may succeed at one member while another one already
//! answers that the key is deleted, as long as the deletion itself has not been acknowledged. A separate checker tests that.
//! In fence mode, uses and reads are ordered too: a member answers that a key is deleted only when no other one can use it.

use crate::history::Record;
use crate::op::{Condition, Ending, Op};
use crate::wgl::{Model, Step};

/// What a call with its ending says about the state, or does to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Fact {
    Create(u64),
    /// Exactly these keys existed, ascending.
    Keys(Vec<u64>),
    Present(u64),
    Absent(u64),
    /// The key existed, and its attribute had this text.
    Attribute(u64, String),
    Set(u64, String),
    Delete(u64),

    /// The register or the value had this content.
    Content(Option<u64>),
    /// The condition held. Without a content, a value that existed is deleted. The revision is known if a client has seen it.
    Write {
        content: Option<u64>,
        revision: Option<u64>,
        condition: Condition,
    },
    /// The condition did not hold for a register.
    Differs(Condition),
    /// The same for a value with this revision, or for an absent one.
    ConditionFailed(Condition, Option<u64>),
}

impl Fact {
    /// The fact in a call about keys or a register. None if it provides no information. `created` is the key of a creation.
    pub fn of(record: &Record, is_fenced: bool, created: Option<u64>) -> Result<Option<Self>, String> {
        let invalid = || format!("the model has no such call: {record}");
        let key = || record.key.ok_or_else(invalid);
        let write = |number, condition| Self::Write { content: Some(number), revision: None, condition };
        let is_ok = record.ending.is_ok();
        Ok(Some(match (record.op, &record.ending) {
            (_, Ending::Failed(_)) => return Ok(None),
            (op, Ending::Unknown(_)) if op.is_read_only() => return Ok(None),
            (
                Op::Create | Op::ReadRegister | Op::WriteRegister(_) | Op::CompareAndSet(..),
                Ending::Absent,
            ) => {
                return Ok(None);
            }
            (_, Ending::Absent) => Self::Absent(key()?),
            (Op::ReadRegister, Ending::Number(number)) => Self::Content(*number),
            (Op::CompareAndSet(from, _), Ending::ConditionFailed(_)) => {
                Self::Differs(Condition::Content(from))
            }
            (_, ending) if !ending.may_have_happened() => return Err(invalid()),
            (Op::WriteRegister(number), _) => write(number, Condition::Always),
            (Op::CompareAndSet(from, to), _) => write(to, Condition::Content(from)),
            (Op::Create | Op::SessionCreate, Ending::Unknown(_)) => return Ok(created.map(Self::Create)),
            (Op::Create | Op::SessionCreate, _) => Self::Create(created.ok_or_else(invalid)?),
            (Op::Find, Ending::Keys(keys)) => {
                let mut keys = keys.clone();
                keys.sort_unstable();
                Self::Keys(keys)
            }
            (Op::Use | Op::Read, _) if !is_fenced => return Ok(None),
            // A session key belongs to the application, so using it does not involve the group's state.
            (Op::Use | Op::SessionUse, _) => Self::Present(key()?),
            (Op::Read, Ending::Id { text, .. }) => Self::Attribute(key()?, text.clone()),
            (Op::Set, _) if is_fenced => Self::Set(key()?, record.text.clone()),
            (Op::Set, _) if is_ok => Self::Present(key()?),
            (Op::Set, _) => return Ok(None),
            (Op::Delete | Op::SessionEnd, _) => Self::Delete(key()?),
            _ => return Err(invalid()),
        }))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The existing keys with their attributes, ascending.
    keys: Vec<(u64, String)>,
    content: Option<u64>,
    /// The revision of the last write, if any client has seen it.
    revision: Option<u64>,
    /// The highest revision so far.
    highest: u64,
}

impl State {
    fn position(&self, key: u64) -> Result<usize, usize> {
        self.keys.binary_search_by_key(&key, |(key, _)| *key)
    }

    fn has_revision(&self, revision: Option<u64>) -> bool {
        let Some(revision) = revision else { return self.content.is_none() };
        self.content.is_some() && self.revision.map_or(revision > self.highest, |own| own == revision)
    }

    /// The effect of a fact. None if it is impossible.
    fn after(&self, fact: &Fact) -> Option<Step<Self>> {
        let same = |is_possible: bool| is_possible.then_some(Step::Same);
        let holds = |condition: Condition| condition.holds(self.content, self.revision);
        let changed = |change: &dyn Fn(&mut Self)| {
            let mut next = self.clone();
            change(&mut next);
            Some(if next == *self { Step::Same } else { Step::To(next) })
        };
        match *fact {
            Fact::Keys(ref keys) => same(keys.iter().eq(self.keys.iter().map(|(key, _)| key))),
            Fact::Present(key) => same(self.position(key).is_ok()),
            Fact::Absent(key) => same(self.position(key).is_err()),
            Fact::Attribute(key, ref text) => same(self.keys[self.position(key).ok()?].1 == *text),
            Fact::Content(content) => same(content == self.content),
            Fact::Differs(condition) => same(!holds(condition)),
            Fact::ConditionFailed(condition, current) => {
                same(!holds(condition) && self.has_revision(current))
            }
            Fact::Create(key) => {
                let at = self.position(key).err()?;
                changed(&|next| next.keys.insert(at, (key, String::new())))
            }
            Fact::Set(key, ref text) => {
                let at = self.position(key).ok()?;
                changed(&|next| next.keys[at].1.clone_from(text))
            }
            Fact::Delete(key) => {
                let at = self.position(key).ok()?;
                changed(&|next| drop(next.keys.remove(at)))
            }
            Fact::Write { content, revision, condition } => {
                let grows = revision.is_none_or(|revision| revision > self.highest);
                same(holds(condition) && content.or(self.content).is_some() && grows)?;
                let highest = revision.unwrap_or(self.highest);
                changed(&|next| (next.content, next.revision, next.highest) = (content, revision, highest))
            }
        }
    }
}

/// The model of keyraft, for the search.
#[derive(Clone, Copy, Debug)]
pub struct Keyraft;

impl Model for Keyraft {
    type Op = Fact;
    type State = State;

    fn initial_state(&self) -> State {
        State::default()
    }

    fn step(&self, state: &State, fact: &Fact) -> Step<State> {
        state.after(fact).unwrap_or(Step::Impossible)
    }

    fn is_read_only(&self, fact: &Fact) -> bool {
        !matches!(fact, Fact::Create(_) | Fact::Set(..) | Fact::Delete(_) | Fact::Write { .. })
    }

    fn state_bytes(&self, state: &State) -> usize {
        size_of::<State>() + state.keys.iter().map(|(_, text)| 40 + text.len()).sum::<usize>()
    }
}
