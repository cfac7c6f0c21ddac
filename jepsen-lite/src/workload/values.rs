//! The workload for values: puts, gets, deletes, listings, watches, transactions, leases and locks, in the partition `default`
//! beside its keys, with the client that the library uses.

use crate::history::{Event, Process};
use crate::op::{Call, Condition, Ending, Op, Row, WorkloadConfig};
use crate::rng::Rng;
use keyraft_client::failover::{GroupClient, Io};
use keyraft_client::objects::{Contender, LeaseTerm, LockRequest, ObjectClient, SendRequest, ValueError};
use keyraft_core::clock::{BootTime, Clock};
use keyraft_core::domain::{Expiry, Revision, ValueLeaseId};
use keyraft_protocol::{
    Consistency, NameRange, Position, SecretBytes, Transaction, ValueCondition, ValuePage, ValuePut,
};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The workers before this one write and read single values.
const FIRST_WATCHER: usize = 4;
const FIRST_TRANSACTOR: usize = FIRST_WATCHER + 2;
/// It puts values that expire.
const LESSEE: usize = FIRST_TRANSACTOR + 2;
const FIRST_CONTENDER: usize = LESSEE + 1;
/// Each of these only reads, at a member of its own.
const FIRST_READER: usize = FIRST_CONTENDER + 3;
/// After this number of calls, the writers use other names, so that the search for each name stays short.
const CALLS_PER_DIRECTORY: u64 = 400;
/// How long a member may wait for a change.
const WAIT: Duration = Duration::from_secs(1);
/// How long an undecided transaction is repeated. It is longer than the timeout of one attempt.
const PATIENCE: Duration = Duration::from_secs(8);
/// What the names of all values that expire begin with.
const EXPIRING: &str = "t/";
const LOCK: &str = "t/lock";
/// Time limit for all of them to expire at the end of a run. It is several times the longest lifetime.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of a content that is no number. No put writes it.
const GARBLED: u64 = 0;

/// The number of workers.
pub fn workers(config: &WorkloadConfig) -> usize {
    if config.workload.has_values() { FIRST_READER + config.members } else { 0 }
}

/// The only member that a worker uses. The first one of each kind uses any, except for the readers.
pub fn member_of(config: &WorkloadConfig, index: usize) -> Option<usize> {
    let uses_any = [0, FIRST_WATCHER, FIRST_TRANSACTOR, LESSEE, FIRST_CONTENDER].contains(&index);
    (!uses_any).then(|| (index + config.seed as usize % config.members) % config.members)
}

fn next_number(calls: &AtomicU64) -> u64 {
    calls.fetch_add(1, Ordering::Relaxed) + 1
}

/// The names that are in use at the call with this number, each with its prefix. The first two have the same one.
fn names_at(number: u64) -> [(String, String); 3] {
    let directory = number / CALLS_PER_DIRECTORY;
    [("a", "x"), ("a", "y"), ("b", "x")]
        .map(|(top, last)| (format!("{top}/{directory}/{last}"), format!("{top}/{directory}/")))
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
            FIRST_CONTENDER.. => return self.contend(calls, is_running).await,
            LESSEE => return self.lease(calls, is_running).await,
            FIRST_TRANSACTOR.. => return self.transact(calls, is_running).await,
            FIRST_WATCHER.. => return self.watch(is_running).await,
            _ => {}
        }
        while is_running() {
            self.pause().await;
            let call = self.next_call(next_number(calls));
            self.execute(call).await;
        }
        // The faults are over, so its member has to take a write, and to show what all faults have left.
        let name = format!("b/last/{}", self.index);
        self.execute(Call::new(Op::WriteValue(Some(next_number(calls)), Condition::Always), name, None))
            .await;
        self.execute(Call::new(Op::ListValues { local: false }, "", None)).await;
    }

    async fn pause(&mut self) {
        let millis = self.rng.below(self.pause_max_ms);
        self.sleep(millis).await;
    }

    async fn sleep(&mut self, millis: u64) {
        self.objects.requests().io().sleep(Duration::from_millis(millis)).await;
    }

    fn next_name(&mut self, number: u64) -> (String, String) {
        names_at(number)[self.rng.below(3) as usize].clone()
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
        let (prefix, pauses) = if self.index == FIRST_WATCHER { ("", 1) } else { ("a/", 6) };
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

    /// Reads the writers' three names, and changes up to two of them if none of the three has changed since.
    async fn transact(mut self, calls: &AtomicU64, is_running: impl Fn() -> bool) {
        while is_running() {
            self.pause().await;
            let number = next_number(calls);
            let [(first, prefix), (second, _), (third, _)] = names_at(number);
            let Some(mut rows) = self.list_in_pages(&prefix).await else { continue };
            let get = Call::new(Op::GetValue { local: false }, &third, None);
            let Ending::Found(row) = self.execute(get).await else { continue };
            rows.extend(row);
            let mut call = Call::new(Op::Transact { until_decided: self.rng.below(2) == 0 }, "", None);
            let writes = [0, 1, 2, 2, 2, 2][self.rng.below(6) as usize];
            for (at, name) in self.rng.shuffled(vec![first, second, third]).into_iter().enumerate() {
                let revision = rows.iter().find(|row| row.name == name).map(|row| row.revision);
                // The first write is a put, whose number shows whether an undecided transaction has happened.
                let deletes = at > 0 && revision.is_some() && self.rng.below(3) == 0;
                call.writes.extend((at < writes).then(|| (name.clone(), (!deletes).then_some(number))));
                call.conditions.push((name, revision.map_or(Condition::Absent, Condition::Revision)));
            }
            self.execute(call).await;
        }
    }

    /// Lists with one value in each page. None if a page has failed.
    async fn list_in_pages(&mut self, prefix: &str) -> Option<Vec<Row>> {
        let (mut all, mut call) = (Vec::new(), Call::new(Op::ListPage { limit: 1, at: None }, prefix, None));
        loop {
            let Ending::Page { rows, revision, more } = self.execute(call.clone()).await else { return None };
            all.extend_from_slice(&rows);
            if !more {
                return Some(all);
            }
            call.op = Op::ListPage { limit: 1, at: Some(revision) };
            call.text = rows.last()?.name.clone();
            // Others write between the pages.
            if self.rng.below(2) == 0 {
                self.pause().await;
            }
        }
    }

    /// Puts pairs of values with a lifetime or a lease. Most are left to expire, which the first watcher sees.
    async fn lease(mut self, calls: &AtomicU64, is_running: impl Fn() -> bool) {
        while is_running() {
            self.pause().await;
            let (number, life_ms) =
                (next_number(calls), [1000, 1000, 2000, 3000][self.rng.below(4) as usize]);
            let prefix = format!("{EXPIRING}{number}/");
            let about = |op, lease| Call { life_ms, ..Call::new(op, &prefix, lease) };
            let mut lease = None;
            if self.rng.below(3) > 0 {
                let Ending::Number(id) = self.execute(about(Op::GrantLease, None)).await else { continue };
                lease = id;
            }
            let writes = ["x", "y"].map(|last| (format!("{prefix}{last}"), Some(number))).into();
            self.execute(Call { writes, ..about(Op::Transact { until_decided: false }, lease) }).await;
            if lease.is_none() {
                continue;
            }
            for _ in 0..self.rng.below(6) {
                self.sleep(life_ms / 3).await;
                if self.execute(about(Op::RenewLease, lease)).await == Ending::Absent || !is_running() {
                    break;
                }
            }
            if self.rng.below(3) == 0 {
                self.execute(about(Op::EndLease, lease)).await;
            }
        }
        let list = Call { is_final: true, ..Call::new(Op::ListValues { local: false }, EXPIRING, None) };
        let end = Clock.now() + EXPIRY_TIMEOUT;
        while Clock.now() < end {
            if matches!(self.execute(list.clone()).await, Ending::Page { rows, .. } if rows.is_empty()) {
                return;
            }
            self.pause().await;
        }
    }

    /// Waits for the lock, makes a few writes that require it, and releases it.
    async fn contend(mut self, calls: &AtomicU64, is_running: impl Fn() -> bool) {
        while is_running() {
            self.pause().await;
            let (number, life_ms) = (next_number(calls), [1000, 1000, 2000][self.rng.below(3) as usize]);
            self.begin(&Call { life_ms, ..Call::new(Op::Contend(number), LOCK, None) });
            let life = Duration::from_millis(life_ms);
            let joined =
                self.objects.contend_for_lock(&mut LockRequest::new(LOCK, data_of(number), life)).await;
            let entry = |it: Contender| Row { name: it.entry, revision: it.token.0, content: Some(number) };
            self.end(joined.clone().map(|contender| Ending::Found(Some(entry(contender)))));
            let Ok(mut contender) = joined else { continue };
            let (mut writes_left, mut wait) = (1 + self.rng.below(3), WAIT);
            while writes_left > 0 && is_running() {
                match self.await_lock(&mut contender, wait).await {
                    Ending::Turn { holds: true, .. } => {}
                    Ending::Turn { .. } => continue,
                    Ending::Absent => break,
                    _ => {
                        self.pause().await;
                        continue;
                    }
                }
                (writes_left, wait) = (writes_left - 1, Duration::ZERO);
                // For the group, this is a process that was stopped right before its write, and beyond its lease.
                if self.rng.below(8) == 0 {
                    self.sleep(life_ms * 3 / 2).await;
                }
                self.execute(fenced_write(&contender, next_number(calls))).await;
                self.pause().await;
            }
            self.execute(Call::new(Op::EndLease, contender.entry, Some(contender.lease.id.0))).await;
        }
    }

    async fn await_lock(&mut self, contender: &mut Contender, wait: Duration) -> Ending {
        self.begin(&Call::new(Op::AwaitLock, &contender.entry, Some(contender.token.0)));
        // This is after the recorded start, so the history never claims more than the contender believes.
        let start = Clock.boot();
        let holds = self.objects.wait_for_lock(contender, wait).await;
        let lasts = (contender.lease.renewed.0 + contender.lease.life).saturating_sub(start.0);
        self.end(holds.map(|holds| Ending::Turn { holds, lasts_ms: lasts.as_millis() as u64 }))
    }

    fn begin(&self, call: &Call) {
        (self.record)(Event::Call(Process::Values(self.index), call.clone()));
    }

    fn end(&self, result: Result<Ending, ValueError>) -> Ending {
        let number = |current: Option<Revision>| current.map(|revision| revision.0);
        let ending = result.unwrap_or_else(|error| match error {
            ValueError::ConditionFailed { current } => Ending::ConditionFailed(number(current)),
            ValueError::Unmet { name, current } => Ending::Unmet(name, number(current)),
            ValueError::LeaseEnded(_) | ValueError::LockLost(_) => Ending::Absent,
            ValueError::TooOld(_) => Ending::TooOld,
            ValueError::ForeignRevision(_) => Ending::Foreign,
            ValueError::Failed(failure) if failure.may_have_happened() => {
                Ending::Unknown(failure.to_string())
            }
            error => Ending::Failed(error.to_string()),
        });
        (self.record)(Event::End(Process::Values(self.index), ending.clone()));
        ending
    }

    async fn execute(&mut self, call: Call) -> Ending {
        self.begin(&call);
        let result = send(&self.objects, &call).await;
        let ending = self.end(result);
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

/// A put that requires the lock.
fn fenced_write(holder: &Contender, number: u64) -> Call {
    Call {
        conditions: vec![(holder.entry.clone(), Condition::Revision(holder.token.0))],
        writes: vec![(format!("c/{}/x", number / CALLS_PER_DIRECTORY), Some(number))],
        ..Call::new(Op::Transact { until_decided: false }, "", None)
    }
}

fn data_of(number: u64) -> SecretBytes {
    SecretBytes(number.to_string().into_bytes().into())
}

fn number_in(data: &SecretBytes) -> u64 {
    String::from_utf8_lossy(&data.0).parse().unwrap_or(GARBLED)
}

fn condition_of(condition: Condition) -> ValueCondition {
    match condition {
        Condition::Absent => ValueCondition::IfAbsent,
        Condition::Revision(revision) => ValueCondition::IfRevision(Revision(revision)),
        Condition::Always | Condition::Content(_) => ValueCondition::Always,
    }
}

fn transaction_of(call: &Call) -> Transaction {
    let expiry = match (call.key, call.life_ms) {
        (Some(lease), _) => Expiry::With(ValueLeaseId(lease)),
        (None, 0) => Expiry::Never,
        (None, life_ms) => Expiry::After(life_ms),
    };
    let put = |number| ValuePut { data: data_of(number), expiry };
    Transaction {
        conditions: call.conditions.iter().map(|(name, it)| (name.clone(), condition_of(*it))).collect(),
        writes: call.writes.iter().map(|(name, content)| (name.clone(), content.map(put))).collect(),
    }
}

fn row(name: String, revision: Revision, content: Option<u64>) -> Row {
    Row { name, revision: revision.0, content }
}

fn listed(page: ValuePage) -> Ending {
    let rows = page
        .values
        .into_iter()
        .map(|it| row(it.name, it.revision, Some(it.data.as_ref().map_or(GARBLED, number_in))));
    Ending::Page { rows: rows.collect(), revision: page.revision.0, more: page.next.is_some() }
}

/// Makes a call about values or leases.
pub async fn send(objects: &ObjectClient<impl SendRequest>, call: &Call) -> Result<Ending, ValueError> {
    let consistency = |local: bool| if local { Consistency::Local } else { Consistency::Linearizable };
    let (name, life) = (&call.name, Duration::from_millis(call.life_ms));
    let lease = ValueLeaseId(call.key.unwrap_or_default());
    Ok(match call.op {
        Op::WriteValue(
            Some(number),
            condition @ (Condition::Always | Condition::Absent | Condition::Revision(_)),
        ) => Ending::Written(objects.put_value(name, data_of(number), condition_of(condition)).await?.0),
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
        Op::ListValues { local } => listed(objects.list_values(name, None, true, consistency(local)).await?),
        Op::ListPage { limit, at } => {
            let after = at.map(|at| Position { revision: Revision(at), name: Some(call.text.clone()) });
            let names = NameRange::Prefix(name.clone());
            listed(objects.range_values(names, after, limit, true, Consistency::Linearizable).await?)
        }
        Op::Watch { after, waits } => {
            let wait = if waits { WAIT } else { Duration::ZERO };
            let mut page = objects.value_changes(name, Some(Revision(after).into()), wait).await?;
            // A page may end within a revision, which the next one then has as a whole.
            let reached = page.next.complete_up_to();
            page.changes.retain(|it| page.next.name.is_none() || it.revision != page.next.revision);
            let rows = page
                .changes
                .into_iter()
                .map(|it| row(it.name, it.revision, it.value.map(|value| number_in(&value.data))));
            Ending::Page { rows: rows.collect(), revision: reached.0, more: false }
        }
        Op::Transact { until_decided: false } => {
            Ending::Written(objects.transact(&transaction_of(call)).await?.revision.0)
        }
        Op::Transact { until_decided: true } => {
            let end = Clock.now() + PATIENCE;
            Ending::Written(
                objects.transact_until_decided(&transaction_of(call), || Clock.now() < end).await?.revision.0,
            )
        }
        Op::GrantLease => Ending::Number(Some(objects.grant_lease(life).await?.id.0)),
        Op::RenewLease => {
            objects.renew_lease(&mut LeaseTerm { id: lease, life, renewed: BootTime::default() }).await?;
            Ending::Done
        }
        Op::EndLease => objects.end_lease(lease).await?.map_or(Ending::Absent, |at| Ending::Written(at.0)),
        op => Ending::Failed(format!("{op:?} is no call about values")),
    })
}
