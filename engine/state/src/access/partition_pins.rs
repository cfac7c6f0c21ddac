//! The PINs of all partitions, and replaced PINs that stay valid for a while.
//!
//! Invariant: the version of an old PIN is one below that of the current PIN, and both have a hash.

use crate::{Applied, Effects, Pin, PinChange, Pins, Rejection, State};
use imbl::OrdMap;
use keyraft_core::domain::{Generation, LogIndex, PartitionId, Principal, Role};
use serde::{Deserialize, Serialize};
use std::sync::LazyLock;

/// Names a PIN.
pub type PinId = (PartitionId, Role);

/// A replaced PIN that still logs in. It has no date, because the clock of any primary may be wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldPin {
    pub pin: Pin,
    /// How long it stays valid after `since`.
    pub seconds_left: u64,
    /// The entry that has set this time.
    pub since: LogIndex,
}

/// The PINs of `default` and of the other partitions, and the old ones of all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionPins {
    pub default: Pins,
    pub others: OrdMap<PartitionId, Pins>,
    pub old: OrdMap<PinId, OldPin>,
}

const ROLES: [Role; 2] = [Role::User, Role::SecurityOfficer];

impl PartitionPins {
    pub(crate) fn forget_partition(&mut self, partition: PartitionId) {
        self.others.remove(&partition);
        for role in ROLES {
            self.old.remove(&(partition, role));
        }
    }

    pub(crate) fn uses_generation(&self, generation: Generation) -> bool {
        self.others.values().chain([&self.default]).any(|pins| pins.uses_generation(generation))
            || self
                .old
                .values()
                .filter_map(|old| old.pin.hash.as_ref())
                .any(|hash| hash.generation == generation)
    }
}

impl State {
    /// The PINs and counters of a partition.
    pub fn pins_in(&self, partition: PartitionId) -> &Pins {
        static UNSET: LazyLock<Pins> = LazyLock::new(Pins::default);
        if partition.is_default() {
            &self.pins.default
        } else {
            self.pins.others.get(&partition).unwrap_or(&UNSET)
        }
    }

    pub fn pin(&self, (partition, role): PinId) -> &Pin {
        self.pins_in(partition).pin(role)
    }

    /// The PIN that it has replaced, while that is valid.
    pub fn old_pin(&self, id: PinId) -> Option<&Pin> {
        self.pins.old.get(&id).map(|old| &old.pin)
    }

    /// All replaced PINs that are valid.
    pub fn old_pins(&self) -> impl Iterator<Item = (PinId, &OldPin)> {
        self.pins.old.iter().map(|(id, old)| (*id, old))
    }

    /// All current and old PINs.
    pub fn all_pins(&self) -> impl Iterator<Item = (PinId, &Pin)> {
        let ids = self.partitions.all.keys().flat_map(|partition| ROLES.map(|role| (*partition, role)));
        ids.map(|id| (id, self.pin(id))).chain(self.old_pins().map(|(id, old)| (id, &old.pin)))
    }

    /// The partition must exist.
    pub(crate) fn change_pin(
        &mut self,
        index: LogIndex,
        who: Principal,
        id: PinId,
        change: PinChange,
    ) -> Applied {
        if let PinChange::Set { hash: Some(hash), .. }
        | PinChange::SetKeepingOld { hash: Some(hash), .. }
        | PinChange::Reencrypt(_, hash) = &change
        {
            self.check_writable(hash.generation)?;
            hash.check()?;
        }
        let (partition, role) = id;
        let (mut pins, mut effects) = (self.pins_in(partition).clone(), Effects::default());
        let mut old = self.pins.old.get(&id).cloned();
        match change {
            PinChange::Set { hash, follows, by } => {
                pins.set(role, hash, follows, by)?;
                old = None;
            }
            PinChange::SetKeepingOld { follows, .. } if follows != pins.pin(role).version => {
                return Err(Rejection::PinChanged(role));
            }
            PinChange::SetKeepingOld { hash: None, seconds, .. } => {
                pins.unlock_all(role);
                old = old.map(|old| OldPin { seconds_left: seconds, since: index, ..old });
            }
            PinChange::SetKeepingOld { hash, follows, seconds } => {
                let pin = pins.pin(role).clone();
                pins.set(role, hash, follows, None)?;
                old = pin.hash.is_some().then_some(OldPin { pin, seconds_left: seconds, since: index });
            }
            PinChange::CountDown(since, seconds) => {
                let before = old.filter(|old| old.since == since).ok_or(Rejection::PinChanged(role))?;
                old = Some(OldPin {
                    seconds_left: before.seconds_left.saturating_sub(seconds),
                    since: index,
                    ..before
                });
            }
            PinChange::Reencrypt(version, hash) => match &mut old {
                Some(old) if old.pin.version == version => old.pin.hash = Some(hash),
                _ => effects = pins.reencrypt(role, version, hash)?,
            },
            PinChange::CountAttempt(attempt, tag) => {
                effects = pins.count_attempt(index, who, role, attempt, tag, self.pin_clients_max())?
            }
            PinChange::ClearAttempts => effects = pins.clear(who, role),
            PinChange::ForgetAttempt(attempt) => pins.forget_attempt(who, role, attempt),
        }
        match old.filter(|old| old.seconds_left > 0) {
            Some(old) => self.pins.old.insert(id, old),
            None => self.pins.old.remove(&id),
        };
        if partition.is_default() {
            self.pins.default = pins;
        } else {
            self.pins.others.insert(partition, pins);
        }
        Ok(effects)
    }
}
