//! Crosses every effect with every interface and every guard. Each attempt gets a new object of the same partition, and is
//! judged by what has happened to that object, whatever the interface has answered.

mod attempts; // the ways to each effect
mod requests; // every request has a known effect

use crate::kmip::script::KmipGroup;
use attempts::{Attempt, Effect, Guard, Interface, Kind, Way, attempts};
use data_encoding::HEXLOWER;
use keyraft::ConnectOptions;
use keyraft::blocking::Group as Library;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Fingerprint};
use keyraft_protocol::typed;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::run_json;
use keyraft_tests::group::{free_port, write_private};
use keyraft_tests::http::HttpClient;
use keyraft_tests::test_application::TestApplication;
use keyraft_tests::{STEP_LIMIT, keys, locked};
use std::collections::BTreeMap;

/// The object of one attempt.
pub struct Target {
    /// Its label, and for a key also its id.
    pub name: String,
    /// Its value, which as text is also what a data object contains.
    pub secret: String,
    /// A client that has no role yet.
    pub stranger: String,
}

struct Setup {
    kmip: KmipGroup,
    /// The module and a KMIP connection of each client.
    programs: BTreeMap<&'static str, TestApplication>,
    http: BTreeMap<&'static str, HttpClient>,
}

const SCOPED: &str = "p --role officer --allow key:kek=wrap,unwrap,decrypt --allow key:base=derive \
                      --allow key:own=encrypt,decrypt,manage,extract --allow values:beside=read,write";
const CLIENTS: [(&str, &str); 4] = [
    ("officer", "p --role officer"),
    ("user", "p --role user"),
    ("neighbour", "other --role officer"),
    ("scoped", SCOPED),
];

impl Setup {
    async fn new() -> Self {
        let port = free_port();
        let mut kmip = KmipGroup::prepare(&[Embedded], &format!("http = '127.0.0.1:{port}'"));
        locked::create_group(&mut kmip.group, 1).await;
        write_private(&kmip.group.path("other-content"), "chosen by one operator");
        write_private(&kmip.group.path("other-key"), &"5a".repeat(32));
        for line in [
            "partition create p",
            "partition create other",
            "key create aes:256 --label kek --partition p --only wrap,unwrap",
            "key create secret:32 --label base --partition p --only derive",
            "operator add full --out full",
            "operator add second --out second",
            "operator add reader --out reader --read-only",
            "operator add limited --out limited --partition other",
        ] {
            run_json(&kmip.group, line).await;
        }
        let (mut programs, mut http, authority) =
            (BTreeMap::new(), BTreeMap::new(), kmip.group.path("port-ca.pem"));
        write_private(&authority, &kmip.group.run(0, &["client", "authority", "--kmip"]).await.stdout);
        for (client, grant) in CLIENTS {
            run_json(&kmip.group, &format!("client add {client} --out {client} --partition {grant}")).await;
            run_json(&kmip.group, &format!("client set {client} --login certificate")).await;
            programs.insert(client, TestApplication::start(kmip.command("kmip_effects.py", &[client])));
            let token = run_json(&kmip.group, &format!("client token {client}")).await;
            http.insert(
                client,
                HttpClient::new(port, authority.clone(), token["token"].as_str().expect("is text")),
            );
        }
        Self { kmip, programs, http }
    }

    fn ask(&mut self, client: &str, line: &str) -> String {
        self.programs.get_mut(client).expect("is a client").request(line)
    }

    async fn new_target(&mut self, number: usize, kind: Kind, guard: Guard) -> Target {
        let name = format!("t{number}");
        let secret = HEXLOWER.encode(&Fingerprint::of(name.as_bytes()).0);
        let (group, id) = (&self.kmip.group, HEXLOWER.encode(name.as_bytes()));
        write_private(&group.path("secret"), &secret);
        match kind {
            Kind::Key => {
                let line = format!(
                    "key import aes:256 secret --encoding hex --label {name} --id {id} --partition p"
                );
                let readable = if guard == Guard::Lock { "" } else { " --extractable --no-sensitive" };
                run_json(group, &format!("{line} --only encrypt,decrypt,wrap,unwrap{readable}")).await;
            }
            Kind::Value => {
                drop(run_json(group, &format!("value put {name} --in secret --partition p")).await)
            }
            Kind::KmipSecret => assert_eq!(self.ask("officer", &format!("register {name} {secret}")), "ok"),
        }
        if guard == Guard::Protection {
            run_json(&self.kmip.group, &format!("key protect {name} --partition p")).await;
        }
        Target { name, secret, stranger: format!("uid:{}", 60_000 + number) }
    }

    /// What applications find by the target's label and id, what that contains, and whether the stranger has a role.
    async fn observe(&mut self, target: &Target) -> String {
        let content = self.ask("officer", &format!("kmip_get {}", target.name));
        let socket = &self.kmip.group.members[0].socket;
        let root = keys::objects(socket, STEP_LIMIT);
        let partitions = root.requests().request(typed::partitions()).await.expect("lists");
        let own = partitions.iter().find(|row| row.label == "p").expect("exists");
        let (root, mut found) = (root.in_partition(own.id), Vec::new());
        for name in [A::LABEL, A::ID] {
            let template = [(name, V::Bytes(target.name.clone().into()))].into();
            let (rows, _) = root.list(&template, usize::MAX).await.expect("lists");
            found.extend(rows.into_iter().map(|row| (row.object, Vec::from_iter(row.attributes))));
        }
        let role = own.grants.iter().find(|(client, _)| client.0 == target.stranger);
        format!("{found:?} {content} {role:?}")
    }

    /// Returns what the caller got, or its error.
    async fn make(&mut self, attempt: &Attempt, guard: Guard, target: &Target) -> Result<String, String> {
        let who = match (attempt.interface.is_operator(), guard) {
            (true, Guard::Role) => "reader",
            (true, Guard::Limit) => "limited",
            (true, _) => "full",
            (false, Guard::Role) => "user",
            (false, Guard::Limit) => "neighbour",
            (false, Guard::Scope) => "scoped",
            (false, _) => "officer",
        };
        let fill = |text: &str| {
            let id = HEXLOWER.encode(target.name.as_bytes());
            text.replace("NAME", &target.name).replace("ID", &id).replace("STRANGER", &target.stranger)
        };
        let line = match attempt.way {
            Way::Command(line) => fill(line),
            Way::File(text) => {
                write_private(&self.kmip.group.path("declared.toml"), &fill(text));
                "apply declared.toml".into()
            }
            Way::Script(function) => {
                let answer = self.ask(who, &format!("{function} {}", target.name));
                return if answer.starts_with("ok") { Ok(answer) } else { Err(answer) };
            }
            Way::Http(method, path, body) => {
                let client = self.http.get_mut(who).expect("is a client");
                let reply = client.send(method, &fill(path), &[("X-Vault-Namespace", "p")], body);
                return if reply.status < 300 { Ok(reply.text) } else { Err(reply.text) };
            }
            Way::Call(call) => {
                let folder = self.kmip.group.path(who);
                let options = match attempt.interface {
                    Interface::LibraryOfOperator => ConnectOptions::new().operator(folder),
                    _ => ConnectOptions::from_file(folder.join("client.toml")).map(|it| it.pin("unused")),
                };
                let library = Library::connect_with(options.expect("reads the folder").partition("p"));
                return library.and_then(|library| call(&library, target)).map_err(|error| error.to_string());
            }
        };
        let words = Vec::from_iter(["--operator", who].into_iter().chain(line.split(' ')));
        let output = self.kmip.group.run(0, &words).await;
        if output.code == 0 { Ok(output.stdout) } else { Err(output.text()) }
    }
}

#[tokio::test]
async fn each_guard_stops_its_effects_through_every_interface() {
    let (mut setup, mut number, mut mismatches) = (Setup::new().await, 0, Vec::new());
    // The rule stays, so it is the last.
    for guard in
        [Guard::None, Guard::Protection, Guard::Role, Guard::Limit, Guard::Scope, Guard::Lock, Guard::Rule]
    {
        if guard == Guard::Rule {
            run_json(&setup.kmip.group, "approval set --required 2 --approvers full,second --partition p")
                .await;
        }
        // Operators have no grants.
        for attempt in
            attempts().into_iter().filter(|it| guard != Guard::Scope || !it.interface.is_operator())
        {
            number += 1;
            let target = setup.new_target(number, attempt.kind, guard).await;
            let before = setup.observe(&target).await;
            let result = setup.make(&attempt, guard, &target).await;
            let is_changed = setup.observe(&target).await != before;
            let shown = [target.secret.clone(), HEXLOWER.encode(target.secret.as_bytes())];
            let (Ok(text) | Err(text)) = &result;
            let has_happened = match attempt.effect {
                Effect::Reveal => {
                    shown.iter().any(|secret| text.contains(secret)) || text.ends_with("wrapped")
                }
                Effect::Use => result.is_ok(),
                Effect::Replace | Effect::TakeName | Effect::Destroy | Effect::Widen => is_changed,
            };
            if has_happened != attempt.succeeds_despite(guard) || is_changed && !has_happened {
                mismatches
                    .push(format!("{guard:?}, {attempt}: happened is {has_happened}, with {result:.300?}"));
            }
        }
    }
    assert!(mismatches.is_empty(), "{} mismatches:\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn every_interface_tries_every_effect() {
    use {Effect::*, Interface::*};
    for interface in [CommandLine, LibraryOfOperator, LibraryOfClient, Module, Kmip, Apply] {
        for effect in [Reveal, Replace, TakeName, Destroy, Use, Widen] {
            let is_tried = attempts().iter().any(|it| (it.interface, it.effect) == (interface, effect));
            // A file cannot express a use.
            assert_eq!(is_tried, (interface, effect) != (Apply, Use), "{interface:?} and {effect:?}");
        }
    }
}
