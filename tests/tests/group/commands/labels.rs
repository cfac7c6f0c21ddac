//! A label names one key, unless an operator asks for a second one.

use keyraft_node::exit::Exit;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{run, run_json};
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
