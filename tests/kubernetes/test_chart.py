"""The life of one release. Each test finds a healthy group of three, and leaves one."""

import gzip
import json
import secrets
import shutil
import signal
import socket
from base64 import b64decode
from functools import partial
from pathlib import Path

import pytest
from control_plane import ControlPlane
from manual import follow
from nodes import Nodes
from processes import CHART, eventually, refusal, run
from release import UPGRADE, Release


@pytest.fixture(scope="module")
def nodes(servers):
    api = ControlPlane(servers)
    api.start_api_server()
    api.start_controllers()
    nodes = Nodes(api, servers)
    nodes.start()
    yield nodes
    nodes.stop()


@pytest.fixture(scope="module")
def release(nodes):
    release = Release(nodes)
    assert "OK: 3 of 3 members are in sync" in follow("Install")
    Path("web.pem").write_text(release.public_key())
    follow("Connect an application")
    return release


@pytest.fixture(autouse=True)
def no_member_crashes(nodes):
    yield
    assert not [pod.directory.name for pod in nodes.started("keyraft") if pod.restarts]


@pytest.fixture(scope="module")
def backup(release):
    follow("Back up")
    assert "the backup is intact" in follow("Fetch and verify the backups")
    return min(Path("backups").glob("keyraft-*Z.backup"))


def test_first_install_forms_one_group_under_the_restricted_policy(release):
    release.expect_group(3)
    assert len({release.pod(name).spec["nodeName"] for name in release.ready()}) == 3
    assert "violates PodSecurity" in refusal("kubectl", "run", "unrestricted", "--image=busybox")


def test_api_server_accepts_the_optional_values(release):
    values = {
        "replicas": 7,
        "image": {"digest": f"sha256:{'0' * 64}", "pullSecrets": [{"name": "registry"}]},
        "storage": {"className": "fast"},
        "backup": {"upload": {"image": "curl", "envFrom": [{"secretRef": {"name": "upload"}}]}},
        "kmip": {"enabled": True, "serviceType": "LoadBalancer", "names": ["kmip.example.com"]},
        "http": {"enabled": True, "serviceType": "LoadBalancer", "names": ["keys.example.com"]},
        "members": {
            "antiAffinity": "preferred", "listenAddress": "[::]", "env": [{"name": "A", "value": "b"}],
            "volumes": [{"name": "hsm", "emptyDir": {}}], "volumeMounts": [{"name": "hsm", "mountPath": "/hsm"}],
        },
        "pods": {
            "labels": {"a": "b"}, "annotations": {"a": "b"}, "nodeSelector": {"a": "b"}, "priorityClassName": "high",
            "tolerations": [{"operator": "Exists"}], "securityContext": {"runAsUser": None, "fsGroup": None},
        },
    }
    text = run("helm", "template", "a" * 37, CHART, "--set-file=recoveryKey=recovery/recovery.pem", "--values=-",
               stdin=json.dumps(values))
    created = run("kubectl", "create", "--dry-run=server", "--warnings-as-errors", "--filename=-", stdin=text)
    assert len(created.splitlines()) == 9


def test_each_upgrade_applies_the_state_and_a_faulty_one_fails(release):
    pods, state = release.uids(), Path("state.toml").read_text()
    more = f'{state}[partitions.mail]\ninitial_pin_file = "mail-pin"\n'
    Path("more.toml").write_text(f"{more}colour = 1\n")
    run("kubectl", "create", "secret", "generic", "pins", "--from-file=mail-pin=secrets/user-pin")
    assert "keyraft-apply" in refusal(*UPGRADE, "--set-file=apply.state=more.toml", "--set=apply.secretName=pins")
    assert "colour" in release.pod("keyraft-apply").log("apply")
    assert "mail" not in release.keyraft("partition", "list")

    Path("more.toml").write_text(more, encoding="utf-8-sig", newline="\r\n")
    run(*UPGRADE, "--set-file=apply.state=more.toml", "--set=apply.secretName=pins")
    assert "mail" in release.keyraft("partition", "list")
    run(*UPGRADE, "--set-file=apply.state=state.toml", "--set=apply.prune=true")
    assert "mail" not in release.keyraft("partition", "list")
    assert release.uids() == pods
    release.expect_group(3)


def test_upgrade_cannot_change_the_recovery_key_or_the_label(release):
    run("keyraft", "recovery-key", "create", "--out", "other")
    assert "for good" in refusal(*UPGRADE, "--set-file=recoveryKey=other/recovery.pem")
    assert "for good" in refusal(*UPGRADE, "--set=label=other")


def test_rolling_upgrade_changes_variables_without_a_failed_call(release):
    pods, members = release.uids(), release.members()
    with release.load():
        run(*UPGRADE, "--set=members.logFormat=json,kmip.enabled=true,http.enabled=true")
        assert not release.uids() & pods
        release.expect_group(3)
    assert release.members() == members
    assert [release.nodes.pods[uid].exit_codes for uid in pods] == [{"keyraft": 0}] * 3
    for pod in map(release.pod, members):
        socket.create_connection((pod.address, 5696)).close()
        socket.create_connection((pod.address, 8200)).close()
        assert [json.loads(line) for line in pod.log("keyraft").splitlines() if "KR1702" in line]


def test_rolling_restart_replaces_the_join_secret_without_a_failed_call(release):
    pods, secret = release.uids(), secrets.token_hex()
    Path("secrets/join-secret").write_text(secret)
    run("kubectl", "patch", "secret/keyraft", "--patch-file=/dev/stdin", stdin=f"stringData: {{join-secret: '{secret}'}}")
    with release.load():
        follow("Upgrade or restart")
        assert not release.uids() & pods
        release.expect_group(3)
    follow("Manage the group from your machine")


def test_lost_volume_is_replaced_without_a_failed_call(release):
    members = release.members()
    with release.load():
        follow("One volume is lost")
        release.expect_group(3)
    assert [name for name, _ in release.members().items() - members.items()] == ["keyraft-0"]


def test_three_to_five_to_three_without_a_failed_call(release):
    pods = release.uids()
    with release.load():
        # In the second round, the new pods find the volumes of removed members.
        for shrink in ((*UPGRADE, "--set=replicas=3"), ("helm", "rollback", "keyraft", "--wait")):
            follow("Scale")
            release.expect_group(5)
            jobs = len(release.nodes.started("keyraft-leave"))
            run(*shrink)
            job = release.nodes.started("keyraft-leave")[jobs]
            assert job.log("leave").count("has left the group") == 2
            release.expect_group(3)
    assert release.uids() == pods


def test_nothing_stops_a_second_member_while_one_is_down(release):
    others = release.uids() - {release.pod("keyraft-0").uid}
    with release.holding("keyraft-0"):
        release.nodes.lingering.add("keyraft-0")
        eventually("the budget permits an eviction", lambda: release.evict("keyraft-0"))
        for _ in ("while the pod ends", "when it has ended"):
            assert not release.evict("keyraft-1")
            assert "could cost the quorum" in refusal(*UPGRADE, "--set=pods.labels.changed=yes")
            release.nodes.lingering.clear()
            eventually("the pod has ended", lambda: not release.pod("keyraft-0").is_alive())
        assert "keyraft-leave" in refusal("helm", "rollback", "keyraft")
        assert release.pod("keyraft-leave").exit_codes["can-stop"] == 9
        follow("Undo an upgrade")
        run(*UPGRADE, "--wait=false", "--set=members.updateStrategy=OnDelete")
        assert "could cost the quorum" in refusal(*UPGRADE, "--set=members.updateStrategy=RollingUpdate")
    release.expect_group(3)
    run(*UPGRADE, "--set=members.updateStrategy=RollingUpdate")
    assert others < release.uids()


def test_group_does_not_shrink_while_a_remaining_member_is_down(release):
    follow("Scale")
    with release.holding("keyraft-0"):
        release.delete_pods("keyraft-0")
        assert "could lose its quorum" in refusal(*UPGRADE, "--set=replicas=3")
    release.expect_group(5)
    run(*UPGRADE, "--set=replicas=3")
    release.expect_group(3)


def test_upgrade_that_stalls_at_its_first_pod_is_rolled_back(release):
    pods = release.uids()
    with release.load():
        assert "deadline" in refusal(*UPGRADE, "--set=pods.nodeSelector.absent=yes", "--timeout=10s")
        eventually("one pod is down", lambda: release.ready() == ["keyraft-0", "keyraft-1"])
        run("helm", "rollback", "keyraft", "--wait")
        release.expect_group(3)
    assert len(release.uids() & pods) == 2


def test_member_without_a_quorum_serves_but_is_not_ready_and_not_restarted(release):
    release.keyraft("client", "add", "shop", "--http", "--partition=default", "--role=officer")
    authority, token = release.keyraft("client", "authority", "--http"), release.keyraft("client", "token", "shop").strip()
    post = partial(release.post, authority, token)
    post("transit/keys/orders")
    encrypted = post("transit/encrypt/orders", plaintext="aGk=")
    with release.holding("keyraft-1", "keyraft-2"):
        release.delete_pods("keyraft-1", "keyraft-2")
        eventually("no pod is ready", lambda: not release.ready())
        results = release.pod("keyraft-0").liveness.results
        before = len(results)
        eventually("the liveness probe has run twice", lambda: len(results) >= before + 2)
        assert all(results[before:])
        assert not release.evict("keyraft-0")
        assert post("transit/decrypt/orders", ciphertext=encrypted["ciphertext"]) == {"plaintext": "aGk="}
    release.expect_group(3)


def test_killed_container_continues_as_the_same_member(release):
    members, pod = release.members(), release.pod("keyraft-1")
    with release.load():
        pod.container.signal(signal.SIGKILL)
        eventually("the container is restarted", lambda: pod.restarts)
        pod.restarts -= 1
        release.expect_group(3)
    assert release.members() == members


def test_scheduled_backup_is_uploaded_and_no_job_has_more_than_the_join_secret(release, backup):
    upload = json.dumps({"image": "busybox", "command": ["cat", "$(BACKUP_FILE)"]})
    run(*UPGRADE, "--set=backup.schedule=* * * * *", f"--set-json=backup.upload={upload}")
    pod = eventually("a backup is uploaded", lambda: [
        it for it in release.nodes.started("keyraft-backup") if it.exit_codes.get("upload") == 0
    ])[0]
    run(*UPGRADE, "--set=backup.schedule=@yearly")
    assert "web" in run("keyraft", "backup", "list", pod.directory / "upload.log", "--recovery-key=recovery/recovery.key")
    for job in (pod, release.pod("keyraft-apply")):
        files = {path.name for path in job.directory.glob("volumes/*/*")}
        assert files & {path.name for path in Path("secrets").iterdir()} == {"join-secret"}


def test_jobs_with_folders_of_their_own_work_under_an_approval_rule(release, backup):
    peer = release.pod("keyraft-0").address + ":7400"
    admin = ("keyraft", "--operator=approver", f"--via={peer}")
    run("keyraft", "operator", "enroll", "admin", "--out=approver", f"--peers={peer}", "--join-secret-file=secrets/join-secret")
    assert any("job-backup" in row and "backup-only" in row for row in run(*admin, "operator", "list").splitlines())
    for job, role in (("backup", ["--backup-only"]), ("jobs", [])):
        run(*admin, "operator", "add", job, f"--out={job}-folder", *role)
        run("kubectl", "create", "secret", "generic", job, f"--from-file={job}-folder")
    run(*admin, "approval", "set", "--required=1", "--approvers=admin")
    earlier = {it.directory for it in release.nodes.started("keyraft-backup")}
    run(*UPGRADE, "--set=backup.schedule=* * * * *,backup.operatorSecret=backup,jobs.operatorSecret=jobs")
    pod = eventually("a backup is uploaded", lambda: [
        it for it in release.nodes.started("keyraft-backup")
        if it.directory not in earlier and it.exit_codes.get("upload") == 0
    ])[0]
    assert not list(pod.directory.glob("volumes/*/join-secret"))
    assert "approval approve 1" in refusal(*admin, "approval", "reset")
    run(*admin, "approval", "approve", "1")
    run(*admin, "approval", "reset")
    run(*UPGRADE, "--set=backup.schedule=@yearly,backup.operatorSecret=,jobs.operatorSecret=")


def uninstall():
    """Helm's own --wait can fail after seconds, while the pods still end."""
    manifest = run("helm", "get", "manifest", "keyraft")
    run("helm", "uninstall", "keyraft", "--cascade=foreground")
    query = ("kubectl", "get", "--filename=-", "--ignore-not-found", "--output=json")
    eventually("the release is gone", lambda: "deletionTimestamp" not in run(*query, stdin=manifest))


def test_group_survives_an_uninstall(release):
    members, values = release.members(), run("helm", "get", "values", "keyraft", "--output=json")
    uninstall()
    run("helm", "install", "keyraft", CHART, "--wait", "--values=-", stdin=values)
    release.expect_group(3)
    assert release.members() == members


def test_lost_majority_is_recovered(release):
    release.lose_quorum_of_volumes("keyraft-0", "keyraft-2")
    follow("Most volumes are lost")
    release.expect_group(3)


def test_backup_is_restored_without_the_private_key_in_the_cluster(release, backup):
    shutil.copy(backup, "keys.backup")
    release.lose_quorum_of_volumes("keyraft-0", "keyraft-1", "keyraft-2")
    release.expect_no_new_group()
    values = run("helm", "get", "values", "keyraft", "--output=json")
    assert json.loads(values)["createGroup"]
    uninstall()
    run("kubectl", "delete", "pvc", "--selector=app.kubernetes.io/component=member")
    assert "has had a group" in refusal("helm", "install", "keyraft", CHART, "--values=-", stdin=values)
    run("helm", "install", "keyraft", CHART, "--no-hooks", "--values=-", "--set=createGroup=false", stdin=values)
    release.expect_no_new_group()
    follow("All volumes are lost")
    release.expect_group(3)
    run("kubectl", "delete", "secret", "web-keyraft")
    run("kubectl", "create", "secret", "generic", "web-keyraft", "--from-file=restored/client-web")
    with release.load():
        run(*UPGRADE, "--set-file=apply.state=state.toml")

    run("openssl", "pkey", "-in", "recovery/recovery.key", "-outform", "DER", "-out", "recovery/key.der")
    parts = Path("recovery/recovery.key").read_bytes().splitlines()[-4], Path("recovery/key.der").read_bytes()[-64:]
    files = [path for path in (*Path("pods").glob("volume-*/**/*"), *Path("etcd").rglob("*")) if path.is_file()]
    assert files
    assert not [path for path in files if any(part in path.read_bytes() for part in parts)]
    revisions = release.api.get("secrets?labelSelector=owner=helm")["items"]
    stored = b"".join(gzip.decompress(b64decode(b64decode(it["data"]["release"]))) for it in revisions)
    assert Path("recovery/recovery.pem").read_bytes().splitlines()[2] in stored
    assert parts[0] not in stored


def test_rendered_chart_creates_a_group_only_on_request(release):
    uninstall()
    run("kubectl", "delete", "pvc,job,configmap", "--selector=app.kubernetes.io/instance=keyraft")
    options = ("keyraft", CHART, "--set-file=recoveryKey=recovery/recovery.pem")
    assert "createGroup=true" in refusal("helm", "install", *options)

    def render():
        text = run("helm", "template", *options, "--no-hooks", "--set=createGroup=true")
        run("kubectl", "apply", "--filename=-", stdin=text)

    render()
    release.expect_no_new_group()
    follow("Install with `helm template`")
    eventually("3 pods are ready", lambda: len(release.ready()) == 3)
    release.lose_volumes("keyraft-0", "keyraft-1", "keyraft-2")
    render()
    eventually("the old pods are gone", lambda: not release.ready())
    release.expect_no_new_group()
