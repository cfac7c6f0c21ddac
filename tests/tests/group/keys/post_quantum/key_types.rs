//! Keys of all types are created, used and deleted. The checks of single functions share this test's group.

use super::application::{
    Application, Pair, form_group, is_sensitive, read, refusal, run_as_application, signing,
};
use super::{DATA, ML_DSA, ML_KEM, SLH_DSA, check_no_token_has_failed, encapsulation, import, signatures};
use cryptoki::error::RvError;
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::dsa::{HedgeType, SignAdditionalContext};
use cryptoki::object::AttributeType;
use cryptoki::session::Session;
use keyraft_core::domain::KeyAlgorithm;
use keyraft_tests::keys::{list, wait_replicated};

/// The sessions of all members. A signature of a small parameter set of SLH-DSA takes seconds, so only one member
/// computes it.
pub fn signing_sessions(application: &Application, algorithm: KeyAlgorithm) -> &[Session] {
    let members = application.updated_members();
    if algorithm.to_string().ends_with('s') { &members[..1] } else { members }
}

#[test]
fn keys_of_all_types_are_created_used_and_deleted() {
    run_as_application(async {
        let group = form_group().await;
        let application = Application::start(&group).await;
        let generate = |algorithm| Pair::generate(&application.session, algorithm);
        let pairs: Vec<Pair> = KeyAlgorithm::post_quantum().map(generate).collect();
        for member in &group.members {
            assert_eq!(wait_replicated(&member.socket, 3).await, 2 * 18);
        }
        for pair in &pairs {
            check_attributes(&application.session, pair);
            pair.check_usable(signing_sessions(&application, pair.algorithm));
            check_deletion(&application, pair);
        }
        for member in &group.members {
            assert!(list(&member.socket).await.is_empty());
        }

        for algorithm in [ML_DSA, SLH_DSA] {
            signatures::check(&application.session, &generate(algorithm));
        }
        encapsulation::check(&application);
        encapsulation::check_repeated_request(&group, &application.session, &generate(ML_KEM)).await;
        import::check(&application);
        check_no_token_has_failed(&group).await;
    });
}

fn check_attributes(session: &Session, pair: &Pair) {
    let set = pair.algorithm.parameter_set().expect("has one");
    assert_eq!(pair.public_value.len(), set.public_bytes, "{}", set.name);
    let spki = read(session, pair.public, AttributeType::PublicKeyInfo);
    assert!(spki.ends_with(&pair.public_value), "{}", set.name);
    assert_eq!(read(session, pair.private, AttributeType::PublicKeyInfo), spki, "{}", set.name);
    assert!(is_sensitive(session, pair.private, AttributeType::Value), "{}", set.name);
    assert!(
        set.seed_bytes.is_none() || is_sensitive(session, pair.private, AttributeType::Seed),
        "{}",
        set.name
    );
}

fn check_deletion(application: &Application, pair: &Pair) {
    let session = &application.session;
    for object in [pair.private, pair.public] {
        session.destroy_object(object).expect("is destroyed");
    }
    for member in application.updated_members() {
        if let KeyAlgorithm::MlKem(set) = pair.algorithm {
            let ciphertext = vec![0; set.parameter_set().output_bytes];
            let code = refusal(member.decapsulate_key(&Mechanism::MlKem, pair.private, &[], &ciphertext));
            assert!(
                matches!(code, RvError::KeyHandleInvalid | RvError::UnwrappingKeyHandleInvalid),
                "{code:?}"
            );
        } else {
            let mechanism = signing(pair.algorithm, SignAdditionalContext::new(HedgeType::Preferred, None));
            assert_eq!(refusal(member.sign(&mechanism, pair.private, DATA)), RvError::KeyHandleInvalid);
        }
    }
}
