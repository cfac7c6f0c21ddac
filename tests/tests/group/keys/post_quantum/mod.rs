//! ML-DSA, ML-KEM and SLH-DSA. The application uses the module through the cryptoki crate.

mod application; // the module in the process of a test
mod encapsulation; // ML-KEM
mod import; // readable, imported and invalid keys
mod key_types; // all types, on every member
mod killed_members; // a thousand keys while members are killed
mod other_tokens; // groups with SoftHSM
mod outside; // implementations that the tokens do not use
mod persistence; // restarts, rotation, backup, and what is stored
mod signatures; // ML-DSA and SLH-DSA
mod vectors; // NIST's known answers

use keyraft_core::domain::{KeyAlgorithm, LogIndex, MlDsa, MlKem, SlhDsa};
use keyraft_core::events::Event;
use keyraft_protocol::{Answer, SlotAnswer, SlotRequest};
use keyraft_tests::Group;
use keyraft_tests::group::Member;
use keyraft_tests::slot_calls::call;

const ML_DSA: KeyAlgorithm = KeyAlgorithm::MlDsa(MlDsa::MlDsa65);
const ML_KEM: KeyAlgorithm = KeyAlgorithm::MlKem(MlKem::MlKem768);
/// The fastest parameter set.
const SLH_DSA: KeyAlgorithm = KeyAlgorithm::SlhDsa(SlhDsa::Sha2_128f);
const DATA: &[u8] = b"what the tests sign";

/// The number of post-quantum types whose generation the group's slot offers, according to a member.
pub async fn count_offered_types(member: &Member) -> usize {
    let answer = call(&member.socket, LogIndex(0), 0, SlotRequest::Info).await;
    let Ok(Answer::Slot(reply)) = &answer else { panic!("{answer:?}") };
    let SlotAnswer::Info(info) = &reply.answer else { panic!("{reply:?}") };
    let is_offered = |key: &KeyAlgorithm| info.mechanisms.iter().any(|info| info.number == key.generator());
    KeyAlgorithm::post_quantum().filter(is_offered).count()
}

/// Neither an invalid request nor a slow signature has been taken for a failure of a token.
async fn check_no_token_has_failed(group: &Group) {
    for member in &group.members {
        assert!(!member.log().contains(Event::TokenFailed.code()), "{}", member.log());
    }
    group.wait_in_sync().await;
}
