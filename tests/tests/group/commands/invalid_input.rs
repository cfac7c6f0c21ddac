//! Invalid input causes a clear error with the documented exit code, and changes nothing.

use keyraft_core::domain::KeyAlgorithm;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{create_at, list};
use keyraft_tests::{Group, eventually};

#[tokio::test]
async fn invalid_input_is_reported_and_changes_nothing() {
    let group = Group::form(&[Embedded]).await;
    let socket = &group.members[0].socket;
    create_at(socket, "twice", KeyAlgorithm::Aes { bits: 256 }).await.expect("is created");
    create_at(socket, "twice", KeyAlgorithm::Aes { bits: 256 }).await.expect("is created");
    create_at(socket, "pair", "ec:p256".parse().expect("is a key type")).await.expect("is created");
    let file = |name: &str, text: &str| {
        write_private(&group.path(name), text);
        group.path(name).display().to_string()
    };
    let short = file("short", "0123456789");
    let no_pem = file("no-pem", "-----BEGIN CERTIFICATE-----\nAQI=\n-----END CERTIFICATE-----\n");
    let empty = file("empty", "");
    let odd_length = file("odd", "abc");
    let truncated = file("truncated", "keyraft-invitation-truncated");
    let signature = file("signature", "MAA=");
    let missing = group.path("missing").display().to_string();
    let mut before = (list(socket).await, group.status(0).await.options);

    let table: &[(&[&str], Exit, &str)] = &[
        (&["fly"], Exit::Usage, "unrecognized subcommand"),
        (&["key", "create", "ec:p999"], Exit::Usage, "ec:p256"),
        (&["key", "create", "secret:0"], Exit::Usage, "1 to"),
        (&["key", "create", "rsa:512"], Exit::Usage, "rsa:2048"),
        (&["key", "create", "aes:256", "--id", "xyz"], Exit::Usage, "hexadecimal"),
        (&["key", "create", "aes:256", "--label", ""], Exit::Usage, "control characters"),
        (&["key", "create", "aes:256", "--only", "fly"], Exit::Usage, "possible values"),
        (&["key", "import", "aes:256", "--in", &short], Exit::Usage, "not a key of this type"),
        (&["key", "import", "aes:256", "--in", &empty], Exit::Usage, "is empty"),
        (&["key", "import", "aes:256", "--in", &missing], Exit::Usage, "missing"),
        (&["key", "import", "aes:256", "--in", &odd_length, "--encoding", "hex"], Exit::Usage, "hex"),
        (&["key", "import", "aes:256", "--in", &short, "--public"], Exit::Usage, "--public"),
        (&["key", "import", "rsa:2048", "--in", &no_pem], Exit::Usage, "PRIVATE KEY"),
        (&["key", "import", "rsa:2048", "--in", &short], Exit::Usage, "PKCS#8"),
        (&["key", "import", "ec:p256", "--public", "--in", &short], Exit::Usage, "SubjectPublicKeyInfo"),
        (&["key", "show", "nobody"], Exit::NotFound, "key list"),
        (&["key", "show", "999999"], Exit::NotFound, "key list"),
        (&["key", "delete", "nobody"], Exit::NotFound, "key list"),
        (&["key", "delete", "999999"], Exit::NotFound, "key list"),
        (&["key", "delete", "twice"], Exit::Usage, "object id"),
        (&["key", "sign", "twice", "--in", &short], Exit::Usage, "object id"),
        (&["key", "sign", "pair", "--mechanism", "md5", "--in", &short], Exit::Usage, "ecdsa-sha256"),
        (&["key", "sign", "pair", "--mechanism", "aes-gcm", "--in", &short], Exit::Usage, "ecdsa-sha256"),
        (
            &["key", "sign", "pair", "--mechanism", "rsa-pss-sha256", "--in", &short],
            Exit::Refused,
            "mechanism",
        ),
        (&["key", "sign", "pair", "--at", "m9", "--in", &short], Exit::NotFound, "member list"),
        (&["key", "sign", "pair", "--in", &missing], Exit::Usage, "missing"),
        (&["key", "encrypt", "pair", "--in", &short], Exit::Usage, "cannot encrypt"),
        (&["key", "verify", "pair", "--signature", &short, "--in", &short], Exit::Usage, "base64"),
        (&["key", "verify", "pair", "--signature", &signature, "--in", &short], Exit::Usage, "raw"),
        (&["key", "list", "--limit", "0"], Exit::Usage, "1..=1000000"),
        (&["member", "set-weight", "m9", "1"], Exit::NotFound, "m9"),
        (&["member", "set-weight", "m1", "1001"], Exit::Usage, "0..=1000"),
        (&["member", "remove", "nobody"], Exit::NotFound, "member list"),
        (&["member", "remove", "m9"], Exit::NotFound, "m9"),
        (
            &["member", "remove", "m1"],
            Exit::Refused,
            "m1 ('a') is the primary: transfer leadership with 'keyraft step-down'",
        ),
        (&["option", "set", "partial_keys", "maybe"], Exit::Usage, "refuse or allow"),
        (&["option", "set", "fly", "true"], Exit::Usage, "partial_keys"),
        (&["step-down", "--to", "m9"], Exit::Refused, "status"),
        (&["step-down"], Exit::Refused, "no member can take over as primary"),
        (&["invite", "--life", "0"], Exit::Usage, "1s to 30d"),
        (&["status", "--timeout", "0"], Exit::Usage, "1s to 1h"),
        (&["status", "--socket", &missing], Exit::Unreachable, "no member answers"),
        (&["status", "--config", &missing], Exit::Config, "config example"),
        (&["status", "--config", &short], Exit::Config, "not TOML"),
        (&["init"], Exit::Refused, "already contains a member's data"),
        (&["init", "--create-token"], Exit::Refused, "already contains a member's data"),
        (&["init", "--token-so-pin-file", &short], Exit::Usage, "--create-token"),
    ];
    let mut problems = Vec::new();
    for (arguments, exit, expected) in table {
        let output = group.run(0, arguments).await;
        if output.code != i32::from(exit.code()) || !output.stderr.contains(expected) {
            problems.push(format!(
                "'keyraft {}' must exit with {} and print '{expected}', but exited with {}:\n{}",
                arguments.join(" "),
                exit.code(),
                output.code,
                output.text()
            ));
        }
        let after = (list(socket).await, group.status(0).await.options);
        if after != before {
            problems.push(format!("'keyraft {}' changed something: {after:?}", arguments.join(" ")));
            before = after;
        }
    }
    assert!(problems.is_empty(), "{} of {} lines:\n{}", problems.len(), table.len(), problems.join("\n"));

    let new_group = Group::prepare(&[Embedded]);
    for (arguments, expected) in [
        (["init", "--recovery-key", &short], "openssl genrsa"),
        (["join", "--create-token", &missing], "keyraft invite"),
        (["join", "--create-token", &truncated], "keyraft invite"),
    ] {
        let output = new_group.run(0, &arguments).await;
        assert!(output.code != 0 && output.stderr.contains(expected), "{arguments:?}: {}", output.text());
        assert!(!new_group.members[0].token(Embedded).exists(), "{arguments:?} created a token");
    }
}

#[tokio::test]
async fn commands_succeed_on_a_healthy_group() {
    let group = Group::form(&[Embedded]).await;
    // A member that has just started waits until a quorum has confirmed its state.
    eventually(async || match group.run(0, &["check"]).await {
        output if output.code == 0 => Ok(()),
        output => Err(output.text()),
    })
    .await;
    for arguments in [
        &["status"][..],
        &["check"],
        &["coverage"],
        &["synchronize"],
        &["recover"],
        &["member", "list"],
        &["option", "list"],
        &["key", "list"],
    ] {
        group.json(0, arguments).await;
    }
}

#[tokio::test]
async fn existing_token_is_not_replaced_and_advice_is_given() {
    let group = Group::prepare(&[Embedded, SoftHsm]);
    for (index, kind) in [Embedded, SoftHsm].into_iter().enumerate() {
        let member = &group.members[index];
        let init = ["init", "--create-token", "--token-so-pin-file", "so-pin"];
        group.json(index, &init).await;
        // The first attempt has left a token and possibly a damaged store. The user starts again.
        for entry in std::fs::read_dir(member.data()).expect("lists") {
            let path = entry.expect("lists").path();
            match path.is_dir() {
                true if path == member.token(kind) => {}
                true => std::fs::remove_dir_all(path).expect("is removed"),
                false => std::fs::remove_file(path).expect("is removed"),
            }
        }
        let output = group.run(index, &init).await;
        assert_eq!(output.code, i32::from(Exit::Refused.code()), "{}", output.text());
        for text in ["already, and keyraft never overwrites a token", "omit --create-token"] {
            assert!(output.stderr.contains(text), "{}", output.text());
        }
        group.json(index, &["init"]).await;
    }
}
