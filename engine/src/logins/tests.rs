//! The limits on guessing that a member keeps in memory.

use super::*;

const USER: PinId = (PartitionId::DEFAULT, Role::User);

#[test]
fn delay_after_wrong_pins_grows_up_to_a_limit() {
    let delays: Vec<u128> = [1, 2, 3, 6, 10, 40].map(|tries| delay(tries).as_millis()).into();
    assert_eq!(delays, [100, 200, 400, 3000, 3000, 3000]);
}

#[test]
fn cache_answers_one_guess_until_an_attempt_is_counted() {
    let [right, wrong] = ["1234", "1235"].map(|text| SecretBytes(text.as_bytes().to_vec().into()));
    let (logins, verifier) = (Attempts::default(), PinVerifier::new(&right, [7; 16]).expect("hashes"));
    let key = verifier.derive_key(&right).expect("hashes");
    logins.cached_pins.lock().insert((USER, false), CachedPin::new(&verifier, &key, &right));
    let valid = ValidPin { version: 1, verifier, is_old: false };
    let attempts = [("a", &right), ("a", &wrong), ("a", &right), ("b", &right)];
    let found = attempts
        .map(|(name, pin)| logins.cached_key(&(Principal(name.into()), USER), [&valid], pin).is_some());
    assert_eq!(found, [true, false, false, true]);
}

#[test]
fn isolated_member_allows_few_wrong_pins_per_client() {
    let logins = Attempts::default();
    let client = |name: &str| (Principal(name.into()), USER);
    for tries in 1..=limits::PIN_TRIES_ISOLATED_MAX {
        assert_eq!(logins.count_attempt(&client("uid:1"), limits::PIN_TRIES_ISOLATED_MAX), Some(tries));
    }
    for _ in 0..3 {
        assert_eq!(logins.count_attempt(&client("uid:1"), limits::PIN_TRIES_ISOLATED_MAX), None);
    }
    assert_eq!(logins.count_attempt(&client("uid:2"), limits::PIN_TRIES_ISOLATED_MAX), Some(1));
    assert_eq!(logins.count_attempt(&client("uid:3"), 0), None, "the replicated count is used up");
    logins.clear(&client("uid:1"));
    assert_eq!(logins.count_attempt(&client("uid:1"), limits::PIN_TRIES_ISOLATED_MAX), Some(1));
}
