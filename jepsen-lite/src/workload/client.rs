//! A client: selects its next call, and processes the result.

use super::call::{Call, CallResult, Outcome};
use super::known_keys::{KnownKey, KnownKeys};
use super::names::tag;
use super::{Workload, WorkloadConfig};
use crate::edn::Value;
use crate::history::{Event, EventKind, Process};
use crate::rng::Rng;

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

/// A client.
#[derive(Clone, Debug)]
pub struct Client {
    config: WorkloadConfig,
    rng: Rng,
    member: Option<usize>,
    /// Increased after every unknown result.
    process: u64,
    tag_count: u64,
    /// Session keys that it has created and not deleted.
    own_session_keys: Vec<(String, i64)>,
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

    /// The next call.
    pub fn next(&mut self, known_keys: &mut KnownKeys) -> Call {
        let workload = match self.config.workload {
            Workload::Mix => match self.rng.below(100) {
                0..=59 => Workload::Lives,
                60..=79 => Workload::Register,
                80..=89 => Workload::Set,
                _ => Workload::Sessions,
            },
            workload => workload,
        };
        match workload {
            Workload::Lives | Workload::Tenants | Workload::Values | Workload::Mix => {
                self.next_key_call(known_keys)
            }
            Workload::Register => self.next_register_call(known_keys),
            Workload::Set => self.next_set_call(known_keys),
            // Changes of the group's objects are included, as in applications with session objects.
            Workload::Sessions if self.config.workload == workload && self.rng.below(3) == 0 => {
                self.next_key_call(known_keys)
            }
            Workload::Sessions => self.next_session_call(known_keys),
        }
    }

    /// The event of a call. The caller adds the time.
    pub fn call_event(&self, call: &Call) -> Event {
        self.event(call, EventKind::Invoke, call.arguments(), None)
    }

    /// The event of its end. Updates the known keys and the client. The caller adds the time.
    pub fn end_event(&mut self, call: &Call, outcome: &Outcome, known_keys: &mut KnownKeys) -> Event {
        let (kind, value, error) = call.end_of_call(outcome);
        let event = self.event(call, kind, value, error);
        if kind == EventKind::Info {
            self.process += self.config.clients as u64;
        }
        self.update_known_keys(call, outcome, known_keys);
        event
    }

    fn event(&self, call: &Call, kind: EventKind, value: Value, error: Option<String>) -> Event {
        Event {
            process: Process::Client(self.process),
            kind,
            function: call.function(),
            key: Some(call.key()),
            value,
            error,
            member: self.member,
            time: None,
        }
    }

    fn choose(&mut self, all: &[KnownKey]) -> Option<KnownKey> {
        self.rng.choose(all).cloned()
    }

    fn label(&mut self, of: &str) -> String {
        format!("{of}-{}", self.rng.below(self.config.labels as u64))
    }

    fn tag(&mut self, imported: bool) -> String {
        self.tag_count += 1;
        tag(self.process, self.tag_count, imported)
    }

    fn create(&mut self, known_keys: &mut KnownKeys, label: String) -> Call {
        known_keys.count_create(&label);
        let imported = self.rng.below(IMPORTS_ONE_OF) == 0;
        Call::Create { label, tag: self.tag(imported) }
    }

    fn next_key_call(&mut self, known_keys: &mut KnownKeys) -> Call {
        let label = self.label("life");
        let known = self.choose(known_keys.with_label(&label));
        let full = known_keys.with_label(&label).len() > KEYS_PER_LABEL;
        match (self.rng.below(100), known) {
            (0..=24, _) | (_, None) if !full => self.create(known_keys, label),
            (0..=24 | 85..=99, Some(KnownKey { key, .. })) => Call::Delete { label, key },
            (25..=44, _) | (_, None) => Call::Find { label },
            (45..=64, Some(KnownKey { key, .. })) => Call::Use { label, key },
            (65..=74, Some(KnownKey { key, tag: Some(tag), .. })) => {
                self.tag_count += 1;
                Call::Set { label, key, tag, value: format!("{}.{}", self.process, self.tag_count) }
            }
            (_, Some(KnownKey { key, .. })) => Call::ReadAttribute { label, key },
        }
    }

    fn next_register_call(&mut self, known_keys: &mut KnownKeys) -> Call {
        let all = known_keys.with_label(REGISTER_LABEL).iter().filter(|known| known.calls < REGISTER_CALLS);
        let usable: Vec<KnownKey> = all.cloned().collect();
        let known = self.choose(&usable).filter(|_| usable.len() >= REGISTERS || self.rng.below(4) != 0);
        let Some(KnownKey { key, tag: Some(tag), register_value: number, .. }) = known else {
            return self.create(known_keys, REGISTER_LABEL.into());
        };
        if let Some(known) = known_keys.get_mut(REGISTER_LABEL, key) {
            known.calls += 1;
        }
        let any = |rng: &mut Rng| i64::try_from(rng.below(REGISTER_VALUES)).unwrap_or(0);
        match self.rng.below(10) {
            0..=3 => Call::Read { key },
            4..=5 => Call::Write { key, tag, value: any(&mut self.rng) },
            _ => {
                let from = number.unwrap_or_else(|| any(&mut self.rng));
                Call::Cas { key, tag, from, to: any(&mut self.rng) }
            }
        }
    }

    fn next_set_call(&mut self, known_keys: &mut KnownKeys) -> Call {
        let set = (0..usize::MAX).map(|number| format!("set-{number}"));
        let label =
            set.into_iter().find(|label| known_keys.create_count(label) < SET_SIZE).unwrap_or_default();
        match self.rng.below(3) {
            0 => self.create(known_keys, label),
            _ => Call::Find { label },
        }
    }

    fn next_session_call(&mut self, known_keys: &mut KnownKeys) -> Call {
        // A session object is only visible in its own slot.
        let slot = self.member.map_or_else(|| "session-any".into(), |member| format!("session-{member}"));
        let label = self.label(&slot);
        let known = self.choose(known_keys.with_label(&label));
        let own = self.rng.choose(&self.own_session_keys).cloned();
        match (self.rng.below(10), known, own) {
            (0..=2, _, _) | (_, None, _) if self.own_session_keys.len() < SESSIONS_MAX => {
                Call::SessionCreate { label, tag: self.tag(false) }
            }
            (0..=2, _, Some((label, key))) | (_, None, Some((label, key))) => Call::SessionEnd { label, key },
            (_, Some(KnownKey { key, .. }), _) => Call::SessionUse { label, key },
            (_, None, None) => Call::SessionCreate { label, tag: self.tag(false) },
        }
    }

    fn update_known_keys(&mut self, call: &Call, outcome: &Outcome, known_keys: &mut KnownKeys) {
        match (call, outcome) {
            (Call::Create { label, tag }, Outcome::Done(CallResult::Key(key))) => {
                known_keys.insert(label, *key, Some(tag.clone()));
            }
            (Call::SessionCreate { label, tag }, Outcome::Done(CallResult::Key(key))) => {
                known_keys.insert(label, *key, Some(tag.clone()));
                self.own_session_keys.push((label.clone(), *key));
            }
            (Call::Find { label }, Outcome::Done(CallResult::Keys(keys))) => {
                keys.iter().for_each(|key| known_keys.insert(label, *key, None));
            }
            (Call::ReadAttribute { label, key }, Outcome::Done(CallResult::Id(id))) => {
                if let Some(known) = known_keys.get_mut(label, *key) {
                    known.tag = Some(super::split_id(id).0);
                }
            }
            (Call::Read { key }, Outcome::Done(CallResult::Number(number))) => {
                set_register_value(known_keys, *key, *number)
            }
            (
                Call::Write { key, value: number, .. } | Call::Cas { key, to: number, .. },
                Outcome::Done(_),
            ) => {
                set_register_value(known_keys, *key, Some(*number));
            }
            (Call::Cas { key, .. }, Outcome::CompareFailed) => set_register_value(known_keys, *key, None),
            // Other clients may still use a deleted key for a while, and find that it does not exist.
            (Call::Delete { label, key }, _) if self.rng.below(2) == 0 => known_keys.remove(label, *key),
            (Call::SessionEnd { label, key }, _) => {
                self.own_session_keys.retain(|(_, own)| own != key);
                if self.rng.below(2) == 0 {
                    known_keys.remove(label, *key);
                }
            }
            (
                Call::Use { label, key }
                | Call::ReadAttribute { label, key }
                | Call::Set { label, key, .. }
                | Call::SessionUse { label, key },
                Outcome::Absent,
            ) if self.rng.below(4) == 0 => known_keys.remove(label, *key),
            _ => {}
        }
    }
}

fn set_register_value(known_keys: &mut KnownKeys, key: i64, number: Option<i64>) {
    if let Some(known) = known_keys.get_mut(REGISTER_LABEL, key) {
        known.register_value = number;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{History, operations};
    use std::collections::BTreeMap;

    /// A simulated group in which every call is executed immediately, and some calls have no answer.
    #[derive(Default)]
    struct Group {
        next: i64,
        ids: BTreeMap<i64, (String, String)>,
    }

    impl Group {
        fn at(&mut self, call: &Call, rng: &mut Rng) -> Outcome {
            let result = match call {
                Call::Create { label, tag } | Call::SessionCreate { label, tag } => {
                    self.next += 1;
                    self.ids.insert(self.next, (label.clone(), super::super::join_id(tag, "")));
                    CallResult::Key(self.next)
                }
                Call::Find { label } => {
                    let all = self.ids.iter().filter(|(_, (of, _))| of == label);
                    CallResult::Keys(all.map(|(key, _)| *key).collect())
                }
                Call::Delete { key, .. } | Call::SessionEnd { key, .. } => match self.ids.remove(key) {
                    Some(_) => CallResult::Done,
                    None => return Outcome::Absent,
                },
                Call::Use { key, .. } | Call::ReadAttribute { key, .. } | Call::SessionUse { key, .. } => {
                    match self.ids.get(key) {
                        Some((_, id)) => CallResult::Id(id.clone()),
                        None => return Outcome::Absent,
                    }
                }
                Call::Read { key } => {
                    let id = self.ids.get(key).map(|(_, id)| super::super::split_id(id).1);
                    CallResult::Number(id.and_then(|number| number.parse().ok()))
                }
                Call::Set { key, tag, value, .. } => return self.set(*key, tag, value),
                Call::Write { key, tag, value } => return self.set(*key, tag, &value.to_string()),
                Call::Cas { key, tag, from, to } => {
                    let current = self.ids.get(key).map(|(_, id)| super::super::split_id(id).1);
                    if current != Some(from.to_string()) {
                        return Outcome::CompareFailed;
                    }
                    return self.set(*key, tag, &to.to_string());
                }
            };
            if rng.below(20) == 0 { Outcome::Unknown("no answer".into()) } else { Outcome::Done(result) }
        }

        fn set(&mut self, key: i64, tag: &str, value: &str) -> Outcome {
            match self.ids.get_mut(&key) {
                Some((_, id)) => {
                    *id = super::super::join_id(tag, value);
                    Outcome::Done(CallResult::Done)
                }
                None => Outcome::Absent,
            }
        }
    }

    fn generate_history(workload: Workload, seed: u64) -> History {
        let config = WorkloadConfig { workload, clients: 4, labels: 2, members: 3, seed };
        let mut clients: Vec<Client> = (0..config.clients).map(|index| Client::new(&config, index)).collect();
        let (mut known_keys, mut group, mut rng) = (KnownKeys::default(), Group::default(), Rng::new(seed));
        let mut events = Vec::new();
        for round in 0..3_000 {
            let client = &mut clients[round % 4];
            let call = client.next(&mut known_keys);
            events.push(client.call_event(&call));
            let outcome = group.at(&call, &mut rng);
            events.push(client.end_event(&call, &outcome, &mut known_keys));
        }
        History::new(events)
    }

    #[test]
    fn history_without_faults_is_linearizable() {
        for workload in Workload::ALL {
            let history = generate_history(workload, 5);
            operations(&history).expect("is consistent");
            let found =
                crate::linearizability::check_linearizability(&history, 1_000_000).expect("is checked");
            assert_eq!(found.verdict, crate::wgl::Verdict::Linearizable, "{}", workload.name());
            assert!(found.checked > 300, "{}: {}", workload.name(), found.checked);
        }
    }

    #[test]
    fn same_seed_gives_the_same_history() {
        assert_eq!(generate_history(Workload::Mix, 7), generate_history(Workload::Mix, 7));
        assert_ne!(generate_history(Workload::Mix, 7), generate_history(Workload::Mix, 8));
    }

    #[test]
    fn every_function_is_called() {
        let history = generate_history(Workload::Mix, 3);
        for function in Workload::Mix.functions() {
            let count = history.events.iter().filter(|event| event.function == function).count();
            assert!(count > 20, "{} was called {count} times", function.name());
        }
    }
}
