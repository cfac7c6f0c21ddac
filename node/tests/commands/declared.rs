//! `apply` and `export`.

use super::*;
use keyraft::blocking::Group;
use keyraft::{ConnectOptions, KeySpec};
use serde_json::{Value, json};

const SAMPLE: &str = include_str!("declared.toml");

fn member_with(file: &str) -> Member {
    let member = Member::serving("");
    declare(&member, file);
    member
}

fn declare(member: &Member, file: &str) {
    fs::write(member.path("f.toml"), file).expect("writes");
}

fn export(member: &Member) -> String {
    String::from_utf8(member.run_ok("export", b"")).expect("is text")
}

fn connect(member: &Member, folder: &str, pin: &str) -> Group {
    let path = member.path(folder).join("client.toml");
    Group::connect_with(ConnectOptions::from_file(path).expect("is complete").pin(pin)).expect("connects")
}

#[test]
fn file_is_applied_once_and_its_export_builds_an_equal_group() {
    let member = member_with(SAMPLE);
    let (before, dry_run) = (export(&member), member.run("--json apply f.toml --prune --dry-run", b""));
    let planned: Value = serde_json::from_slice(&dry_run.stdout).expect("is JSON");
    assert_eq!((dry_run.status.code(), &planned["differs"]), (Some(15), &json!(true)));
    fs::write(member.path("g.toml"), SAMPLE.replace('"', "'").replace("'user'", "'usr'")).expect("writes");
    member.expect_error("apply g.toml --out out", 2, "g.toml, line 37");
    assert_eq!(export(&member), before);

    assert_eq!(member.json("apply f.toml --prune --out out")["changes"], planned["changes"]);
    for line in ["apply f.toml", "apply f.toml --prune", "apply f.toml --prune --dry-run"] {
        let again = member.json(line);
        assert_eq!((&again["differs"], &again["changes"]), (&json!(false), &json!([])), "{line}");
    }
    assert_eq!(member.json("client show uid:33")["grants"], json!({"tls": "user"}));
    assert_eq!(member.json("client show web")["quotas"]["calls"], 900);
    assert_eq!(member.json("host-config show shop")["request_timeout_ms"], 1500);
    member.expect_error("key delete web --partition tls", 4, "protected");
    // This is what a run leaves if it is killed after the group has added the client.
    fs::rename(member.path("out/db/key.pem"), member.path("out/db/client-db.pending-key.pem"))
        .expect("renames");
    assert_eq!(member.json("apply f.toml --out out")["changes"][0]["detail"], "complete its folder");
    assert!(member.path("out/db/key.pem").exists());
    connect(&member, "out/web", "9012-group").find("web").and_then(|key| key.sign(b"data")).expect("signs");

    declare(&member, "[clients.web]\nlogin = 'certificate'\ngrants = [{ partition = 'tls', role = 'user' }]");
    assert_eq!(member.json("apply f.toml")["changes"][1]["detail"], "login pin -> certificate");
    member.json("key-ring rotate orders --partition tls");
    let other = member_with(&export(&member));
    other.expect_error("apply f.toml --prune --out out", 4, "lacks this key");
    let without_identities = |member| {
        let is_identity = |line: &&str| line.starts_with("fingerprint = ") || *line == "generate = false";
        Vec::from_iter(export(member).lines().filter(|line| !is_identity(line))).join("\n")
    };
    declare(&other, &without_identities(&member));
    other.json("apply f.toml --prune --out out");
    assert_eq!(without_identities(&other), without_identities(&member));
    declare(&other, &export(&member));
    other.expect_error("apply f.toml", 4, "fingerprint");
    for options in ["", "--label twice", "--label twice --allow-duplicate", "--label a\"b'c\\ --only encrypt"]
    {
        member.json(&format!("key create aes:128 {options}"));
    }
    let exported = export(&member);
    assert!(exported.contains("cannot be generated: 3\n"), "{exported}");
    assert_eq!(
        member.run_ok("apply - --prune --dry-run", exported.as_bytes()),
        b"there is nothing to change\n"
    );
}

#[test]
fn no_file_replaces_or_loses_a_key() {
    let member = member_with(SAMPLE);
    member.json("apply f.toml --out out");
    connect(&member, "out/web", "9012-group").generate(KeySpec::aes(128).label("own")).expect("creates");
    for line in [
        "key delete mac --partition tls",
        "client add own --out own --host-config shop",
        "client set own --machine a",
        "client add a-m1 --out named",
        "host-config create unused",
        "partition create bin --keep-deleted 1d",
        "key create aes:128 --label kept --partition bin",
        "key delete kept --partition bin",
    ] {
        member.json(line);
    }
    let before = export(&member);
    for (key, why) in [
        ("web.type = 'ec:p384'", "never replaced"),
        ("web = { type = 'ec:p256', extractable = true }", "never replaced"),
        ("web = { type = 'ec:p256', only = ['derive'] }", "never replaced"),
        ("web = { type = 'ec:p256', protected = false }", "key unprotect"),
        ("mac.type = 'hmac-sha256'", "key restore"),
    ] {
        declare(&member, &format!("[partitions.tls.keys]\n{key}"));
        member.expect_error("apply f.toml", 4, why);
        member.expect_error("apply f.toml --prune --dry-run", 4, why);
    }
    member.expect_error("apply - --prune", 2, "declares nothing");
    declare(&member, "[partitions.default]");
    let (keys, unpruned) = (member.json("key list --partition tls"), member.json("apply f.toml"));
    assert_eq!(export(&member), before);

    assert_eq!(member.json("apply f.toml --prune")["changes"], unpruned["prunable"]);
    let left: Value = toml::from_str(&export(&member)).expect("is TOML");
    let names = |table: &str| json!(Vec::from_iter(left[table].as_object().expect(table).keys()));
    assert_eq!(names("partitions"), json!(["bin", "default", "tls"]));
    assert_eq!(names("host_configs"), json!(["shop"]));
    assert_eq!(names("clients"), json!(["uid:33", "web"]));
    member.expect_error("client show a-m1", 5, "no client");
    assert_eq!(member.json("client show web")["grants"], json!({}));
    assert_eq!(member.json("client show own")["grants"], json!({"default": "officer"}));
    assert_eq!(member.json("key list --partition tls"), keys);

    declare(&member, "partitions.tls.keys.own = { type = 'aes:128', protected = true }");
    member.json("apply f.toml --prune");
    member.expect_error("key delete own --partition tls", 4, "protected");
    assert_eq!(member.json("partition show tls")["keep_deleted_seconds"], 30 * 86_400);
    member.json("key restore kept --partition bin");
}

#[test]
fn simultaneous_runs_create_each_key_once() {
    let keys = (0..8).map(|number| format!("keys.k{number} = {{ type = 'ec:p256', id = '0{number}' }}\n"));
    let member = member_with(&format!("[partitions.p]\nkey_rings.r = {{}}\n{}", String::from_iter(keys)));
    std::thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(|| member.json("apply f.toml")))));
    assert_eq!(member.json("partition show p")["used"]["objects"], 2 * 8 + 1);
}

#[test]
fn remote_operator_without_storage_adds_a_usable_client() {
    let member = member_with("");
    member.json("operator add job --out job");
    let mut files = Vec::new();
    for folder in ["first", "second"] {
        let [key, of_database] = [(); 2].map(|()| rcgen::KeyPair::generate().expect("generates"));
        let subject = rcgen::CertificateParams::default();
        let csr = to_pem("CERTIFICATE REQUEST", subject.serialize_request(&key).expect("signs").der());
        let certificate = to_pem("CERTIFICATE", subject.self_signed(&of_database).expect("signs").der());
        let grants = "grants = [{ partition = 'p', role = 'user' }]";
        declare(
            &member,
            &format!(
                "[partitions.p.key_rings.r]\n[clients.app]\nlogin = 'certificate'\n{grants}\ncsr = '''\n{csr}'''\n\
             [clients.db]\n{grants}\ncertificate = '''\n{certificate}'''"
            ),
        );
        let mut file = fs::read_to_string(member.path("f.toml")).expect("reads");
        if folder == "second" {
            member.expect_error("apply f.toml --prune", 4, "another TLS key");
            for name in ["app", "db"] {
                let (table, shown) =
                    (format!("[clients.{name}]"), member.json(&format!("client show {name}")));
                file = file.replace(&table, &format!("{table}\nreplaces = {}", shown["key"]));
            }
            declare(&member, &file);
        }
        files.push(file);
        let applied = member.json("--operator job apply f.toml");
        fs::create_dir(member.path(folder)).expect("creates");
        private(&member.path(folder).join("key.pem"), &to_pem("PRIVATE KEY", &key.serialize_der()));
        for (name, text) in applied["clients"]["app"].as_object().expect("has the files") {
            fs::write(member.path(folder).join(name), text.as_str().expect("is text")).expect("writes");
        }
        for folder in ["first", folder] {
            connect(&member, folder, "")
                .find_key_ring("r")
                .and_then(|ring| ring.encrypt(b"a", b""))
                .expect("encrypts");
        }
        assert_eq!(member.json("apply f.toml --prune")["differs"], false);
    }
    declare(&member, &files[0]);
    member.expect_error("apply f.toml --prune", 4, "another TLS key");
    declare(&member, &files[0].replace("clients.app", "clients.another"));
    member.expect_error("apply f.toml --dry-run", 4, "the client app has this TLS key");
}

/// Expects a refusal, and returns the line that it offers for the file.
fn offered_replacement(member: &Member, why: &str) -> String {
    let output = member.run("apply f.toml", b"");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(4) && error.contains(why), "{output:?}");
    error[error.find("replaces = ").expect(&error)..].lines().next().expect("is a line").into()
}

/// No command changes a label.
fn rename(member: &Member) {
    use keyraft_core::domain::{AttributeType, AttributeValue, ObjectId};
    let object = ObjectId(member.json("key show k --partition p")["object"].as_u64().expect("has an id"));
    tokio::runtime::Runtime::new().expect("starts").block_on(async {
        let socket = keyraft_node::engine::SocketClient::new(member.path("sock"));
        let client = keyraft_node::member_client::Requests::new(&socket, Duration::from_secs(20));
        let objects =
            client.objects().expect("is a client").in_partition_named(&"p".parse().expect("is a name")).await;
        let label = [(AttributeType::LABEL, AttributeValue::Bytes(b"renamed".into()))].into();
        objects.expect("exists").set_attributes(object, &label).await.expect("is changed");
    });
}

#[test]
fn no_key_is_generated_where_one_has_left_unless_the_file_names_it() {
    let file =
        "[partitions.other]\n[partitions.p]\nkeep_deleted = 'off'\n[partitions.p.keys.k]\ntype = 'aes:256'\n";
    let member = member_with(file);
    member.json("apply f.toml");
    let mut offers = Vec::new();
    for lines in [
        "key move k --partition p --to other",
        "key delete k --partition p",
        "rename; key delete renamed --partition p",
        "key delete k --partition p; partition delete p",
        "partition set p --keep-deleted 1d; key delete k --partition p; key purge k --partition p",
    ] {
        let exported = export(&member);
        let fingerprint = member.json("key show k --partition p")["fingerprint"].take();
        assert!(exported.contains(&format!("fingerprint = {fingerprint}")), "{exported}");
        lines
            .split("; ")
            .for_each(|line| if line == "rename" { rename(&member) } else { drop(member.json(line)) });
        // The file has the replacement of the round before.
        let offer = offered_replacement(&member, "was deleted, moved or renamed");
        assert!(!offers.contains(&offer), "{lines}");
        declare(&member, &exported);
        member.expect_error("apply f.toml", 4, "by its fingerprint");
        declare(&member, &format!("{file}{offer}"));
        member.json("apply f.toml");
        assert_ne!(member.json("key show k --partition p")["fingerprint"], fingerprint);
        assert_eq!(member.json("apply f.toml")["differs"], false);
        offers.push(offer);
    }

    declare(&member, "[partitions.p.key_rings.r]\n");
    member.json("apply f.toml");
    let keys = member.json("key list --partition p");
    let labels = keys["objects"].as_array().expect("has rows").iter().filter_map(|row| row["label"].as_str());
    let version = labels.max_by_key(|label| label.len()).expect("is there");
    member.json(&format!("key delete {version} --partition p"));
    let offer = offered_replacement(&member, "was deleted, moved or renamed");
    declare(&member, &format!("[partitions.p.key_rings.r]\n{offer}"));
    assert_eq!(member.json("apply f.toml")["changes"][0]["kind"], "key-ring");
}

/// The exit code, and the only JSON document on standard output.
fn report(member: &Member, line: &str) -> (Option<i32>, Value) {
    let output = member.run(&format!("--json {line}"), b"");
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}")))
}

fn changes(report: &Value) -> Vec<String> {
    let text = |change: &Value| ["action", "kind", "name"].map(|it| change[it].as_str().expect(it)).join(" ");
    report["changes"].as_array().expect("is a list").iter().map(text).collect()
}

fn new_request() -> String {
    let key = rcgen::KeyPair::generate().expect("generates");
    to_pem(
        "CERTIFICATE REQUEST",
        rcgen::CertificateParams::default().serialize_request(&key).expect("signs").der(),
    )
}

fn run_all(member: &Member, lines: &str) {
    lines.split("; ").for_each(|line| drop(member.json(line)));
}

#[test]
fn file_ends_a_replaced_tls_key_at_once() {
    let member = member_with("");
    run_all(&member, "key create ec:p256 --label k; client add now --out now; client add later --out later");
    let table = |name| {
        let key = member.json(&format!("client show {name}"))["key"].take();
        let grants = "grants = [{ partition = 'default', role = 'officer' }]";
        format!(
            "[clients.{name}]\nlogin = 'certificate'\n{grants}\nreplaces = {key}\ncsr = '''{}'''\n",
            new_request()
        )
    };
    let works = |folder: &str| {
        let options =
            ConnectOptions::from_file(member.path(folder).join("client.toml")).expect("is complete");
        Group::connect_with(options.pin("").timeout(Duration::from_secs(3)))
            .and_then(|group| group.find("k"))
            .is_ok()
    };
    let file = format!("{}overlap = '0s'\n{}", table("now"), table("later"));
    declare(&member, &file);
    member.json("apply f.toml");
    assert_eq!(["now", "later"].map(works), [false, true]);
    declare(&member, &format!("{file}overlap = '0s'"));
    assert_eq!(changes(&member.json("apply f.toml")), ["change client later"]);
    assert!(!works("later") && member.json("apply f.toml")["differs"] == false);
}

#[test]
fn group_takes_and_lists_more_clients_than_one_answer_has() {
    let grants = "login = 'certificate'\ngrants = [{ partition = 'default', role = 'user' }]";
    let table = |number| format!("[clients.c{number}]\n{grants}\ncsr = '''{}'''\n", new_request());
    let member = member_with(&String::from_iter((0..1030).map(table)));
    member.json("apply f.toml");
    let listed = member.json("client list")["clients"].take();
    let is_complete = |client: &&Value| client["added_by"].is_string() && client["expires"].is_string();
    assert_eq!(listed.as_array().expect("is a list").iter().filter(is_complete).count(), 1030);
    let status = String::from_utf8(member.run("status", b"").stdout).expect("is text");
    assert!(status.lines().count() < 100 && status.contains("1010 certificates of clients"), "{status}");
}

#[test]
fn toml_files_are_decoded_alike_and_refused_beyond_their_limits() {
    let member = member_with("[partitions.default]\nkeep_deleted = '7d'\n");
    member.json("client add web --out web");
    let read_client_file = || ConnectOptions::from_file(member.path("web/client.toml")).map(drop);
    let error_of = |file| match file {
        "web/client.toml" => read_client_file().err().map(|error| error.to_string()),
        _ => Some(member.run("apply f.toml", b""))
            .filter(|output| !output.status.success())
            .map(|output| String::from_utf8_lossy(&output.stderr).into_owned()),
    };
    for file in ["f.toml", "keyraft.toml", "web/client.toml"] {
        let text = fs::read_to_string(member.path(file)).expect("reads");
        let utf16 = format!("\u{feff}{}", text.replace('\n', "\r\n"))
            .encode_utf16()
            .flat_map(u16::to_be_bytes)
            .collect();
        let faulty: [(Vec<u8>, &str); 4] = [
            ([b"\n# B\xfcro\n", text.as_bytes()].concat(), "line 2 is not valid UTF-8"),
            (format!("\na =\u{a0}'b'\n{text}").into(), "U+00A0"),
            (
                format!("a = [{}]", "{b=1},".repeat(170_000))
                    .repeat(if file == "f.toml" { 2 } else { 1 })
                    .into(),
                "limit",
            ),
            (format!("{text}#{}", " ".repeat(16 << 20)).into(), "longer than"),
        ];
        for (bytes, why) in faulty {
            fs::write(member.path(file), bytes).expect("writes");
            let error = error_of(file).expect(why);
            assert!(error.contains(why), "{file}: {error}");
        }
        fs::write::<_, Vec<u8>>(member.path(file), utf16).expect("writes");
        assert_eq!(error_of(file), None, "{file}");
    }
}

#[test]
fn key_that_is_replaced_during_a_run_gets_no_grant_and_a_missing_partition_stops_no_other_client() {
    let member = member_with(
        "[partitions.pay]\ninitial_pin_file = 'pipe'\n\
         [clients.'uid:7']\ngrants = [{ partition = 'gone', role = 'user' }]\n\
         [clients.web]\ngrants = [{ partition = 'shop', role = 'user' }, { partition = 'pay', role = 'user' }]",
    );
    run_all(
        &member,
        "partition create shop; operator add team --partition shop --out team; client add web --partition shop --out 1",
    );
    assert!(Command::new("mkfifo").arg("-m600").arg(member.path("pipe")).status().expect("runs").success());
    let (code, run) = std::thread::scope(|scope| {
        let run = scope.spawn(|| report(&member, "apply f.toml"));
        // The command opens the pipe after it has made its plan.
        let flags = rustix::fs::OFlags::WRONLY | rustix::fs::OFlags::NONBLOCK;
        let pipe = loop {
            assert!(!run.is_finished(), "the command has not read its PIN");
            match rustix::fs::open(member.path("pipe"), flags, rustix::fs::Mode::empty()) {
                Ok(pipe) => break pipe,
                Err(_) => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        member.json("--operator team client add web --replace --out 2");
        rustix::io::write(&pipe, b"9012-group\n").expect("writes");
        drop(pipe);
        run.join().expect("ends")
    });
    assert_eq!(
        (code, changes(&run)),
        (Some(4), ["create partition pay", "create pin pay"].map(String::from).into())
    );
    assert_eq!(member.json("client show web")["grants"], json!({"shop": "user"}));
}
