//! Commands fit the caller, and the way in which the members are run.

use super::*;
use keyraft::operations::status::{DEFAULT_CONFIG, Invocation};
use keyraft_protocol::{Deployment, Launcher};
use std::path::Path;

/// At n1, which is run in this way, n3 is silent. Returns the commands that start n3, check it, list the members, and
/// create a backup.
fn commands(launcher: Launcher, config: &str, caller: Invocation, is_one_machine: bool) -> [String; 4] {
    let mut group = group_of(3);
    group.members[0]
        .domains
        .push(keyraft_core::domain::DomainId { name: "seen with full access".into(), check: [0; 2] });
    if !is_one_machine {
        group.members[2].address = "far:1".into();
    }
    let has_backup_timer = matches!(launcher, Launcher::Systemd { .. });
    let deployment =
        Some(Deployment { launcher, config: config.into(), socket: "/s".into(), has_backup_timer });
    let own = MemberHealthReport { deployment, ..report(TokenHealth::Healthy, &[]) };
    let reports =
        vec![health(1, Some(own)), health(2, Some(report(TokenHealth::Healthy, &[]))), health(3, None)];
    let answers = Answers { group, reports: Some(reports), refusal: None, details: Details::default() };
    let StatusReport { steps, installation, .. } = StatusReport::for_caller(&answers, NOW, caller);
    let with_files = installation.keyraft_with_files("client renew db --out db");
    assert!(!with_files.contains(" exec "), "a container has no place for files: {with_files}");
    let check = installation.on_machine(MemberId(3), "check");
    [steps[0].command.clone(), check, installation.keyraft("member list"), installation.backup()]
}

fn with_config(path: &str) -> Invocation {
    Invocation::default().with_config(Path::new(path))
}

#[test]
fn unit_is_started_and_backed_up_by_systemd() {
    let unit = || Launcher::Systemd { unit: "keyraft.service".into(), is_user_unit: false };
    assert_eq!(
        commands(unit(), DEFAULT_CONFIG, with_config(DEFAULT_CONFIG), false),
        [
            "systemctl start keyraft",
            "keyraft check",
            "keyraft member list",
            "systemctl start keyraft-backup.service"
        ]
    );
    let remote = Invocation::new("/opt/keyraft").as_operator(Path::new("/home/ann/my folder"), Some("a:1"));
    assert_eq!(
        commands(unit(), DEFAULT_CONFIG, remote, false),
        [
            "systemctl start keyraft",
            "keyraft check",
            "/opt/keyraft --operator '/home/ann/my folder' --via a:1 member list",
            "/opt/keyraft --operator '/home/ann/my folder' --via a:1 backup create keyraft-$(date +%Y%m%dT%H%M%S).backup"
        ]
    );
}

#[test]
fn silent_member_is_not_started_with_the_configuration_of_another() {
    let start =
        |config, is_one_machine| commands(Launcher::Shell, config, with_config(config), is_one_machine);
    assert_eq!(start("/srv/n1.toml", true)[0], "keyraft --config /srv/n3.toml serve");
    assert_eq!(start("/srv/one.toml", true)[0], "keyraft --config CONFIG serve");
    assert_eq!(start("/srv/one.toml", false)[0], "keyraft --config /srv/one.toml serve");

    let at_socket = Invocation::default().at_socket(Path::new("/run/x;y"));
    let demo = commands(Launcher::Demo("/a $b".into()), "/a $b/n1/keyraft.toml", at_socket, true);
    assert_eq!(
        demo[..3],
        [
            "keyraft demo --start '/a $b'",
            "keyraft --config '/a $b/n3/keyraft.toml' check",
            "keyraft --socket '/run/x;y' member list"
        ]
    );
}

#[test]
fn commands_for_containers_run_inside_them() {
    let pod = Launcher::Kubernetes { pod: "n1".into(), namespace: Some("keys".into()) };
    assert_eq!(
        commands(pod, "/c.toml", with_config("/c.toml"), false),
        [
            "kubectl --namespace keys describe pod n3",
            "kubectl --namespace keys exec n3 -- keyraft --config /c.toml check",
            "kubectl --namespace keys exec n1 -- keyraft --config /c.toml member list",
            "kubectl --namespace keys exec n1 -- keyraft --config /c.toml backup create - > keyraft-$(date +%Y%m%dT%H%M%S).backup"
        ]
    );
    let container = Launcher::Container { runtime: "podman".into(), id: "3f2a".into() };
    let [start, _, list, _] = commands(container, "/c.toml", with_config("/c.toml"), false);
    assert_eq!(
        [start, list],
        ["podman start CONTAINER", "podman exec 3f2a keyraft --config /c.toml member list"]
    );
}

/// What a read-only operator is told by m1. It sees no cloning domains, and m2 is silent.
fn for_read_only_operator(change: fn(&mut GroupStatus)) -> StatusReport {
    let mut group = group_of(3);
    group.members[2].address = "far:1".into();
    change(&mut group);
    let reports = [1, 2, 3].map(|id| health(id, (id != 2).then(|| report(TokenHealth::Healthy, &[]))));
    let answers =
        Answers { group, reports: Some(reports.into()), refusal: None, details: Details::default() };
    StatusReport::for_caller(&answers, NOW, Invocation::default().as_operator(Path::new("/eve"), None))
}

#[test]
fn read_only_operator_is_not_offered_changes_with_its_own_folder() {
    let installation = for_read_only_operator(|_| ()).installation;
    assert_eq!(installation.keyraft("client list"), "keyraft --operator /eve client list");
    for change in [installation.backup(), installation.keyraft_with_files("client renew db --out db")] {
        assert!(change.starts_with("keyraft --operator FULL_ACCESS_FOLDER "), "{change}");
    }
}

#[test]
fn member_that_cannot_speak_for_the_group_sends_its_caller_to_another() {
    let changes: [fn(&mut GroupStatus); 2] =
        [|group| group.is_from_removed_member = true, |group| group.primary = None];
    for change in changes {
        let steps = for_read_only_operator(change).steps;
        assert_eq!(steps[0].command, "keyraft --operator /eve --via far:1 status");
        assert!(steps.iter().all(|step| !step.command.contains("invite")), "{steps:?}");
    }
}
