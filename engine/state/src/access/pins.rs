//! A partition's PINs, and the counters of wrong PINs. An attempt is counted before the PIN is checked,
//! so that neither a crash nor a change of the primary loses it. Each client has its own counter, so that
//! no client can lock out another one.

use crate::{Applied, CommandResult, Effects, Rejection, malformed};
use imbl::OrdMap;
use keyraft_core::domain::{Envelope, Generation, LogIndex, Principal, RequestId, Role};
use keyraft_core::limits::{PIN_TRIES_MAX, TEXT_MAX_BYTES};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The salted hash of a PIN, encrypted with an envelope key, so that a copy of a store does not help to guess
/// the PIN.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinHash {
    /// The generation of the envelope key.
    pub generation: Generation,
    /// The encrypted salt and hash.
    pub envelope: Envelope,
}

impl PinHash {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        if self.envelope.sealed.is_empty() || self.envelope.sealed.len() > TEXT_MAX_BYTES {
            return Err(malformed("the PIN's hash is empty or too long"));
        }
        Ok(())
    }
}

impl fmt::Debug for PinHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PinHash(..)")
    }
}

/// Distinguishes the PINs of two requests with the same attempt id. It depends on the encrypted salt,
/// so the log does not help to guess the PIN.
pub type AttemptTag = [u8; 16];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// Its hash; None if it is not set.
    pub hash: Option<PinHash>,
    /// Increases with every change. Logins with an older version are invalid.
    pub version: u32,
    /// The application's request that set it.
    pub by: Option<RequestId>,
}

/// A change to one PIN of a partition, or to its counters. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinChange {
    /// Sets or removes it, and ends an old PIN.
    Set {
        hash: Option<PinHash>,
        /// The version that it replaces.
        follows: u32,
        /// The application's request.
        by: Option<RequestId>,
    },
    /// Sets it, and keeps the one that it replaces as the old PIN.
    SetKeepingOld {
        /// The new hash. None if the PIN is the current one: an old PIN then stays, for the new time.
        hash: Option<PinHash>,
        /// The version that it replaces.
        follows: u32,
        /// How long the old PIN stays valid.
        seconds: u64,
    },
    /// Subtracts the seconds that have passed since an entry from the old PIN's time, and ends it if none is left.
    CountDown(LogIndex, u64),
    /// Stores the hash of the current or old PIN with this version under another generation.
    Reencrypt(u32, PinHash),
    /// Counts an attempt of the author.
    CountAttempt(RequestId, AttemptTag),
    /// The author has sent the current PIN, which resets its counter.
    ClearAttempts,
    /// The author has sent the old PIN. If that reset its counter, it could guess the new one without a limit.
    ForgetAttempt(RequestId),
}

/// A client's wrong PINs since its last successful login: at most [`PIN_TRIES_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Tries {
    attempts: Vec<(RequestId, AttemptTag)>,
    last: LogIndex,
}

impl Tries {
    fn count(&self) -> u32 {
        u32::try_from(self.attempts.len()).unwrap_or(u32::MAX)
    }

    fn is_locked(&self) -> bool {
        self.count() >= PIN_TRIES_MAX
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pins {
    user: Pin,
    security_officer: Pin,
    /// Clients without wrong PINs have no entry.
    #[serde(deserialize_with = "crate::shared::map")]
    tries: OrdMap<(Principal, Role), Tries>,
}

impl Pins {
    pub fn pin(&self, role: Role) -> &Pin {
        match role {
            Role::User => &self.user,
            Role::SecurityOfficer => &self.security_officer,
        }
    }

    /// A client's wrong PINs since its last successful login.
    pub fn tries(&self, who: &Principal, role: Role) -> u32 {
        self.tries.get(&(who.clone(), role)).map_or(0, Tries::count)
    }

    /// True if the client has used up its attempts, and this is not a repetition of one of them.
    pub fn is_locked(&self, who: &Principal, role: Role, attempt: RequestId) -> bool {
        let row = self.tries.get(&(who.clone(), role));
        row.is_some_and(|row| row.is_locked() && row.attempts.iter().all(|(counted, _)| *counted != attempt))
    }

    /// True if a hash is encrypted with the envelope key of this generation.
    pub fn uses_generation(&self, generation: Generation) -> bool {
        self.user.hash.iter().chain(&self.security_officer.hash).any(|hash| hash.generation == generation)
    }

    pub(crate) fn reencrypt(&mut self, role: Role, version: u32, hash: PinHash) -> Applied {
        hash.check()?;
        let pin = self.pin_mut(role);
        if pin.version != version || pin.hash.is_none() {
            return Err(Rejection::PinChanged(role));
        }
        pin.hash = Some(hash);
        Ok(Effects::default())
    }

    pub(crate) fn set(
        &mut self,
        role: Role,
        hash: Option<PinHash>,
        follows: u32,
        by: Option<RequestId>,
    ) -> Applied {
        hash.iter().try_for_each(PinHash::check)?;
        let pin = self.pin_mut(role);
        let next = pin.version.checked_add(1).filter(|_| pin.version == follows);
        let version = next.ok_or(Rejection::PinChanged(role))?;
        *pin = Pin { hash, version, by };
        self.unlock_all(role);
        Ok(Effects::default())
    }

    pub(crate) fn unlock_all(&mut self, role: Role) {
        let other_roles = self.tries.iter().filter(|((_, other), _)| *other != role);
        self.tries = other_roles.map(|(key, row)| (key.clone(), row.clone())).collect();
    }

    pub(crate) fn count_attempt(
        &mut self,
        index: LogIndex,
        who: Principal,
        role: Role,
        attempt: RequestId,
        tag: AttemptTag,
        clients_max: usize,
    ) -> Applied {
        if who.0.is_empty() || who.0.len() > TEXT_MAX_BYTES {
            return Err(malformed("the client's name is empty or too long"));
        }
        if self.pin(role).hash.is_none() {
            return Err(Rejection::PinNotSet(role));
        }
        let key = (who, role);
        if !self.tries.contains_key(&key) {
            self.drop_idle_client(clients_max)?;
        }
        let row = self.tries.entry(key).or_default();
        match row.attempts.iter().find(|(counted, _)| *counted == attempt) {
            Some((_, counted)) if *counted != tag => return Err(Rejection::ParametersDiffer),
            Some(_) => {}
            None if row.is_locked() => return Err(Rejection::PinLocked),
            None => row.attempts.push((attempt, tag)),
        }
        row.last = index;
        Ok(Effects { outcome: CommandResult::PinAttempts(row.count()), ..Effects::default() })
    }

    pub(crate) fn clear(&mut self, who: Principal, role: Role) -> Effects {
        self.tries.remove(&(who, role));
        Effects::default()
    }

    pub(crate) fn forget_attempt(&mut self, who: Principal, role: Role, attempt: RequestId) {
        let key = (who, role);
        let Some(mut row) = self.tries.remove(&key) else { return };
        row.attempts.retain(|(counted, _)| *counted != attempt);
        if !row.attempts.is_empty() {
            self.tries.insert(key, row);
        }
    }

    fn pin_mut(&mut self, role: Role) -> &mut Pin {
        match role {
            Role::User => &mut self.user,
            Role::SecurityOfficer => &mut self.security_officer,
        }
    }

    /// Locked clients are kept: many new names must not unlock one.
    fn drop_idle_client(&mut self, clients_max: usize) -> Result<(), Rejection> {
        if self.tries.len() < clients_max {
            return Ok(());
        }
        let unlocked = self.tries.iter().filter(|(_, row)| !row.is_locked());
        let longest_idle = unlocked.min_by_key(|(_, row)| row.last).map(|(key, _)| key.clone());
        self.tries.remove(&longest_idle.ok_or(Rejection::TooManyRequests)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::pin_hash;
    use keyraft_core::domain::ClientId;
    use keyraft_core::limits::PIN_CLIENTS_MAX;

    fn attempt(n: u64) -> RequestId {
        RequestId { client: ClientId { born: LogIndex(1), nonce: 7 }, sequence: n }
    }

    fn who(name: &str) -> Principal {
        Principal(name.into())
    }

    fn with_pins() -> Pins {
        let mut pins = Pins::default();
        for role in [Role::User, Role::SecurityOfficer] {
            pins.set(role, Some(pin_hash("h")), 0, None).expect("is set");
        }
        pins
    }

    fn count_attempt(pins: &mut Pins, name: &str, n: u64) -> Result<CommandResult, Rejection> {
        let counted =
            pins.count_attempt(LogIndex(n), who(name), Role::User, attempt(n), [0; 16], PIN_CLIENTS_MAX);
        counted.map(|effects| effects.outcome)
    }

    #[test]
    fn wrong_pins_lock_only_the_client_that_sent_them() {
        let mut pins = with_pins();
        for n in 1..=u64::from(PIN_TRIES_MAX) {
            assert_eq!(count_attempt(&mut pins, "uid:1", n), Ok(CommandResult::PinAttempts(n as u32)));
        }
        assert_eq!(count_attempt(&mut pins, "uid:1", 99), Err(Rejection::PinLocked));
        // The last attempt is repeated: it is not counted again.
        assert_eq!(count_attempt(&mut pins, "uid:1", 10), Ok(CommandResult::PinAttempts(10)));
        assert_eq!(count_attempt(&mut pins, "uid:2", 1), Ok(CommandResult::PinAttempts(1)));
        assert_eq!(pins.tries(&who("uid:1"), Role::SecurityOfficer), 0);
        pins.set(Role::User, Some(pin_hash("new")), 1, None).expect("is set");
        assert_eq!(count_attempt(&mut pins, "uid:1", 100), Ok(CommandResult::PinAttempts(1)));
    }

    #[test]
    fn repeated_login_attempt_cannot_use_another_pin() {
        let mut pins = with_pins();
        assert_eq!(count_attempt(&mut pins, "uid:1", 1), Ok(CommandResult::PinAttempts(1)));
        let other =
            pins.count_attempt(LogIndex(2), who("uid:1"), Role::User, attempt(1), [1; 16], PIN_CLIENTS_MAX);
        assert_eq!(other, Err(Rejection::ParametersDiffer));
        assert_eq!(pins.tries(&who("uid:1"), Role::User), 1);
    }

    #[test]
    fn pin_change_must_match_the_current_version() {
        let mut pins = with_pins();
        let outdated = pins.set(Role::User, Some(pin_hash("late")), 0, None);
        assert_eq!(outdated, Err(Rejection::PinChanged(Role::User)));
        assert_eq!(pins.pin(Role::User).version, 1);
        pins.set(Role::User, None, 1, None).expect("is removed");
        assert_eq!(count_attempt(&mut pins, "uid:1", 1), Err(Rejection::PinNotSet(Role::User)));
        assert_eq!(pins.pin(Role::User).version, 2, "tickets of the old PIN remain invalid");
    }

    #[test]
    fn reencryption_keeps_version_and_counters_and_cannot_restore_an_old_pin() {
        let mut pins = with_pins();
        count_attempt(&mut pins, "uid:1", 1).expect("is counted");
        let newer = PinHash { generation: Generation(2), ..pin_hash("h") };
        for role in [Role::User, Role::SecurityOfficer] {
            assert!(pins.uses_generation(Generation(1)));
            pins.reencrypt(role, 1, newer.clone()).expect("is stored");
        }
        assert!(!pins.uses_generation(Generation(1)));
        assert_eq!((pins.pin(Role::User).version, pins.tries(&who("uid:1"), Role::User)), (1, 1));
        pins.set(Role::User, Some(pin_hash("new")), 1, None).expect("is set");
        assert_eq!(pins.reencrypt(Role::User, 1, newer), Err(Rejection::PinChanged(Role::User)));
    }

    #[test]
    fn many_clients_do_not_unlock_a_locked_client() {
        let mut pins = with_pins();
        for n in 1..=u64::from(PIN_TRIES_MAX) {
            count_attempt(&mut pins, "locked", n).expect("is counted");
        }
        for n in 0..PIN_CLIENTS_MAX as u64 + 10 {
            count_attempt(&mut pins, &format!("uid:{n}"), 100 + n).expect("is counted");
        }
        assert_eq!(pins.tries.len(), PIN_CLIENTS_MAX);
        assert_eq!(pins.tries(&who("locked"), Role::User), PIN_TRIES_MAX);
        assert_eq!(pins.tries(&who("uid:0"), Role::User), 0, "the longest idle client was dropped");
    }
}
