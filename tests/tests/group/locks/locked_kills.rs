//! All members are killed at a step of a ceremony. No transport key stays in a token, no key is lost, and another
//! ceremony finishes the work. `dev/test.sh long` tries every step.

use keyraft_core::domain::KeyAlgorithm;
use keyraft_node::exit::Exit;
use keyraft_node::member_client::request;
use keyraft_protocol::{LockStatus, typed};
use keyraft_tests::TokenKind::SoftHsm;
use keyraft_tests::keys::{CreatedKey, check_keys, create_at};
use keyraft_tests::locked::{self, DELIVER, LOCK, PUBLIC_KEY, ROTATE};
use keyraft_tests::token::{StoredObject, list_softhsm};
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use std::collections::BTreeSet;
use std::fs;

const MEMBERS: usize = 3;
/// No failpoint: the members are killed while the request is being answered.
const OFFLINE: &str = "offline";
/// The steps of every ceremony.
const STEPS: [&str; 11] = [
    "ceremony.begun",
    "ceremony.key_generated",
    "ceremony.requested",
    OFFLINE,
    "ceremony.checked",
    "ceremony.imported",
    "ceremony.opened",
    "ceremony.key_destroyed",
    "ceremony.received",
    "ceremony.applied",
    "ceremony.closing",
];
const REWRAP: &str = "rotation.rewrapped";
const LOCK_STEPS: [&str; 3] = [REWRAP, "ceremony.transport_retired", "ceremony.transport_replaced"];
const ROTATE_STEPS: [&str; 3] = [REWRAP, "ceremony.ending", "ceremony.obsolete"];

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_ceremony_survives_a_kill() {
    let mut site = Site::form().await;
    site.interrupt(LOCK, "ceremony.transport_replaced").await;
    site.interrupt(ROTATE, REWRAP).await;
    site.interrupt(DELIVER, "ceremony.key_generated").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "dev/test.sh long runs it"]
async fn locking_survives_a_kill_at_every_step() {
    for step in STEPS.into_iter().chain(LOCK_STEPS) {
        Site::form().await.interrupt(LOCK, step).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "dev/test.sh long runs it"]
async fn rotation_survives_a_kill_at_every_step() {
    let mut site = Site::form().await;
    locked::lock(&mut site.group).await;
    for step in ROTATE_STEPS.into_iter().chain(STEPS) {
        site.interrupt(ROTATE, step).await;
    }
    // Only a new token has to read what the rotations have rewrapped.
    site.interrupt(DELIVER, OFFLINE).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "dev/test.sh long runs it"]
async fn delivery_survives_a_kill_at_every_step() {
    let mut site = Site::form().await;
    locked::lock(&mut site.group).await;
    for step in STEPS {
        site.interrupt(DELIVER, step).await;
    }
}

#[test]
fn every_failpoint_of_a_ceremony_is_tried() {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../engine/src/ceremony")).expect("exists");
    let code: String = files.flatten().filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
    let points: BTreeSet<_> =
        code.split("point(\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    let tried = STEPS.into_iter().chain(LOCK_STEPS).chain(ROTATE_STEPS);
    assert_eq!(points, tried.filter(|step| step.starts_with("ceremony.")).collect());
}

/// A group with its keys.
struct Site {
    group: Group,
    keys: Vec<CreatedKey>,
}

impl Site {
    async fn form() -> Self {
        let mut group = Group::prepare(&[SoftHsm; MEMBERS]);
        group.environment.push(("KEYRAFT_PAUSE_DIR".into(), group.path("").display().to_string()));
        locked::write_recovery_key(&group);
        group.create_group_with(&["--replication", "smk", "--recovery-key", PUBLIC_KEY]).await;
        let mut keys = Vec::new();
        for algorithm in [KeyAlgorithm::Aes { bits: 256 }, KeyAlgorithm::Rsa { bits: 2048 }] {
            keys.push(create_at(&group.members[0].socket, "key", algorithm).await.expect("is created"));
        }
        Self { group, keys }
    }

    async fn interrupt(&mut self, begin: &[&str], step: &str) {
        println!("{begin:?} at {step}");
        if begin == DELIVER {
            self.replace_token().await;
        }
        let before = self.wait_status(|_| true).await.smk;
        let answer = self.kill_at(begin, step).await;
        let all_have_smk = self.check_no_ceremony_keys();
        for index in 0..MEMBERS {
            self.group.start(index).await;
        }
        self.group.wait_applied().await;
        if let Some(answer) = answer {
            locked::apply(&self.group, 0, &answer).await.assert_error(Exit::Refused, "Make a new request");
        }
        let status = self.wait_status(|status| status.ceremony.is_none()).await;
        if begin != DELIVER {
            self.group.wait_in_sync().await;
            check_keys(&self.group, &self.keys).await;
        }
        if begin != DELIVER && status.smk == before {
            locked::ceremony(&mut self.group, 0, begin).await;
        } else if status.is_rewrapping || !all_have_smk {
            assert!(!status.due.is_empty(), "no ceremony is asked for: {status:?}");
            locked::ceremony(&mut self.group, 0, DELIVER).await;
        }
        let status =
            self.wait_status(|status| status.smk.is_some() && status.holds() && status.due.is_empty()).await;
        assert_eq!((status.smk == before, status.keys.was_unlocked), (begin == DELIVER, 2), "{status:?}");
        locked::wait_settled(&mut self.group).await;
        check_keys(&self.group, &self.keys).await;
        self.check_token_contents(&status).await;
    }

    async fn replace_token(&mut self) {
        self.group.stop(1).await;
        let dir = self.group.members[1].token(SoftHsm);
        fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir)).expect("is emptied");
        self.group.json(1, &[&["recover"][..], &locked::CREATE_TOKEN].concat()).await;
        locked::start_waiting(&mut self.group, 1).await;
    }

    /// Returns the answer if it was not applied yet.
    async fn kill_at(&mut self, begin: &[&str], step: &str) -> Option<String> {
        let group = &self.group;
        let (pause, reached) = (group.path(step), group.path(&format!("{step}.reached")));
        fs::write(&pause, "").expect("requests the pause");
        let commands = async {
            let answer = locked::request(group, 0, begin).await.answer(group).await;
            if step != OFFLINE {
                locked::apply(group, 0, &answer).await.assert_success();
                std::future::pending::<()>().await;
            }
            answer
        };
        let answer = tokio::select! {
            answer = commands => Some(answer),
            () = eventually(async || fs::remove_file(&reached).map_err(|_| format!("{step} is not reached"))) => None,
        };
        (0..MEMBERS).for_each(|index| self.group.kill(index));
        fs::remove_file(pause).expect("ends the pause");
        // Another member may have reached it too.
        let _ = fs::remove_file(reached);
        answer
    }

    async fn wait_status(&self, is_expected: impl Fn(&LockStatus) -> bool) -> LockStatus {
        eventually(async || {
            let typed = typed::lock_status();
            let answer = request(&self.group.members[0].socket, STEP_LIMIT, typed.request).await;
            let status = (typed.read)(answer.expect("answers")).expect("is a status").unwrap_or_default();
            if is_expected(&status) { Ok(status) } else { Err(format!("{status:?}")) }
        })
        .await
    }

    /// The names of the member's own keys, and the ids of the group's.
    fn lasting_keys(&self) -> Vec<String> {
        let keys = self.keys.iter().map(|key| key.token_object().0.to_string());
        keys.chain(["canary", "transport", "unlock"].map(String::from)).collect()
    }

    /// Before a restart could clean up. Returns whether each token has a locked SMK.
    fn check_no_ceremony_keys(&self) -> bool {
        let has_smk = |member| {
            // What SoftHSM has left half written is not sensitive, and has no value.
            let objects: Vec<_> = list_softhsm(member)
                .into_iter()
                .filter(|object| object.access.starts_with("sensitive"))
                .collect();
            let names: Vec<_> = objects.iter().map(name).collect();
            let is_expected = |name: &String| name.contains('.') || self.lasting_keys().contains(name);
            let is_unique =
                objects.iter().map(|object| &object.id).collect::<BTreeSet<_>>().len() == objects.len();
            assert!(
                names.contains(&"unlock".into()) && names.iter().all(is_expected) && is_unique,
                "{objects:#?}"
            );
            names.iter().any(|name| name.starts_with("locked."))
        };
        self.group.members.iter().filter(|member| has_smk(*member)).count() == MEMBERS
    }

    async fn check_token_contents(&self, status: &LockStatus) {
        let mut expected = self.lasting_keys();
        expected.extend(status.smk.map(|smk| format!("locked.{smk}")));
        expected.push(format!("smk.{}", self.group.status(0).await.smk.current.0));
        expected.sort();
        for member in &self.group.members {
            eventually(async || {
                let mut names: Vec<_> = list_softhsm(member).iter().map(name).collect();
                names.sort();
                if names == expected {
                    Ok(())
                } else {
                    Err(format!("{} has {names:?}, not {expected:?}", member.name))
                }
            })
            .await;
        }
    }
}

/// The end of its tag, without the version of a key.
fn name(object: &StoredObject) -> String {
    let name = object.id.rsplit(':').next().unwrap_or_default();
    let is_smk = name.starts_with("smk.") || name.starts_with("locked.");
    if is_smk { name } else { name.split('.').next().unwrap_or_default() }.into()
}
