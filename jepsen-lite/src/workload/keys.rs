//! The clients of keys, registers and session keys. Pure: a thread with the PKCS#11 module, or a simulated application, takes
//! [`Client::next`], executes the call, and gives its ending to [`Client::end`].

use super::names::tag;
use crate::history::{Event, Process};
use crate::op::{Call, Ending, Op, Workload, WorkloadConfig};
use crate::rng::Rng;
use std::collections::BTreeMap;

/// The approximate number of keys per label that are not deleted.
const KEYS_PER_LABEL: usize = 5;
/// Maximum pause between two calls, milliseconds.
const PAUSE_MAX_MS: u64 = 40;
/// One of this number of creations imports a key.
const IMPORTS_ONE_OF: u64 = 4;
/// Registers that are used at the same time.
const REGISTERS: usize = 2;
/// Calls for one register before it is replaced by a new one, because calls with unknown results make the
/// search for a linearization slow.
const REGISTER_CALLS: u32 = 150;
/// The number of different values of a register. With fewer values, more comparisons succeed.
const REGISTER_VALUES: u64 = 5;
/// The label of the keys that contain registers.
const REGISTER_LABEL: &str = "registers";
/// Creations with the label of one set before the next set is started.
const SET_SIZE: usize = 60;
/// Open sessions of a client.
const SESSIONS_MAX: usize = 3;

#[derive(Clone, Debug)]
struct KnownKey {
    key: u64,
    /// Once a client has created it or read it.
    tag: Option<String>,
    /// The last known number in the register.
    number: Option<u64>,
    /// Counted only for registers.
    calls: u32,
}

/// The keys that clients have created or found, which all clients share.
#[derive(Debug, Default)]
pub struct KnownKeys {
    by_label: BTreeMap<String, Vec<KnownKey>>,
    /// The number of creations for each label, answered or not.
    creations: BTreeMap<String, usize>,
}

impl KnownKeys {
    fn with_label(&mut self, label: &str) -> &mut Vec<KnownKey> {
        self.by_label.entry(label.into()).or_default()
    }

    fn update(&mut self, label: &str, key: Option<u64>, change: impl FnMut(&mut KnownKey)) {
        self.with_label(label).iter_mut().filter(|known| Some(known.key) == key).for_each(change);
    }

    fn remove(&mut self, call: &Call) {
        self.with_label(&call.name).retain(|known| Some(known.key) != call.key);
    }
}

#[derive(Clone, Debug)]
pub struct Client {
    config: WorkloadConfig,
    rng: Rng,
    member: Option<usize>,
    /// Increased after every unknown result.
    process: u64,
    tag_count: u64,
    /// Session keys that it has created and not deleted.
    own_session_keys: Vec<(String, u64)>,
}

impl Client {
    /// The client with this index. Half of the clients use any member, the others use a single one.
    pub fn new(config: &WorkloadConfig, index: usize) -> Self {
        let member = (index % 2 == 1).then(|| (index / 2) % config.members.max(1));
        Self {
            config: *config,
            rng: Rng::new(config.seed.wrapping_mul(1_000_003).wrapping_add(index as u64)),
            member,
            process: index as u64,
            tag_count: 0,
            own_session_keys: Vec::new(),
        }
    }

    /// The only member that it uses. None if it uses any.
    pub fn member(&self) -> Option<usize> {
        self.member
    }

    /// The pause before the next call, milliseconds.
    pub fn pause_ms(&mut self) -> u64 {
        self.rng.below(PAUSE_MAX_MS)
    }

    pub fn process(&self) -> Process {
        Process::Client(self.process)
    }

    pub fn next(&mut self, known: &mut KnownKeys) -> Call {
        let call = match self.config.workload {
            Workload::Mix => match self.rng.below(100) {
                0..=59 => self.next_key_call(known),
                60..=79 => self.next_register_call(known),
                80..=89 => self.next_set_call(known),
                _ => self.next_session_call(known),
            },
            Workload::Register => self.next_register_call(known),
            Workload::Set => self.next_set_call(known),
            // Changes of the group's objects are included, as in applications with session objects.
            Workload::Sessions if self.rng.below(3) != 0 => self.next_session_call(known),
            _ => self.next_key_call(known),
        };
        Call { member: self.member, ..call }
    }

    /// Takes note of how a call has ended, and returns the event for that.
    pub fn end(&mut self, call: &Call, ending: Ending, known: &mut KnownKeys) -> Event {
        self.learn(call, &ending, known);
        let ending = match ending {
            // Other clients have seen the key.
            Ending::Absent if matches!(call.op, Op::Create | Op::SessionCreate) => {
                Ending::Unknown("it was deleted before the answer".into())
            }
            Ending::Unknown(why) if call.op.is_read_only() => Ending::Failed(why),
            ending => ending,
        };
        let process = self.process();
        self.process += if ending.is_unknown() { self.config.clients as u64 } else { 0 };
        Event::End(process, ending)
    }

    fn label(&mut self, of: &str) -> String {
        format!("{of}-{}", self.rng.below(self.config.labels as u64))
    }

    fn tag(&mut self, imported: bool) -> String {
        self.tag_count += 1;
        tag(self.process, self.tag_count, imported)
    }

    fn create(&mut self, known: &mut KnownKeys, label: String) -> Call {
        *known.creations.entry(label.clone()).or_default() += 1;
        let imported = self.rng.below(IMPORTS_ONE_OF) == 0;
        Call { tag: self.tag(imported), ..Call::new(Op::Create, label, None) }
    }

    fn next_key_call(&mut self, known: &mut KnownKeys) -> Call {
        let label = self.label("life");
        let chosen = self.rng.choose(known.with_label(&label)).cloned();
        let is_full = known.with_label(&label).len() > KEYS_PER_LABEL;
        let key = chosen.as_ref().map(|chosen| chosen.key);
        match (self.rng.below(100), chosen) {
            (0..=24, _) | (_, None) if !is_full => self.create(known, label),
            (0..=24 | 85..=99, Some(_)) => Call::new(Op::Delete, label, key),
            (25..=44, _) | (_, None) => Call::new(Op::Find, label, None),
            (45..=64, _) => Call::new(Op::Use, label, key),
            (65..=74, Some(KnownKey { tag: Some(tag), .. })) => {
                Call { tag, text: self.tag(false), ..Call::new(Op::Set, label, key) }
            }
            _ => Call::new(Op::Read, label, key),
        }
    }

    fn next_register_call(&mut self, known: &mut KnownKeys) -> Call {
        let mut usable = known.with_label(REGISTER_LABEL).clone();
        usable.retain(|register| register.calls < REGISTER_CALLS);
        let chosen = self.rng.choose(&usable).filter(|_| usable.len() >= REGISTERS || self.rng.below(4) != 0);
        let Some(KnownKey { key, tag: Some(tag), number, .. }) = chosen.cloned() else {
            return self.create(known, REGISTER_LABEL.into());
        };
        known.update(REGISTER_LABEL, Some(key), |register| register.calls += 1);
        let op = match self.rng.below(10) {
            0..=3 => Op::ReadRegister,
            4..=5 => Op::WriteRegister(self.rng.below(REGISTER_VALUES)),
            _ => {
                let from = number.unwrap_or_else(|| self.rng.below(REGISTER_VALUES));
                Op::CompareAndSet(from, self.rng.below(REGISTER_VALUES))
            }
        };
        Call { tag, ..Call::new(op, format!("register-{key}"), Some(key)) }
    }

    fn next_set_call(&mut self, known: &mut KnownKeys) -> Call {
        let mut labels = (0..usize::MAX).map(|number| format!("set-{number}"));
        let label = labels.find(|label| known.creations.get(label) < Some(&SET_SIZE)).unwrap_or_default();
        match self.rng.below(3) {
            0 => self.create(known, label),
            _ => Call::new(Op::Find, label, None),
        }
    }

    fn next_session_call(&mut self, known: &mut KnownKeys) -> Call {
        // A session object is only visible in its own slot. Its label only groups the calls, and is no attribute.
        let slot = self.member.map_or_else(|| "session-any".into(), |member| format!("session-{member}"));
        let label = self.label(&slot);
        let chosen = self.rng.choose(known.with_label(&label)).map(|chosen| chosen.key);
        let own = self.rng.choose(&self.own_session_keys).cloned();
        let uses = self.rng.below(10) > 2 && chosen.is_some();
        match own.filter(|_| self.own_session_keys.len() >= SESSIONS_MAX) {
            _ if uses => Call::new(Op::SessionUse, label, chosen),
            Some((label, key)) => Call::new(Op::SessionEnd, label, Some(key)),
            None => Call { tag: self.tag(false), ..Call::new(Op::SessionCreate, label, None) },
        }
    }

    fn learn(&mut self, call: &Call, ending: &Ending, known: &mut KnownKeys) {
        let mut set_number =
            |number| known.update(REGISTER_LABEL, call.key, |register| register.number = number);
        match (call.op, ending) {
            (Op::ReadRegister, Ending::Number(number)) => set_number(*number),
            (Op::WriteRegister(number) | Op::CompareAndSet(_, number), Ending::Done) => {
                set_number(Some(number))
            }
            (Op::CompareAndSet(..), Ending::ConditionFailed(_)) => set_number(None),
            (op, Ending::Keys(keys)) => {
                let (all, tag) = (known.with_label(&call.name), (op != Op::Find).then_some(&call.tag));
                for key in keys.iter().copied() {
                    if all.iter().all(|other| other.key != key) {
                        all.push(KnownKey { key, tag: tag.cloned(), number: None, calls: 0 });
                    }
                    self.own_session_keys.extend((op == Op::SessionCreate).then(|| (call.name.clone(), key)));
                }
            }
            (_, Ending::Id { tag, .. }) => {
                known.update(&call.name, call.key, |key| key.tag = Some(tag.clone()))
            }
            // Other clients may still use a deleted key for a while, and find that it does not exist.
            (Op::Delete | Op::SessionEnd, _) if self.rng.below(2) == 0 => known.remove(call),
            (Op::Use | Op::Read | Op::Set | Op::SessionUse, Ending::Absent) if self.rng.below(4) == 0 => {
                known.remove(call)
            }
            _ => {}
        }
        self.own_session_keys.retain(|(_, own)| (call.op, call.key) != (Op::SessionEnd, Some(*own)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::check_linearizability;
    use crate::history::History;
    use crate::wgl::Verdict;

    /// A group that executes every call at once: the last handle, and the label, the tag and the text of each key.
    #[derive(Default)]
    struct Group(u64, BTreeMap<u64, [String; 3]>);

    impl Group {
        fn execute(&mut self, call: &Call) -> Ending {
            let Some(key) = call.key else {
                if call.op == Op::Find {
                    return Ending::Keys(
                        self.1.iter().filter(|(_, it)| it[0] == call.name).map(|(key, _)| *key).collect(),
                    );
                }
                self.0 += 1;
                self.1.insert(self.0, [call.name.clone(), call.tag.clone(), String::new()]);
                return Ending::Keys(vec![self.0]);
            };
            let Some([_, tag, text]) = self.1.get_mut(&key) else { return Ending::Absent };
            match call.op {
                Op::Read => return Ending::Id { tag: tag.clone(), text: text.clone() },
                Op::ReadRegister => return Ending::Number(text.parse().ok()),
                Op::CompareAndSet(from, _) if *text != from.to_string() => {
                    return Ending::ConditionFailed(None);
                }
                Op::WriteRegister(number) | Op::CompareAndSet(_, number) => *text = number.to_string(),
                Op::Set => text.clone_from(&call.text),
                Op::Delete | Op::SessionEnd => drop(self.1.remove(&key)),
                _ => {}
            }
            Ending::Done
        }
    }

    /// Some of its calls have no answer.
    fn generate_history(workload: Workload, seed: u64) -> History {
        let config = WorkloadConfig { workload, clients: 4, labels: 2, members: 3, seed };
        let mut clients = Vec::from_iter((0..config.clients).map(|index| Client::new(&config, index)));
        let (mut known, mut group, mut rng) = (KnownKeys::default(), Group::default(), Rng::new(seed));
        let events = (0..3_000).flat_map(|round| {
            let client = &mut clients[round % 4];
            let call = client.next(&mut known);
            let ending = Some(group.execute(&call)).filter(|_| rng.below(20) > 0);
            let start = Event::Call(client.process(), call.clone());
            [start, client.end(&call, ending.unwrap_or(Ending::Unknown("no answer".into())), &mut known)]
        });
        events.collect()
    }

    #[test]
    fn history_without_faults_is_linearizable() {
        for workload in Workload::ALL {
            let found = check_linearizability(&generate_history(workload, 5), 1_000_000).expect("is checked");
            assert!(found.verdict == Verdict::Linearizable && found.checked > 300, "{workload:?}: {found:?}");
        }
    }

    #[test]
    fn same_seed_gives_the_same_history() {
        assert_eq!(generate_history(Workload::Mix, 7), generate_history(Workload::Mix, 7));
        assert_ne!(generate_history(Workload::Mix, 7), generate_history(Workload::Mix, 8));
    }

    #[test]
    fn every_operation_is_called() {
        let records = generate_history(Workload::Mix, 3).records().expect("are consistent");
        for op in Workload::Mix.key_ops() {
            assert!(records.iter().filter(|record| record.op.name() == op.name()).count() > 20, "{op:?}");
        }
    }

    #[test]
    fn unanswered_change_is_unknown_and_unanswered_read_fails() {
        let end = |op, ending| {
            let config = WorkloadConfig::default();
            Client::new(&config, 0).end(&Call::new(op, "a", Some(1)), ending, &mut KnownKeys::default())
        };
        let no_answer = || Ending::Unknown("time".into());
        assert!(matches!(end(Op::Delete, no_answer()), Event::End(_, Ending::Unknown(_))));
        assert!(matches!(end(Op::Find, no_answer()), Event::End(_, Ending::Failed(_))));
        assert!(matches!(end(Op::Delete, Ending::Absent), Event::End(_, Ending::Absent)));
        assert!(
            matches!(end(Op::Create, Ending::Absent), Event::End(_, Ending::Unknown(_))),
            "another may have found it"
        );
    }
}
