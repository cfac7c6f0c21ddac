//! Login tickets. Every member can check them and nothing is stored, so a login survives the member that
//! processed it. A ticket does not expire: a login lasts as long as the application's session, however long
//! that is idle and whatever the clocks of the members show.
//!
//! A ticket proves the PIN. So it survives every rotation, ends with a change of the PIN, and cannot be created
//! from what a member stores. Only a member that has missed a change of the PIN relies on the ticket's MAC, and
//! only with the ticket key of its latest generation.

use super::pin::{PinError, PinKey, PinVerifier, with_partition};
use crate::envelope::EnvelopeKeys;
use arc_swap::ArcSwapOption;
use keyraft_core::codec;
use keyraft_core::domain::{ClusterEpoch, Generation, PartitionId, Principal};
use keyraft_protocol::{PinMark, PinProof, Ticket};
use keyraft_state::{Pin, PinHash};
use subtle::ConstantTimeEq;

/// The tickets whose proofs a member remembers having checked.
const PROVED_TICKETS_MAX: usize = 1024;
const TICKET_INFO: &[u8] = b"keyraft ticket";

/// Why a ticket is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// It was not created with the PIN that it names, or was altered.
    #[error("the login's ticket was not issued by a member of this group: log in again")]
    Forged,
    /// It belongs to another client.
    #[error("the login's ticket belongs to another client: log in again")]
    OtherClient,
    /// The PIN was changed since it was created.
    #[error("the PIN was changed since this login: log in with the new one")]
    OldPin,
    /// It has no proof of a PIN, and the client needs one.
    #[error("this client may not log in with its certificate alone: log in with the PIN")]
    PinRequired,
    /// This member knows neither its PIN nor its ticket key. It is forged, or another member can check it.
    #[error("this member does not know the PIN of the login's ticket: see 'keyraft status'")]
    UnknownPin,
    /// The stored hash cannot be read.
    #[error(transparent)]
    Pin(#[from] PinError),
    /// There is no envelope key, or the ticket cannot be encoded.
    #[error("this member has no envelope key to issue tickets with: see its log")]
    NoKey,
}

/// Tickets that have proved a PIN, each with the stored hash of that PIN. Checking a proof takes longer than a use of a
/// key. An entry counts only while that hash is the current one, so nothing has to remove it. All threads of an
/// application read the same entry, so that takes no lock.
pub struct ProvedTickets(Vec<ArcSwapOption<(PartitionId, PinHash, Ticket)>>);

impl Default for ProvedTickets {
    fn default() -> Self {
        Self((0..PROVED_TICKETS_MAX).map(|_| ArcSwapOption::empty()).collect())
    }
}

/// Adds the proof of a PIN to a ticket.
pub fn with_proof(
    keys: &EnvelopeKeys,
    partition: PartitionId,
    ticket: Ticket,
    mark: PinMark,
    verifier: &PinVerifier,
    key: &PinKey,
) -> Result<Ticket, TicketError> {
    let fields = encode_fields(partition, &ticket, mark)?;
    let masked_key = verifier.mask(key, &[TICKET_INFO, &fields]);
    let (_, mac) = mac(keys, &fields, &masked_key)?;
    Ok(Ticket { pin: Some(PinProof { mark, masked_key, mac }), ..ticket })
}

/// Accepts a ticket of this client for the current PIN of its role, or for a newer one of this cluster epoch.
/// The versions of different epochs cannot be compared, so a ticket of another one needs the same PIN.
/// `exposed` is the newest generation that a former member knows.
pub fn check(
    proved: &ProvedTickets,
    keys: &EnvelopeKeys,
    exposed: Option<Generation>,
    epoch: ClusterEpoch,
    (partition, current): (PartitionId, &Pin),
    ticket: &Ticket,
    who: &Principal,
) -> Result<(), TicketError> {
    if ticket.who != *who {
        return Err(TicketError::OtherClient);
    }
    let proof = ticket.pin.as_ref().ok_or(TicketError::PinRequired)?;
    let fields = || encode_fields(partition, ticket, proof.mark);
    if proof.mark.epoch == epoch && proof.mark.version > current.version {
        let (generation, expected) = mac(keys, &fields()?, &proof.masked_key)?;
        let is_issued = Some(generation) > exposed && bool::from(expected.ct_eq(&proof.mac));
        return is_issued.then_some(()).ok_or(TicketError::UnknownPin);
    }
    let hash = current.hash.as_ref().ok_or(TicketError::OldPin)?;
    let entry = &proved.0[ticket.client.nonce as usize % PROVED_TICKETS_MAX];
    // The secret is compared first, and in constant time.
    if let Some((of, known_hash, known)) = entry.load().as_deref()
        && known.pin.is_some_and(|known| known.masked_key.ct_eq(&proof.masked_key).into())
        && (*of, known_hash, known) == (partition, hash, ticket)
    {
        return Ok(());
    }
    let verifier = PinVerifier::open(keys, (partition, ticket.role), hash)?;
    if verifier.unmask(&proof.masked_key, &[TICKET_INFO, &fields()?]).is_none() {
        let is_current = proof.mark == PinMark { epoch, version: current.version };
        return Err(if is_current { TicketError::Forged } else { TicketError::OldPin });
    }
    entry.store(Some((partition, hash.clone(), ticket.clone()).into()));
    Ok(())
}

/// Moves an accepted ticket to the latest ticket key. One whose PIN this member could not check stays as it is,
/// so that a forged ticket cannot outlast a rotation.
pub fn renew(
    keys: &EnvelopeKeys,
    (partition, current): (PartitionId, &Pin),
    ticket: &Ticket,
) -> Result<Ticket, TicketError> {
    let mut renewed = ticket.clone();
    if let Some(proof) = renewed.pin.as_mut().filter(|proof| proof.mark.version <= current.version) {
        let fields = encode_fields(partition, ticket, proof.mark)?;
        (_, proof.mac) = mac(keys, &fields, &proof.masked_key)?;
    }
    Ok(renewed)
}

fn encode_fields(partition: PartitionId, ticket: &Ticket, mark: PinMark) -> Result<Vec<u8>, TicketError> {
    let fields =
        codec::encode(&(ticket.client, &ticket.who, ticket.role, mark)).map_err(|_| TicketError::NoKey)?;
    Ok(with_partition(fields, partition))
}

/// The MAC with the latest ticket key, and its generation.
fn mac(keys: &EnvelopeKeys, fields: &[u8], masked_key: &[u8]) -> Result<(Generation, [u8; 32]), TicketError> {
    let (generation, key) = keys.current().ok_or(TicketError::NoKey)?;
    Ok((generation, key.mac(TICKET_INFO, &[fields, masked_key])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ClientId, LogIndex, Role};
    use keyraft_custody::envelope::EnvelopeKey;
    use keyraft_protocol::SecretBytes;
    use zeroize::Zeroizing;

    const EPOCH: ClusterEpoch = ClusterEpoch(1);

    /// All members of all tests share it, so a ticket that one must refuse was often accepted just before.
    static PROVED: std::sync::LazyLock<ProvedTickets> = std::sync::LazyLock::new(Default::default);

    fn secret(text: &str) -> SecretBytes {
        SecretBytes(Zeroizing::new(text.into()))
    }

    /// What a member with a single generation knows.
    struct Member {
        keys: EnvelopeKeys,
        epoch: ClusterEpoch,
        partition: PartitionId,
        pin: Pin,
        verifier: PinVerifier,
    }

    impl Member {
        fn new(generation: u8, version: u32, pin: &str) -> Self {
            Self::new_in(PartitionId::DEFAULT, generation, version, pin)
        }

        fn new_in(partition: PartitionId, generation: u8, version: u32, pin: &str) -> Self {
            let (key, generation) =
                (EnvelopeKey::from_bytes([generation; 32]), Generation(generation.into()));
            let verifier = PinVerifier::new(&secret(pin), [7; 16]).expect("hashes");
            let hash = verifier.seal((generation, &key), (partition, Role::User), [0; 12]).expect("encrypts");
            let keys = EnvelopeKeys::default();
            keys.insert(generation, key);
            Self { keys, epoch: EPOCH, partition, pin: Pin { hash: Some(hash), version, by: None }, verifier }
        }

        fn issue(&self, version: u32, pin: &str) -> Ticket {
            let client = ClientId { born: LogIndex(3), nonce: 4 };
            let ticket = Ticket { client, who: Principal("uid:5".into()), role: Role::User, pin: None };
            let key = self.verifier.derive_key(&secret(pin)).expect("hashes");
            with_proof(
                &self.keys,
                self.partition,
                ticket,
                PinMark { epoch: EPOCH, version },
                &self.verifier,
                &key,
            )
            .expect("is issued")
        }

        fn check(&self, ticket: &Ticket) -> Result<(), TicketError> {
            check(&PROVED, &self.keys, None, self.epoch, (self.partition, &self.pin), ticket, &ticket.who)
        }
    }

    #[test]
    fn altered_or_stolen_ticket_is_refused() {
        let member = Member::new(1, 1, "1234");
        let good = member.issue(1, "1234");
        assert_eq!(member.check(&good), Ok(()));
        assert_eq!(format!("{good:?}"), format!("Ticket {{ who: {:?}, role: User, .. }}", good.who));
        let other = Principal("uid:6".into());
        assert_eq!(
            check(&PROVED, &member.keys, None, EPOCH, (member.partition, &member.pin), &good, &other),
            Err(TicketError::OtherClient)
        );
        let changes: [fn(&mut Ticket); 7] = [
            |t| t.client.nonce += 1,
            |t| t.who = Principal("uid:0".into()),
            |t| t.role = Role::SecurityOfficer,
            |t| t.pin = None,
            |t| t.pin.as_mut().expect("a proof").mark.version += 1,
            |t| t.pin.as_mut().expect("a proof").mark.epoch.0 += 1,
            |t| t.pin.as_mut().expect("a proof").masked_key[31] ^= 1,
        ];
        for change in changes {
            let mut bad = good.clone();
            change(&mut bad);
            assert!(member.check(&bad).is_err());
        }
    }

    #[test]
    fn proof_is_checked_once_and_again_for_another_pin_or_partition() {
        let (member, proved, no_keys) =
            (Member::new(1, 1, "1234"), ProvedTickets::default(), EnvelopeKeys::default());
        let (ticket, changed) = (member.issue(1, "1234"), Member::new(1, 2, "5678").pin);
        let check = |keys, partition, pin| {
            check(&proved, keys, None, EPOCH, (PartitionId(partition), pin), &ticket, &ticket.who)
        };
        assert_eq!(check(&no_keys, 0, &member.pin), Err(PinError::NoKey(Generation(1)).into()));
        assert_eq!(check(&member.keys, 0, &member.pin), Ok(()));
        assert_eq!(check(&no_keys, 0, &member.pin), Ok(()));
        assert_eq!(check(&member.keys, 0, &changed), Err(TicketError::OldPin));
        assert_eq!(check(&member.keys, 1, &member.pin), Err(PinError::Hash.into()));
    }

    #[test]
    fn ticket_is_worthless_in_another_partition_even_with_the_same_pin_and_salt() {
        let members = [0, 1, 2].map(|id| Member::new_in(PartitionId(id), 1, 1, "1234"));
        for issuer in &members {
            for (version, refusal) in [(1, TicketError::Forged), (2, TicketError::UnknownPin)] {
                let ticket = issuer.issue(version, "1234");
                for member in &members {
                    assert_eq!(
                        member.check(&ticket).err(),
                        (member.partition != issuer.partition).then_some(refusal)
                    );
                }
            }
        }
    }

    #[test]
    fn login_survives_a_new_epoch_only_if_the_pin_is_unchanged() {
        let ticket = Member::new(1, 2, "1234").issue(2, "1234");
        let survivor = |version, pin| Member { epoch: ClusterEpoch(2), ..Member::new(1, version, pin) };
        assert_eq!(survivor(2, "1234").check(&ticket), Ok(()));
        assert_eq!(survivor(1, "older").check(&ticket), Err(TicketError::OldPin));
        assert_eq!(survivor(2, "set in the new epoch").check(&ticket), Err(TicketError::OldPin));
    }

    #[test]
    fn ticket_survives_retired_generations_but_not_a_new_pin() {
        let ticket = Member::new(2, 2, "1234").issue(2, "1234");
        let later = Member::new(9, 2, "1234");
        assert_eq!(later.check(&ticket), Ok(()));
        assert_eq!(Member::new(1, 2, "1234").check(&ticket), Ok(()), "it has missed the rotation");
        assert_eq!(Member::new(2, 1, "older").check(&ticket), Ok(()), "it has missed the new PIN");
        assert_eq!(Member::new(1, 1, "older").check(&ticket), Err(TicketError::UnknownPin));
        assert_eq!(Member::new(2, 3, "newer").check(&ticket), Err(TicketError::OldPin));
        assert_eq!(renew(&later.keys, (later.partition, &later.pin), &ticket), Ok(later.issue(2, "1234")));
    }

    #[test]
    fn old_ticket_key_forges_nothing_although_its_generation_is_live() {
        let member = Member::new(1, 1, "1234");
        let (current, future) = (member.issue(1, "a guess"), member.issue(2, "a guess"));
        assert_eq!(member.check(&current), Err(TicketError::Forged));
        let after_removal = check(
            &PROVED,
            &member.keys,
            Some(Generation(1)),
            EPOCH,
            (member.partition, &member.pin),
            &future,
            &future.who,
        );
        assert_eq!(after_removal, Err(TicketError::UnknownPin));
        member.keys.insert(Generation(2), EnvelopeKey::from_bytes([2; 32]));
        let renewed = renew(&member.keys, (member.partition, &member.pin), &future).expect("has a key");
        assert_eq!(member.check(&renewed), Err(TicketError::UnknownPin));
    }
}
