//! The parameters of signatures, and the ways to pass a message. The vectors cover all pre-hashes.

use super::application::{Pair, refusal, signing};
use super::{DATA, outside};
use cryptoki::error::RvError;
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::dsa::{HedgeType, SignAdditionalContext};
use cryptoki::session::Session;
use keyraft_core::domain::KeyAlgorithm;

/// Runs all checks with a key of ML-DSA or SLH-DSA.
pub fn check(session: &Session, pair: &Pair) {
    println!("signatures with {}", pair.algorithm);
    check_hedging(session, pair);
    check_contexts(session, pair);
    check_parts(session, pair);
}

fn check_hedging(session: &Session, pair: &Pair) {
    // cryptoki passes no parameter for the first one.
    for hedge in [HedgeType::Preferred, HedgeType::Required, HedgeType::DeterministicRequired] {
        let mechanism = signing(pair.algorithm, SignAdditionalContext::new(hedge, None));
        let [first, second] = [(); 2].map(|()| session.sign(&mechanism, pair.private, DATA).expect("signs"));
        assert_eq!(first == second, hedge == HedgeType::DeterministicRequired, "{hedge:?}");
        assert!(outside::is_valid(pair.algorithm, &pair.public_value, DATA, &first), "{hedge:?}");
        session.verify(&mechanism, pair.public, DATA, &second).expect("is valid");
        assert_eq!(
            refusal(session.verify(&mechanism, pair.public, b"other", &second)),
            RvError::SignatureInvalid
        );
    }
}

fn check_contexts(session: &Session, pair: &Pair) {
    const LONGEST: &[u8] = &[7; 255];
    let with = |context: &'static [u8]| {
        signing(pair.algorithm, SignAdditionalContext::new(HedgeType::Preferred, Some(context)))
    };
    let signature = session.sign(&with(LONGEST), pair.private, DATA).expect("signs");
    session.verify(&with(LONGEST), pair.public, DATA, &signature).expect("is valid");
    for other in [&LONGEST[1..], &[]] {
        assert_eq!(
            refusal(session.verify(&with(other), pair.public, DATA, &signature)),
            RvError::SignatureInvalid
        );
    }
    assert!(!outside::is_valid(pair.algorithm, &pair.public_value, DATA, &signature));
    assert_eq!(refusal(session.sign(&with(&[7; 256]), pair.private, DATA)), RvError::MechanismParamInvalid);
}

/// A message in parts has the same signature as the whole one, also if it is empty.
fn check_parts(session: &Session, pair: &Pair) {
    let parameters = SignAdditionalContext::new(HedgeType::DeterministicRequired, None);
    let with_hash = match pair.algorithm {
        KeyAlgorithm::MlDsa(_) => Mechanism::HashMlDsaSha512(parameters),
        _ => Mechanism::HashSlhDsaSha512(parameters),
    };
    let long: Vec<u8> = (0..=u8::MAX).cycle().take(100_000).collect();
    for (mechanism, is_pure) in [(signing(pair.algorithm, parameters), true), (with_hash, false)] {
        for message in [&long[..], &[]] {
            let signature = session.sign(&mechanism, pair.private, message).expect("signs");
            assert_eq!(outside::is_valid(pair.algorithm, &pair.public_value, message, &signature), is_pure);

            session.sign_init(&mechanism, pair.private).expect("begins");
            message.chunks(30_000).for_each(|part| session.sign_update(part).expect("accepts a part"));
            assert!(session.sign_final().expect("signs") == signature, "{} bytes in parts", message.len());

            session.verify_init(&mechanism, pair.public).expect("begins");
            message.chunks(40_000).for_each(|part| session.verify_update(part).expect("accepts a part"));
            session.verify_final(&signature).expect("is valid");
        }
    }
}
