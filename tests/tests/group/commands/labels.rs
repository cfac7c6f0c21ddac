//! A label names one key, unless an operator asks for a second one. No operator creates a name that looks like another.

use keyraft::KeySpec;
use keyraft_node::exit::Exit;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{PIN, set_user_pin};
use keyraft_tests::commands::{run, run_json, shell};
use keyraft_tests::group::write_private;

#[tokio::test]
async fn second_key_under_a_label_is_refused_even_for_commands_at_once() {
    let group = Group::form(&[Embedded; 3]).await;
    let create = |member| group.run(member, &["key", "create", "ec:p256", "--label", "web"]);
    let mut codes: Vec<i32> =
        futures::future::join_all([0, 1, 2, 0, 1, 2].map(create)).await.iter().map(|it| it.code).collect();
    codes.sort_unstable();
    assert_eq!(codes, [0, 4, 4, 4, 4, 4]);

    let file = group.path("web.hex");
    write_private(&file, &"07".repeat(32));
    let import = format!("key import aes:256 {} --encoding hex --label web", file.display());
    let count = async || run_json(&group, "key list --label web").await["objects"].as_array().map(Vec::len);
    for line in ["key create aes:256 --label web", &import] {
        let before = count().await;
        assert!(run(&group, 0, line, Exit::Refused).await.contains("--allow-duplicate"));
        assert_eq!(count().await, before);
        run(&group, 0, &format!("{line} --allow-duplicate"), Exit::Done).await;
    }
    assert_eq!(count().await, Some(4));
    for line in [
        "key create aes:128",
        "key create aes:128",
        "partition create p",
        "key create aes:128 --label web --partition p",
    ] {
        run(&group, 0, line, Exit::Done).await;
    }
}

#[tokio::test]
async fn only_applications_create_names_that_differ_invisibly() {
    let group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    write_private(&group.path("secret"), &"07".repeat(32));
    let options = || keyraft::ConnectOptions::new().member(group.members[0].socket.path());
    let operator = keyraft::Group::connect_with(options()).expect("has a member");
    let application = keyraft::Group::connect_with(options().pin(PIN)).expect("has a member");
    for (name, shown) in
        [("web ", r#""web ""#), ("w\u{200b}eb", r#""w\u200beb""#), ("w\u{a0}b", r#""w\u00a0b""#)]
    {
        let put = ["value", "put", name, "--in", "secret"];
        let import = ["key", "import", "aes:256", "secret", "--encoding", "hex", "--label", name];
        for line in [&put[..], &import, &["key", "create", "ec:p256", "--label", name]] {
            let refusal = group.run(0, line).await;
            assert!(refusal.code == 2 && refusal.stderr.contains(shown), "{line:?}: {}", refusal.text());
        }
        assert!(operator.values().put(name, "x").await.is_err());
        assert!(operator.generate(KeySpec::ec_p256().label(name)).await.is_err());
        assert!(operator.find_or_generate(name, KeySpec::ec_p256()).await.is_err());

        application.values().put(name, "by an application").await.expect("is free");
        for list in ["value list", "key list"] {
            assert!(run(&group, 0, list, Exit::Done).await.contains(shown), "{list}");
        }
        group.json(0, &put).await;
        assert_eq!(group.run(0, &["value", "get", name]).await.stdout, "07".repeat(32));
        group.json(0, &["value", "delete", name]).await;
        application.generate(KeySpec::ec_p256().label(name)).await.expect("is free");
        operator.find_or_generate(name, KeySpec::ec_p256()).await.expect("exists");
    }
    shell(
        &group,
        "openssl genpkey -algorithm ed25519 -out 'a\u{a0}b .pem'; $K key import a*b*.pem; $K key show 'a b'",
    )
    .await;
}
