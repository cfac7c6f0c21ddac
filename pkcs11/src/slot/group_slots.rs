//! The slots of one group: `default`, the members' own ones, and the other partitions that this client is granted.

use crate::config::{Config, GroupConfig};
use crate::rv::debug_log;
use crate::slot::{GroupInfo, Slot};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{LogIndex, PartitionId};
use keyraft_client::limits;
use keyraft_client::protocol::SlotAnswer;
use keyraft_client::session::{Memory, Reply};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The slot numbers of one group's partitions.
const RANGE_LENGTH: u64 = limits::PARTITION_ID_MAX as u64 + 1;
/// So many ranges fit into a C int.
const RANGES: u64 = 64;
/// The longest time for which the tokens' information in a list is reused.
const LIST_REUSE_MAX: Duration = Duration::from_secs(5);
/// How long C_GetSlotList waits for a group of which it has a list, or after other groups have used up its time.
pub(crate) const LIST_REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// The memory of each slot, by the configured slot's number and the partition.
pub(crate) type SlotMemories = BTreeMap<(u64, PartitionId), Memory>;

pub(crate) struct GroupSlots {
    pub default: Arc<Slot>,
    pub members: Vec<Arc<Slot>>,
    /// Added to [`PartitionId::slot_id`]. None if configured numbers leave no range free.
    offset: Option<u64>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// A slot stays when its grant ends, so that its sessions work again if it is granted again.
    partitions: BTreeMap<PartitionId, Arc<Slot>>,
    /// The last list, and the index that it is based on.
    granted: Option<(LogIndex, Vec<PartitionId>)>,
    /// What C_GetSlotList shows. It must not change between the call for the count and that for the list.
    listed: Option<Vec<PartitionId>>,
    /// False if `listed` is from an outage.
    is_confirmed: bool,
    /// True if the last C_GetSlotList asked for the count.
    was_counted: bool,
}

impl GroupSlots {
    /// Those of each group.
    pub fn of_config(config: &Config) -> Vec<Self> {
        let slots = |(group, offset): (&GroupConfig, _)| {
            let members = config.members.iter().filter(|member| member.group_slot == group.slot);
            let members = members.map(Slot::of_member).map(Arc::new).collect();
            Self { default: Arc::new(Slot::new(group)), members, offset, state: Mutex::default() }
        };
        let groups: Vec<u64> = config.groups.iter().map(|group| group.slot).collect();
        let members: Vec<u64> = config.members.iter().map(|member| member.group.slot).collect();
        config.groups.iter().zip(offsets(&groups, &members)).map(slots).collect()
    }

    /// The slots for C_GetSlotList. Until a member has answered, they are those of a group without partitions.
    /// Only the first list is awaited until `deadline`.
    pub fn list(&self, is_count: bool, deadline: Instant) -> Vec<Arc<Slot>> {
        let mut state = self.state.lock();
        let follows_count = std::mem::replace(&mut state.was_counted, is_count);
        if is_count || state.listed.is_none() || !(state.is_confirmed || follows_count) {
            let limit = match (&state.listed, &state.granted) {
                (None, None) => deadline.saturating_duration_since(Clock.now()).max(LIST_REFRESH_TIMEOUT),
                _ => LIST_REFRESH_TIMEOUT,
            };
            state.is_confirmed = MutexGuard::unlocked(&mut state, || self.request_list(limit));
            state.listed =
                Some(state.granted.clone().map_or_else(|| vec![PartitionId::DEFAULT], |list| list.1));
        }
        let listed = state.listed.as_deref().unwrap_or_default();
        let has_default = listed.contains(&PartitionId::DEFAULT);
        let partitions = listed.iter().filter_map(|partition| state.partitions.get(partition));
        self.configured().filter(|_| has_default).chain(partitions).cloned().collect()
    }

    /// A slot by its number, even if it was never listed.
    pub fn get(&self, id: u64) -> Option<Arc<Slot>> {
        if let Some(slot) = self.configured().find(|slot| slot.id == id) {
            return Some(slot.clone());
        }
        let partition = partition_of(id, self.offset?)?;
        if let Some(slot) = self.state.lock().partitions.get(&partition) {
            return Some(slot.clone());
        }
        let is_certain = self.request_list(Duration::MAX);
        let mut state = self.state.lock();
        if is_certain || state.partitions.len() >= limits::PARTITIONS_MAX {
            return state.partitions.get(&partition).cloned();
        }
        // During an outage, the program gets the error of its next call, and not one that says that the slot is gone.
        self.slot_of(&mut state, partition)
    }

    /// Takes over what the parent of a forked process knew, except what another thread was changing.
    pub fn inherit(&self, parent: &Self) {
        self.configured().zip(parent.configured()).for_each(|(slot, parent)| slot.inherit(parent));
        let Some(known) = parent.state.try_lock() else { return };
        let mut state = self.state.lock();
        state.granted.clone_from(&known.granted);
        for (partition, parent) in &known.partitions {
            self.slot_of(&mut state, *partition).iter().for_each(|slot| slot.inherit(parent));
        }
    }

    /// In a forked child, without those that another thread was changing.
    pub fn memories(&self, is_forked: bool) -> SlotMemories {
        let state = if is_forked { self.state.try_lock() } else { Some(self.state.lock()) };
        let configured = self.configured().map(|slot| ((slot.id, PartitionId::DEFAULT), slot));
        let partitions = state.iter().flat_map(|state| &state.partitions);
        let slots = configured.chain(partitions.map(|(id, slot)| ((self.default.id, *id), slot)));
        slots.filter_map(|(name, slot)| Some((name, slot.client.memory(is_forked)?))).collect()
    }

    pub fn inherit_memories(&self, memories: &SlotMemories) {
        for ((number, partition), memory) in memories {
            let slot = match *number == self.default.id {
                true => self.slot_of(&mut self.state.lock(), *partition),
                false => self.members.iter().find(|slot| slot.id == *number).cloned(),
            };
            slot.iter().for_each(|slot| slot.client.inherit(memory.clone()));
        }
    }

    /// Removes the logins and idle connections that a forked child has inherited.
    pub fn release_inherited(&self) {
        self.configured().for_each(|slot| slot.release_inherited());
        if let Some(state) = self.state.try_lock() {
            state.partitions.values().for_each(|slot| slot.client.wipe_login_in_child());
        }
    }

    fn configured(&self) -> impl Iterator<Item = &Arc<Slot>> {
        [&self.default].into_iter().chain(&self.members)
    }

    fn slot_of(&self, state: &mut State, partition: PartitionId) -> Option<Arc<Slot>> {
        if partition.is_default() {
            return Some(self.default.clone());
        }
        let id = partition.slot_id() + self.offset?;
        let new = || Arc::new(self.default.of_partition(id, partition));
        Some(state.partitions.entry(partition).or_insert_with(new).clone())
    }

    /// Asks for this client's partitions. False if it may have others than those that are known now.
    fn request_list(&self, limit: Duration) -> bool {
        let (requested, is_known) = (Clock.now(), self.state.lock().granted.is_some());
        match self.default.request_partitions(is_known, limit) {
            Ok(reply) => {
                self.record_list(&reply, requested);
                !reply.body.may_be_stale
            }
            Err(error) => {
                debug_log(&format_args!("the partitions were not listed: {error}"));
                !error.is_temporary()
            }
        }
    }

    fn record_list(&self, reply: &Reply, requested: Instant) {
        let SlotAnswer::Partitions(granted) = &reply.body.answer else { return };
        let mut state = self.state.lock();
        if state.granted.as_ref().is_some_and(|(index, _)| *index > reply.body.index) {
            return;
        }
        // Programs go through all tokens, which must not take a call for each.
        let count = u32::try_from(granted.len()).unwrap_or(u32::MAX);
        let expires = Clock.now() + limits::TOKEN_INFO_REUSE.saturating_mul(count).min(LIST_REUSE_MAX);
        let first = granted.first().and_then(|first| first.token.clone()).map(GroupInfo::new);
        for partition in granted {
            if let Some(slot) = self.slot_of(&mut state, partition.id)
                && let (Some(first), Some(info)) = (&first, partition.token.clone())
            {
                slot.client.record_index(reply);
                slot.record_info(first.with_info(info), requested, expires);
            }
        }
        let ids: Vec<PartitionId> = granted.iter().map(|partition| partition.id).collect();
        if !reply.body.may_be_stale {
            let granted: BTreeSet<&PartitionId> = ids.iter().collect();
            let all = self.configured().chain(state.partitions.values());
            all.for_each(|slot| slot.record_grant(granted.contains(&slot.name.partition())));
        }
        state.granted = Some((reply.body.index, ids));
    }
}

/// The partition with this slot number, in the range at `offset`.
fn partition_of(slot: u64, offset: u64) -> Option<PartitionId> {
    let number = u32::try_from(slot.checked_sub(PartitionId(1).slot_id() + offset)? + 1).ok()?;
    (number <= limits::PARTITION_ID_MAX).then_some(PartitionId(number))
}

/// The range of each group, from the slot numbers in `client.toml`. A group with a small number has the range of that
/// number, whatever else the file contains. The others take the free ones in order.
fn offsets(groups: &[u64], members: &[u64]) -> Vec<Option<u64>> {
    let is_usable = |range: &u64| {
        *range < RANGES
            && groups.iter().chain(members).all(|slot| partition_of(*slot, range * RANGE_LENGTH).is_none())
    };
    let mut free = (0..RANGES).filter(|range| is_usable(range) && !groups.contains(range));
    groups
        .iter()
        .map(|slot| Some(Some(*slot).filter(is_usable).or_else(|| free.next())? * RANGE_LENGTH))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_numbers_of_partitions_collide_with_no_other_and_fit_into_an_int() {
        let ranges = |ranges: &[u64]| Vec::from_iter(ranges.iter().map(|range| Some(range * RANGE_LENGTH)));
        assert_eq!(offsets(&[6400], &[6401]), ranges(&[0]));
        assert_eq!(offsets(&[6400, 2, 0, u64::MAX], &[1, 3]), ranges(&[1, 2, 0, 3]));
        assert_eq!(offsets(&[0, PartitionId(7).slot_id()], &[]), ranges(&[1, 2]));
        let last = PartitionId(limits::PARTITION_ID_MAX);
        assert!(i32::try_from(last.slot_id() + (RANGES - 1) * RANGE_LENGTH).is_ok());
        assert_eq!(partition_of(last.slot_id(), 0), Some(last));
        for other in [0, PartitionId(1).slot_id() - 1, last.slot_id() + 1, u64::MAX] {
            assert_eq!(partition_of(other, 0), None);
        }
    }
}
