//! Login tickets. Only members can create them, every member can check them, and nothing is stored, so a
//! login survives the member that processed it. A ticket does not expire: a login lasts as long as the
//! application's session, however long that is idle and whatever the clocks of the members show. Changing the
//! PIN invalidates it.

use crate::envelope::{EnvelopeKey, EnvelopeKeys};
use hkdf::Hkdf;
use hmac::{Hmac, KeyInit, Mac};
use keyraft_core::codec;
use keyraft_core::domain::{ClientId, ClusterEpoch, Principal, RequestId, Role};
use keyraft_protocol::{PinMark, SecretBytes, Ticket};
use keyraft_state::{AttemptTag, Pin, Pins};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

const TICKET_INFO: &[u8] = b"keyraft ticket";
const ATTEMPT_INFO: &[u8] = b"keyraft pin attempt";
const PROVED_INFO: &[u8] = b"keyraft proved pin";

/// Why a ticket is invalid. The application must log in again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// It was not created by a member of this group, or was altered.
    #[error("the login's ticket was not issued by a member of this group: log in again")]
    Forged,
    /// It belongs to another client.
    #[error("the login's ticket belongs to another client: log in again")]
    OtherClient,
    /// The PIN was changed since it was created.
    #[error("the PIN was changed since this login: log in with the new one")]
    OldPin,
    /// There is no envelope key, or the ticket cannot be encoded.
    #[error("this member has no envelope key to issue tickets with: see its log")]
    NoKey,
}

/// Identifies the current PIN of a role. None if no PIN is set.
pub fn mark(epoch: ClusterEpoch, pin: &Pin) -> Option<PinMark> {
    let full_digest: [u8; 32] = Sha256::digest(pin.hash.as_ref()?.0.as_bytes()).into();
    let mut digest = [0; 16];
    digest.copy_from_slice(&full_digest[..16]);
    Some(PinMark { epoch, version: pin.version, digest })
}

/// Creates a ticket for a login with this PIN.
pub fn make(
    keys: &EnvelopeKeys,
    client: ClientId,
    who: &Principal,
    role: Role,
    pin: PinMark,
) -> Result<Ticket, TicketError> {
    let mut ticket = Ticket { client, who: who.clone(), role, pin, mac: [0; 32] };
    let (_, key) = keys.current().ok_or(TicketError::NoKey)?;
    ticket.mac = mac(&key, &ticket)?.finalize().into_bytes().into();
    Ok(ticket)
}

/// Accepts a ticket that a member created for this client, even if the PIN was changed since.
pub fn check_issued(keys: &EnvelopeKeys, ticket: &Ticket, who: &Principal) -> Result<(), TicketError> {
    // A ticket remains valid when the key generation changes, so any live key may have created it.
    let mut is_issued = false;
    for (_, key) in keys.iter() {
        is_issued |= mac(&key, ticket)?.verify_slice(&ticket.mac).is_ok();
    }
    if !is_issued {
        return Err(TicketError::Forged);
    }
    if ticket.who == *who { Ok(()) } else { Err(TicketError::OtherClient) }
}

/// [`check_issued`], and the PIN is still the same. A member whose state is older may only know an earlier
/// version than the one in the ticket, which is accepted. A ticket of another cluster epoch is valid if the
/// PIN is the same, because the versions of different epochs cannot be compared.
pub fn check(
    keys: &EnvelopeKeys,
    epoch: ClusterEpoch,
    pins: &Pins,
    ticket: &Ticket,
    who: &Principal,
) -> Result<Role, TicketError> {
    check_issued(keys, ticket, who)?;
    if is_current_pin(ticket.pin, epoch, pins.pin(ticket.role)) {
        Ok(ticket.role)
    } else {
        Err(TicketError::OldPin)
    }
}

/// True if the PIN of a login is the current one, or newer than this member knows.
fn is_current_pin(proved: PinMark, epoch: ClusterEpoch, current: &Pin) -> bool {
    let is_newer = proved.epoch == epoch && proved.version > current.version;
    is_newer || mark(epoch, current).is_some_and(|current| current.digest == proved.digest)
}

/// Distinguishes the PIN of an attempt from others with the same attempt id.
pub fn attempt_tag(
    keys: &EnvelopeKeys,
    attempt: RequestId,
    pin: &SecretBytes,
) -> Result<AttemptTag, TicketError> {
    let (_, key) = keys.current().ok_or(TicketError::NoKey)?;
    let mut mac = keyed(&key, ATTEMPT_INFO);
    mac.update(&attempt.client.born.0.to_be_bytes());
    mac.update(&attempt.client.nonce.to_be_bytes());
    mac.update(&attempt.sequence.to_be_bytes());
    mac.update(&pin.0);
    let full_digest: [u8; 32] = mac.finalize().into_bytes().into();
    let mut tag = AttemptTag::default();
    tag.copy_from_slice(&full_digest[..16]);
    Ok(tag)
}

/// A correct PIN, as remembered by the member that checked it.
pub struct CachedPin {
    version: u32,
    mac: [u8; 32],
}

impl CachedPin {
    /// Remembers this PIN with its version.
    pub fn new(keys: &EnvelopeKeys, version: u32, pin: &SecretBytes) -> Result<Self, TicketError> {
        Ok(Self { version, mac: Self::mac(keys, version, pin)?.finalize().into_bytes().into() })
    }

    /// True if this is the remembered PIN and its version is still current. Takes the same time for every PIN
    /// of the same length.
    pub fn is(&self, keys: &EnvelopeKeys, version: u32, pin: &SecretBytes) -> Result<bool, TicketError> {
        Ok(self.version == version && Self::mac(keys, version, pin)?.verify_slice(&self.mac).is_ok())
    }

    fn mac(keys: &EnvelopeKeys, version: u32, pin: &SecretBytes) -> Result<Hmac<Sha256>, TicketError> {
        let (_, key) = keys.current().ok_or(TicketError::NoKey)?;
        let mut mac = keyed(&key, PROVED_INFO);
        mac.update(&version.to_be_bytes());
        mac.update(&pin.0);
        Ok(mac)
    }
}

fn mac(key: &EnvelopeKey, ticket: &Ticket) -> Result<Hmac<Sha256>, TicketError> {
    let fields = (ticket.client, &ticket.who, ticket.role, ticket.pin);
    let bytes = codec::encode(&fields).map_err(|_| TicketError::NoKey)?;
    let mut mac = keyed(key, TICKET_INFO);
    mac.update(&bytes);
    Ok(mac)
}

fn keyed(key: &EnvelopeKey, info: &[u8]) -> Hmac<Sha256> {
    let mut derived = Zeroizing::new([0; 32]);
    Hkdf::<Sha256>::new(None, key.expose())
        .expand(info, derived.as_mut_slice())
        .expect("HKDF-SHA256 gives up to 8,160 bytes");
    Hmac::new_from_slice(derived.as_slice()).expect("HMAC takes keys of every length")
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{Generation, LogIndex};
    use keyraft_state::{PinHash, State};

    const EPOCH: ClusterEpoch = ClusterEpoch(1);

    fn keys(byte: u8, generation: u32) -> EnvelopeKeys {
        let keys = EnvelopeKeys::default();
        keys.insert(Generation(generation), EnvelopeKey::from_bytes([byte; 32]));
        keys
    }

    fn who() -> Principal {
        Principal("uid:5".into())
    }

    fn pin(version: u32) -> Pin {
        Pin { hash: Some(PinHash(format!("hash {version}"))), version, by: None }
    }

    fn pin_mark(version: u32) -> PinMark {
        mark(EPOCH, &pin(version)).expect("is set")
    }

    fn ticket(keys: &EnvelopeKeys, version: u32) -> Ticket {
        let client = ClientId { born: LogIndex(3), nonce: 4 };
        make(keys, client, &who(), Role::User, pin_mark(version)).expect("is created")
    }

    #[test]
    fn altered_ticket_is_refused() {
        let keys = keys(1, 1);
        let good = ticket(&keys, 1);
        assert_eq!(check_issued(&keys, &good, &who()), Ok(()));
        let changes: [fn(&mut Ticket); 5] = [
            |t| t.client.nonce += 1,
            |t| t.who = Principal("uid:0".into()),
            |t| t.role = Role::SecurityOfficer,
            |t| t.pin.version += 1,
            |t| t.mac[31] ^= 1,
        ];
        for change in changes {
            let mut bad = good.clone();
            change(&mut bad);
            let who = bad.who.clone();
            assert_eq!(check_issued(&keys, &bad, &who), Err(TicketError::Forged));
        }
    }

    #[test]
    fn printed_ticket_contains_no_secret() {
        let printed = format!("{:?}", ticket(&keys(1, 1), 1));
        assert_eq!(printed, format!("Ticket {{ who: {:?}, role: User, .. }}", who()));
    }

    #[test]
    fn ticket_of_another_group_or_client_is_refused() {
        let own = keys(1, 1);
        let good = ticket(&own, 1);
        assert_eq!(check_issued(&keys(2, 1), &good, &who()), Err(TicketError::Forged));
        let other = Principal("uid:6".into());
        assert_eq!(check_issued(&own, &good, &other), Err(TicketError::OtherClient));
    }

    #[test]
    fn login_survives_a_new_epoch_if_the_pin_is_unchanged() {
        let is_current = |epoch, now| is_current_pin(pin_mark(2), epoch, &now);
        assert!(is_current(EPOCH, pin(2)) && is_current(ClusterEpoch(2), pin(2)));
        let other = Pin { hash: Some(PinHash("set in the new epoch".into())), ..pin(2) };
        assert!(!is_current(ClusterEpoch(2), other), "the same version, another PIN");
        assert!(!is_current(ClusterEpoch(2), pin(1)), "the PIN was set only in the lost epoch");
        assert!(
            is_current(EPOCH, pin(1)) && !is_current(EPOCH, pin(3)),
            "a member that is behind; a new PIN"
        );
    }

    #[test]
    fn verified_pin_is_remembered_until_it_changes() {
        let (keys, pin) = (keys(1, 1), |text: &[u8]| SecretBytes(Zeroizing::new(text.to_vec())));
        let proved = CachedPin::new(&keys, 3, &pin(b"1234")).expect("is remembered");
        assert_eq!(proved.is(&keys, 3, &pin(b"1234")), Ok(true));
        assert_eq!(proved.is(&keys, 3, &pin(b"1235")), Ok(false));
        assert_eq!(proved.is(&keys, 4, &pin(b"1234")), Ok(false), "the PIN was set again");
    }

    #[test]
    fn ticket_survives_a_new_key_generation_but_not_a_new_pin() {
        let keys = keys(1, 1);
        let good = ticket(&keys, 1);
        keys.insert(Generation(2), EnvelopeKey::from_bytes([2; 32]));
        assert_eq!(check_issued(&keys, &good, &who()), Ok(()));
        let state = State::default();
        // No PIN is set here. Version 0 was never issued. A later version means that this member's state is
        // old.
        let none = ticket(&keys, 0);
        assert_eq!(check(&keys, EPOCH, state.pins(), &none, &who()), Err(TicketError::OldPin));
        assert_eq!(check(&keys, EPOCH, state.pins(), &good, &who()), Ok(Role::User));
    }

    #[test]
    fn attempt_tag_depends_on_the_pin_and_the_attempt() {
        let keys = keys(1, 1);
        let pin = |text: &str| SecretBytes(Zeroizing::new(text.as_bytes().to_vec()));
        let attempt = |n| RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: n };
        let tag = |n, text| attempt_tag(&keys, attempt(n), &pin(text)).expect("a tag");
        assert_eq!(tag(1, "1234"), tag(1, "1234"));
        assert_ne!(tag(1, "1234"), tag(1, "1235"));
        assert_ne!(tag(1, "1234"), tag(2, "1234"));
    }
}
