//! Members that make the same call, and get one group.

use doc_group::ports;
use keyraft::{Error, KeySpec, MemberOptions, Peers};
use std::time::Duration;

const SECRET: &str = "a long random secret that all peers share";

#[tokio::test]
async fn same_call_forms_a_group_and_brings_a_lost_or_removed_member_back() {
    keyraft_token::use_test_keys();
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut addresses = [(); 3].map(|()| format!("127.0.0.1:{}", ports::free_port()));
    addresses.sort();
    let options = |at: usize| {
        MemberOptions::new(dir.path().join(at.to_string()), &addresses[at])
            .token_pin("1234-token")
            .without_recovery_key()
    };
    let ([a, b, c], peers) = ([0, 1, 2].map(options), Peers::new(&addresses, SECRET).rejoin());
    for faulty in [Peers::new(&addresses, "short"), Peers::new(&addresses[1..], SECRET)] {
        assert!(matches!(a.form_group("shop", &faulty).await, Err(Error::Refused(_))));
    }
    assert!(
        tokio::time::timeout(Duration::from_secs(2), a.form_group("shop", &peers)).await.is_err()
            && !a.exists()
    );

    let formed = tokio::try_join!(
        c.form_group("shop", &peers),
        b.form_group("shop", &peers),
        a.form_group("shop", &peers)
    );
    let (_third, second, mut founder) = formed.expect("all get a group");
    let key = second.group().generate(KeySpec::aes(256).label("orders")).await.expect("is created");
    let sealed = key.encrypt(b"text".to_vec()).await.expect("encrypts");
    for loses_disk in [true, false] {
        founder.stop().await;
        if loses_disk {
            std::fs::remove_dir_all(dir.path().join("0")).expect("deletes");
            let refused = a.form_group("other", &peers).await.expect_err("is another group");
            assert!(refused.to_string().contains("has the label 'shop'"), "{refused}");
        } else {
            let removal = second.group().admin().remove_member(&addresses[0]).await;
            assert!(matches!(removal, Err(keyraft::Error::NotFinal { .. })), "{removal:?}");
        }
        founder = a.form_group("shop", &peers).await.expect("joins");
        founder.ready().await.expect("serves");
        assert!(format!("{founder:?}").contains(if loses_disk { "m4" } else { "m5" }), "{founder:?}");
        let found = founder.group().find("orders").await.expect("has the key");
        assert_eq!(found.decrypt(sealed.clone()).await.expect("decrypts").to_vec(), b"text");
    }
}
