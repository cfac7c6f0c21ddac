//! The workload for values: puts, gets, deletes, listings and watches, in the partition `default` beside its keys, with the
//! client that the library uses.

use crate::history::{Event, Process};
use crate::op::{Call, Condition, Ending, Op, Row, WorkloadConfig};
use crate::rng::Rng;
use keyraft_client::failover::{GroupClient, Io};
use keyraft_client::objects::{ObjectClient, SendRequest, ValueError};
use keyraft_core::domain::Revision;
use keyraft_protocol::{Consistency, SecretBytes, ValueCondition};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The workers that write and read.
const WRITERS: usize = 4;
/// The two workers after the writers watch. Each of the following ones only reads, at a member of its own.
const FIRST_READER: usize = WRITERS + 2;
/// After this number of calls, the writers use other names, so that the search for each name stays short.
const CALLS_PER_DIRECTORY: u64 = 400;
/// How long a member may wait for a change.
const WAIT: Duration = Duration::from_secs(1);
/// The number of a content that is no number. No put writes it.
const GARBLED: u64 = 0;

/// The number of workers.
pub fn workers(config: &WorkloadConfig) -> usize {
    if config.workload.has_values() { FIRST_READER + config.members } else { 0 }
}

/// The only member that a worker uses. The first writer and the first watcher use any.
pub fn member_of(config: &WorkloadConfig, index: usize) -> Option<usize> {
    (index != 0 && index != WRITERS).then(|| (index + config.seed as usize % config.members) % config.members)
}

/// Makes one call at a time.
pub struct ValueWorker<I: Io, R> {
    objects: ObjectClient<GroupClient<I>>,
    record: R,
    index: usize,
    rng: Rng,
    pause_max_ms: u64,
    /// The last revision that it has seen of each name.
    revisions: BTreeMap<String, u64>,
}

impl<I: Io, R: Fn(Event)> ValueWorker<I, R> {
    /// The worker with this index, which logs in with `pin`, and gives its events to `record`.
    pub fn new(
        group: GroupClient<I>,
        pin: &str,
        record: R,
        seed: u64,
        index: usize,
        pause_max_ms: u64,
    ) -> Self {
        let mut rng = Rng::new(!seed ^ ((index as u64 + 1) << 48));
        let objects = ObjectClient::new(group, rng.below(u64::MAX));
        let objects = objects.with_pin(SecretBytes(pin.as_bytes().to_vec().into()));
        Self { objects, record, index, rng, pause_max_ms, revisions: BTreeMap::new() }
    }

    /// Works while `is_running`. `calls` counts the calls of all writers, and gives each put its number.
    pub async fn run(mut self, calls: &AtomicU64, is_running: impl Fn() -> bool) {
        match self.index {
            FIRST_READER.. => return self.read(calls, is_running).await,
            WRITERS.. => return self.watch(is_running).await,
            _ => {}
        }
        let next_number = || calls.fetch_add(1, Ordering::Relaxed) + 1;
        while is_running() {
            self.pause().await;
            let call = self.next_call(next_number());
            self.execute(call).await;
        }
        // The faults are over, so its member has to take a write, and to show what all faults have left.
        let name = format!("b/last/{}", self.index);
        self.execute(Call::new(Op::WriteValue(Some(next_number()), Condition::Always), name, None)).await;
        self.execute(Call::new(Op::ListValues { local: false }, "", None)).await;
    }

    async fn pause(&mut self) {
        let (io, millis) = (self.objects.requests().io(), self.rng.below(self.pause_max_ms));
        io.sleep(Duration::from_millis(millis)).await;
    }

    /// One of the names that are in use at the call with this number, and its prefix.
    fn next_name(&mut self, number: u64) -> (String, String) {
        let directory = number / CALLS_PER_DIRECTORY;
        let (top, last) = [("a", "x"), ("a", "y"), ("b", "x")][self.rng.below(3) as usize];
        (format!("{top}/{directory}/{last}"), format!("{top}/{directory}/"))
    }

    fn next_call(&mut self, number: u64) -> Call {
        let (name, prefix) = self.next_name(number);
        let seen = self.revisions.get(&name).map(|revision| Condition::Revision(*revision));
        let (content, condition) = match self.rng.below(20) {
            0..=2 => (Some(number), Condition::Always),
            3..=5 => (Some(number), seen.unwrap_or(Condition::Absent)),
            6 => (Some(number), Condition::Absent),
            7 => (None, Condition::Always),
            8..=9 => (None, seen.unwrap_or(Condition::Always)),
            draw @ 10..=15 => return Call::new(Op::GetValue { local: draw > 13 }, name, None),
            draw => return Call::new(Op::ListValues { local: draw > 18 }, prefix, None),
        };
        Call::new(Op::WriteValue(content, condition), name, None)
    }

    /// A writer whose member is cut off soon waits for a write, and reads nothing while that member falls behind.
    async fn read(mut self, calls: &AtomicU64, is_running: impl Fn() -> bool) {
        while is_running() {
            self.pause().await;
            let (name, prefix) = self.next_name(calls.load(Ordering::Relaxed));
            let call = match self.rng.below(3) {
                0 => Call::new(Op::ListValues { local: false }, prefix, None),
                _ => Call::new(Op::GetValue { local: false }, name, None),
            };
            self.execute(call).await;
        }
    }

    /// Watches from the revision of a listing, and lists again if that is refused. It ends when it has caught up.
    async fn watch(mut self, is_running: impl Fn() -> bool) {
        // The second watcher is slow, so that its pages have several changes.
        let (prefix, pauses) = if self.index == WRITERS { ("", 1) } else { ("a/", 6) };
        let mut position = None;
        loop {
            for _ in 0..pauses {
                self.pause().await;
            }
            let goes_on = is_running();
            let op = match position {
                Some(after) => Op::Watch { after, waits: goes_on && self.rng.below(4) > 0 },
                None => Op::ListValues { local: false },
            };
            let mut has_news = false;
            match self.execute(Call::new(op, prefix, None)).await {
                Ending::Page { rows, revision, .. } => {
                    has_news = !rows.is_empty() && position < Some(revision);
                    position = Some(revision);
                }
                Ending::TooOld | Ending::Foreign => position = None,
                _ => {}
            }
            if !goes_on && !has_news {
                return;
            }
        }
    }

    async fn execute(&mut self, call: Call) -> Ending {
        (self.record)(Event::Call(Process::Values(self.index), call.clone()));
        let ending = send(&self.objects, &call).await.unwrap_or_else(|error| match error {
            ValueError::ConditionFailed { current } => {
                Ending::ConditionFailed(current.map(|revision| revision.0))
            }
            ValueError::TooOld(_) => Ending::TooOld,
            ValueError::ForeignRevision(_) => Ending::Foreign,
            ValueError::Failed(failure) if failure.may_have_happened() => {
                Ending::Unknown(failure.to_string())
            }
            error => Ending::Failed(error.to_string()),
        });
        (self.record)(Event::End(Process::Values(self.index), ending.clone()));
        match (call.op, &ending) {
            (Op::WriteValue(Some(_), _), Ending::Written(revision))
            | (_, Ending::Found(Some(Row { revision, .. }))) => {
                self.revisions.insert(call.name, *revision);
            }
            (Op::ListValues { .. }, Ending::Page { rows, .. }) => {
                self.revisions.extend(rows.iter().map(|row| (row.name.clone(), row.revision)));
            }
            _ => {}
        }
        ending
    }
}

fn number_in(data: &SecretBytes) -> u64 {
    String::from_utf8_lossy(&data.0).parse().unwrap_or(GARBLED)
}

/// Makes a call about values.
pub async fn send(objects: &ObjectClient<impl SendRequest>, call: &Call) -> Result<Ending, ValueError> {
    let consistency = |local: bool| if local { Consistency::Local } else { Consistency::Linearizable };
    let row = |name: String, revision: Revision, content| Row { name, revision: revision.0, content };
    let name = &call.name;
    Ok(match call.op {
        Op::WriteValue(
            Some(number),
            condition @ (Condition::Always | Condition::Absent | Condition::Revision(_)),
        ) => {
            let condition = match condition {
                Condition::Absent => ValueCondition::IfAbsent,
                Condition::Revision(revision) => ValueCondition::IfRevision(Revision(revision)),
                _ => ValueCondition::Always,
            };
            let data = SecretBytes(number.to_string().into_bytes().into());
            Ending::Written(objects.put_value(name, data, condition).await?.0)
        }
        Op::WriteValue(None, condition) => {
            let revision =
                if let Condition::Revision(revision) = condition { Some(Revision(revision)) } else { None };
            let deleted = objects.delete_value(name, revision).await?;
            deleted.map_or(Ending::Found(None), |revision| Ending::Written(revision.0))
        }
        Op::GetValue { local } => {
            let value = objects.get_value(name, consistency(local)).await?;
            Ending::Found(value.map(|value| row(name.clone(), value.revision, Some(number_in(&value.data)))))
        }
        Op::ListValues { local } => {
            let page = objects.list_values(name, None, true, consistency(local)).await?;
            let rows = page
                .values
                .into_iter()
                .map(|it| row(it.name, it.revision, Some(it.data.as_ref().map_or(GARBLED, number_in))));
            Ending::Page { rows: rows.collect(), revision: page.revision.0, more: page.next.is_some() }
        }
        Op::Watch { after, waits } => {
            let wait = if waits { WAIT } else { Duration::ZERO };
            let page = objects.value_changes(name, Some(Revision(after).into()), wait).await?;
            let rows = page
                .changes
                .into_iter()
                .map(|it| row(it.name, it.revision, it.value.map(|value| number_in(&value.data))));
            Ending::Page { rows: rows.collect(), revision: page.next.complete_up_to().0, more: false }
        }
        op => Ending::Failed(format!("{op:?} is no call about values")),
    })
}
