//! Observes the members: the primary, the in-sync set, whether a new key is usable at each member, and the
//! state of each at the end.

use super::cluster::Cluster;
use super::member_client::{MemberClient, MemberSockets};
use crate::history::{Event, Recorder, lock};
use crate::limits;
use crate::observations::{self, KeyEvent, Observed, ProbeQueue, RETRY_PAUSE, RecoveryCriteria};
use futures::executor::block_on;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_protocol::GroupStatus;
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};

/// The observed state of the group.
#[derive(Debug)]
pub struct GroupObserver {
    /// The ids of each member. The last one is current, because a member that joins again receives a new id.
    ids: Mutex<Vec<Vec<MemberId>>>,
    count: usize,
    /// The index of the primary. Equal to the number of members if unknown.
    primary: AtomicUsize,
}

impl GroupObserver {
    /// Asks every member for its id.
    pub fn new(cluster: &Cluster) -> Result<Self, String> {
        let count = cluster.count();
        let observer =
            Self { ids: Mutex::new(vec![Vec::new(); count]), count, primary: AtomicUsize::new(count) };
        (0..count).try_for_each(|index| observer.refresh_id(cluster, index))?;
        Ok(observer)
    }

    /// Asks a member for its id.
    pub fn refresh_id(&self, cluster: &Cluster, index: usize) -> Result<(), String> {
        let id = MemberClient::new(cluster.socket(index)).status(limits::COMMAND_TIMEOUT)?.answered_by;
        lock(&self.ids).get_mut(index).into_iter().for_each(|ids| ids.push(id));
        Ok(())
    }

    /// A member's current id.
    pub fn id(&self, index: usize) -> Option<MemberId> {
        lock(&self.ids).get(index)?.last().copied()
    }

    /// The index of the primary at the last observation.
    pub fn primary(&self) -> Option<usize> {
        Some(self.primary.load(Ordering::Relaxed)).filter(|index| *index < self.count)
    }

    fn index_of(&self, id: MemberId) -> Option<usize> {
        lock(&self.ids).iter().position(|known| known.contains(&id))
    }

    /// The highest applied index, if every member has applied at least `applied`, reports that all are in
    /// sync, knows a primary, and has at most as many pending objects as there are active clients.
    pub fn check_recovered(
        &self,
        cluster: &Cluster,
        clients: usize,
        applied: LogIndex,
    ) -> Result<LogIndex, String> {
        let criteria =
            RecoveryCriteria { members: self.count, max_pending: clients as u64, min_applied: applied };
        let mut highest = applied;
        for index in 0..self.count {
            let status = MemberClient::new(cluster.socket(index)).status(limits::OBSERVATION_TIMEOUT);
            let status = status.map_err(|why| format!("member {index}: {why}"))?;
            highest = highest.max(observations::check_recovered(index, &status, criteria)?);
        }
        Ok(highest)
    }

    /// Observes one member repeatedly until the end.
    pub fn watch(
        &self,
        index: usize,
        socket: PathBuf,
        snapshot: PathBuf,
        recorder: &Recorder,
        end: &AtomicBool,
    ) {
        let mut member = MemberClient::new(socket);
        let snapshot_time = || std::fs::metadata(&snapshot).and_then(|file| file.modified()).ok();
        // A snapshot that existed before the run does not count.
        let initial_time = snapshot_time();
        while !end.load(Ordering::Relaxed) {
            if let Ok(status) = member.status(limits::OBSERVATION_TIMEOUT) {
                self.record_status(index, &status, snapshot_time() > initial_time, recorder);
            }
            std::thread::sleep(limits::OBSERVATION_INTERVAL);
        }
    }

    fn record_status(&self, index: usize, status: &GroupStatus, snapshot: bool, recorder: &Recorder) {
        let primary = status.primary.and_then(|id| self.index_of(id));
        if let Some(primary) = primary {
            self.primary.store(primary, Ordering::Relaxed);
        }
        recorder.record(observations::status_event(index, status, snapshot, |id| self.index_of(id)));
    }

    /// Uses each new key at one member just after its creation, sometimes a recent one, and each key just
    /// after its deletion.
    pub fn probe_keys(
        &self,
        index: usize,
        sockets: &MemberSockets,
        key_events: &Receiver<KeyEvent>,
        recorder: &Recorder,
    ) {
        let (member, mut queue) = (Observed(sockets, index, |index| self.id(index)), ProbeQueue::default());
        loop {
            // Keys are also used while no new ones are created.
            let first = match key_events.recv_timeout(limits::OBSERVATION_INTERVAL) {
                Ok(one) => Some(one),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            for cause in queue.next(first.into_iter().chain(key_events.try_iter())) {
                recorder.record(block_on(member.probe(cause)));
            }
        }
    }

    /// At the end, every member lists and uses all keys while nothing changes, because a member may still be
    /// executing requests that a client has given up. If the group does not come to rest in time, it is
    /// observed as it is, and this is recorded.
    pub fn record_final_state(&self, cluster: &Cluster, recorder: &Recorder, stop: &AtomicBool) {
        let began = Clock.now();
        let check_idle = || {
            let highest = self.check_recovered(cluster, 0, LogIndex(0))?;
            // If no member has applied more now, all have applied exactly this index.
            observations::check_unchanged(Ok(highest), self.check_recovered(cluster, 0, highest))
        };
        while !stop.load(Ordering::Relaxed) {
            let is_last = Clock.now() >= began + limits::QUIESCENCE_TIMEOUT;
            let before = check_idle();
            if before.is_err() && !is_last {
                std::thread::sleep(RETRY_PAUSE);
                continue;
            }
            let events = self.list_and_use_keys(cluster, stop);
            let change = observations::change_between(before, check_idle());
            if change.is_some() && !is_last {
                continue;
            }
            events.into_iter().for_each(|event| recorder.record(event));
            if change.is_some() {
                recorder.record(Event::Recovery {
                    took: Clock.now().saturating_duration_since(began),
                    failure: change,
                });
            }
            return;
        }
    }

    /// If the run is stopped, this ends immediately, and if no member answers, soon.
    fn list_and_use_keys(&self, cluster: &Cluster, stop: &AtomicBool) -> Vec<Event> {
        let (events, sockets) = (RefCell::new(Vec::new()), MemberSockets::new(&cluster.sockets()));
        let deadline = Clock.now() + limits::FINAL_OBSERVATION_TIMEOUT * 10;
        let is_running = || !stop.load(Ordering::Relaxed) && Clock.now() < deadline;
        for index in 0..self.count {
            let member = Observed(&sockets, index, |index| self.id(index));
            block_on(member.list_and_use_keys(|event| events.borrow_mut().push(event), is_running));
        }
        events.into_inner()
    }
}
