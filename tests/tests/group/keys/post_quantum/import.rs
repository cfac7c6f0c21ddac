//! Keys that an application reads and imports again, unchanged or damaged.

use super::application::{Application, Pair, create_key, is_sensitive, read, refusal};
use super::{ML_DSA, ML_KEM, SLH_DSA};
use cryptoki::error::RvError;
use cryptoki::object::Attribute::{Seed, Sensitive, Value};
use cryptoki::object::{AttributeType, ObjectClass};

/// Runs the checks with one parameter set of each type.
pub fn check(application: &Application) {
    let session = &application.session;
    for algorithm in [ML_DSA, ML_KEM, SLH_DSA] {
        println!("imports of {algorithm}");
        let original = Pair::generate_with(session, algorithm, &[], &[Sensitive(false)]);
        original.check_usable(application.updated_members());
        let value = read(session, original.private, AttributeType::Value);
        let mut valid = vec![vec![Value(value.clone())]];
        let mut invalid = vec![vec![Value(value[1..].to_vec())]];
        if algorithm != SLH_DSA {
            let seed = read(session, original.private, AttributeType::Seed);
            let other_seed = vec![7; seed.len()];
            invalid.push(vec![Seed(seed[1..].to_vec())]);
            invalid.push(vec![Seed(other_seed), Value(value.clone())]);
            invalid.push(vec![Value(vec![0xFF; value.len()])]);
            valid.extend([vec![Seed(seed.clone())], vec![Seed(seed), Value(value)]]);
        }
        for attributes in valid {
            let copy = Pair::import(session, algorithm, &attributes);
            assert_eq!(copy.public_value, original.public_value);
            assert!(attributes.iter().all(|part| is_sensitive(session, copy.private, part.attribute_type())));
            copy.check_usable(application.updated_members());
        }

        let objects = session.find_objects(&[]).expect("searches");
        for (number, attributes) in invalid.iter().enumerate() {
            let created = create_key(session, ObjectClass::PRIVATE_KEY, algorithm, attributes);
            assert_eq!(refusal(created), RvError::AttributeValueInvalid, "invalid key {number}");
        }
        let without_value = create_key(session, ObjectClass::PRIVATE_KEY, algorithm, &[]);
        assert_eq!(refusal(without_value), RvError::TemplateIncomplete);
        let short = [Value(original.public_value[1..].to_vec())];
        assert_eq!(
            refusal(create_key(session, ObjectClass::PUBLIC_KEY, algorithm, &short)),
            RvError::AttributeValueInvalid
        );
        assert_eq!(
            session.find_objects(&[]).expect("searches").len(),
            objects.len(),
            "a refused key has left an object"
        );
    }
}
