//! The keys are stored by value in their envelopes, and not in the tokens' files. They survive everything that other
//! keys survive, and are never stored unencrypted.

use super::application::{Application, Pair, run_as_application};
use super::vectors::cases;
use super::{ML_DSA, ML_KEM, SLH_DSA};
use cryptoki::object::Attribute;
use cryptoki::session::Session;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::restore;
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::locked::PRIVATE_KEY;
use keyraft_tests::search::SecretPatterns;

#[test]
fn keys_survive_restarts_rotation_and_restore_and_are_never_stored_unencrypted() {
    run_as_application(async {
        let mut group = Group::form_recoverable(&[Embedded; 3]).await;
        let private = group.path(PRIVATE_KEY).display().to_string();
        set_user_pin(&group).await;
        let application = Application::start(&group).await;
        let (mut pairs, secrets) = import_known_keys(&application.session);
        pairs.extend(
            [ML_DSA, ML_KEM, SLH_DSA].map(|algorithm| Pair::generate(&application.session, algorithm)),
        );
        application.stop();

        (0..3).for_each(|index| group.kill(index));
        check_not_stored(&group, &secrets);
        start_and_use(&mut group, 3, &pairs).await;

        group.json(0, &["smk", "rotate", "--wait", "--timeout", "50"]).await;
        group.json(0, &["backup", "create", "keys.backup"]).await;
        (0..3).for_each(|index| group.kill(index));
        check_not_stored(&group, &secrets);
        start_and_use(&mut group, 3, &pairs).await;

        for index in 0..3 {
            group.kill(index);
            std::fs::remove_dir_all(group.members[index].data()).expect("is removed");
        }
        group.json(0, &restore("keys.backup", &private)).await;
        start_and_use(&mut group, 1, &pairs).await;
        group.stop(0).await;
        check_not_stored(&group, &secrets);
    });
}

/// Imports a sensitive key of each type. Also returns their secret parts.
fn import_known_keys(session: &Session) -> (Vec<Pair>, Vec<Vec<u8>>) {
    let case =
        |file: &str, algorithm| cases(file).find(|case| case.algorithm() == algorithm).expect("has a case");
    let [ml_dsa_seed, _, ml_dsa] = case("key_generation", ML_DSA).key();
    let [ml_kem_seed, _, _] = case("key_generation", ML_KEM).key();
    let slh_dsa = case("signing", SLH_DSA).bytes("sk");
    // The seed and K of ML-DSA, d and z of ML-KEM, SK.seed and SK.prf of SLH-DSA. K and z are in the expanded keys.
    let secrets = [&ml_dsa_seed[..], &ml_dsa[32..64], &ml_kem_seed[..32], &ml_kem_seed[32..], &slh_dsa[..32]];
    let secrets = secrets.into_iter().map(<[u8]>::to_vec).collect();
    let pairs = vec![
        Pair::import(session, ML_DSA, &[Attribute::Seed(ml_dsa_seed), Attribute::Value(ml_dsa)]),
        Pair::import(session, ML_KEM, &[Attribute::Seed(ml_kem_seed)]),
        Pair::import(session, SLH_DSA, &[Attribute::Value(slh_dsa)]),
    ];
    (pairs, secrets)
}

/// Searches the data directories, the logs and the backup.
fn check_not_stored(group: &Group, secrets: &[Vec<u8>]) {
    let control = group.path("a/data/control");
    for secret in secrets {
        std::fs::write(&control, secret).expect("is written");
        let found = SecretPatterns::of(secret).find_in_folder(&group.path(""));
        assert_eq!(found.hits, [(control.clone(), "raw")], "only the control has the secret");
    }
    std::fs::remove_file(control).expect("is removed");
}

/// Starts this number of members, and uses all keys on each of them.
async fn start_and_use(group: &mut Group, members: usize, pairs: &[Pair]) {
    for index in 0..members {
        group.start(index).await;
    }
    group.wait_count_in_sync(members).await;
    let application = Application::start(group).await;
    pairs.iter().for_each(|pair| pair.check_usable(&application.members));
    application.stop();
}
