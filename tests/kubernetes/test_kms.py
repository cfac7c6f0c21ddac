"""A real API server keeps its Secrets with `keyraft kms-plugin` and a group of three."""

import base64
import json
import secrets
from pathlib import Path

import pytest
from control_plane import CORE, ETCD, NAMESPACE, ControlPlane
from manual import blocks
from processes import attempt, eventually, refusal, run

MEMBERS = {"a": 7401, "b": 7402, "c": 7403}
SETUP = ("how-to/kubernetes-secrets", "Set up the plugin")


def keyraft(*arguments):
    return json.loads(run("keyraft", "--operator=admin", "--json", *arguments))


def wait_for_group():
    eventually("the group is OK", lambda: attempt("keyraft", "--operator=admin", "status").stdout.startswith("OK: 3 of 3"))


def form_group(servers):
    Path("join-secret").touch(0o600)
    Path("join-secret").write_text(secrets.token_hex())
    peers = ",".join(f"127.0.0.1:{port}" for port in MEMBERS.values())
    # As root, setup would look for the user of the package.
    program = ("unshare", "--map-user=1000", "--map-group=1000", "env", f"KEYRAFT_PEERS={peers}",
               "KEYRAFT_JOIN_SECRET_FILE=join-secret", "KEYRAFT_ENROLL_OPERATORS=admin", "keyraft")
    for name, port in MEMBERS.items():
        servers.start(
            name, *program, f"--config={name}/config/keyraft.toml", "setup", "--serve", f"--name={name}", f"--data={name}/data",
            f"--advertise=127.0.0.1:{port}", "--no-recovery-key",
        )
    run(*program, "operator", "enroll", "admin", "--out=admin", "--timeout=5m")
    wait_for_group()


class Cluster(ControlPlane):
    def __init__(self, servers):
        super().__init__(servers)
        self.secrets = {}

    def start_api_server(self):
        super().start_api_server("--encryption-provider-config=encryption.yaml")

    def stored(self, resource, name):
        answer = run("etcdctl", f"--endpoints={ETCD}", "--write-out=json", "get", f"/registry/{resource}/{NAMESPACE}/{name}")
        return base64.b64decode(json.loads(answer)["kvs"][0]["value"])

    def write_secret(self):
        """Returns what etcd has of the new Secret."""
        name, value = f"secret-{len(self.secrets)}", secrets.token_hex()
        self.request("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": {"value": value}})
        self.secrets[name] = value
        stored = self.stored("secrets", name)
        assert stored.startswith(b"k8s:enc:kms:v2:keyraft:")
        assert value.encode() not in stored
        return stored

    def restart_and_read(self):
        """A running API server has its data keys in memory, so only a new one proves that the plugin decrypts."""
        self.servers.kill("api-server")
        self.start_api_server()
        for name, value in self.secrets.items():
            assert base64.b64decode(self.get(f"secrets/{name}")["data"]["value"]).decode() == value


@pytest.fixture(scope="module")
def cluster(servers):
    form_group(servers)
    *preparation, plugin, rewrite = blocks(*SETUP, "sh").splitlines()
    run("env", "KEYRAFT_OPERATOR=admin", "sh", "-ec", "\n".join(preparation))
    Path("/run/keyraft-kms").mkdir()
    servers.start("plugin", *plugin.split())
    Path("encryption.yaml").write_text(blocks(*SETUP, "yaml"))
    cluster = Cluster(servers)
    cluster.start_api_server()
    run("kubectl", "create", "namespace", NAMESPACE)
    cluster.write_secret()
    run("sh", "-ec", rewrite)
    return cluster


def test_files_of_etcd_show_a_config_map_and_no_secret(cluster):
    plain = secrets.token_hex()
    run("kubectl", "create", "configmap", "plain", f"--from-literal=value={plain}")
    files = b"".join(path.read_bytes() for path in Path("etcd").rglob("*") if path.is_file())
    assert plain.encode() in files
    assert cluster.secrets["secret-0"].encode() not in files


def test_secrets_survive_restarts_of_the_api_server_and_the_plugin(cluster, servers):
    cluster.restart_and_read()
    cluster.write_secret()
    servers.kill("plugin")
    servers.start("plugin")
    cluster.restart_and_read()


def test_running_api_server_follows_a_rotation_and_old_secrets_stay(cluster):
    old = keyraft("key-ring", "show", "secrets", "--partition=k8s")["current"].encode()
    new = keyraft("key-ring", "rotate", "secrets", "--partition=k8s")["current"].encode()
    assert new != old
    eventually("new Secrets have the new version", lambda: new in cluster.write_secret())
    cluster.restart_and_read()
    assert old in cluster.stored("secrets", "secret-0")
    run("kubectl", "replace", "--filename=-", stdin=json.dumps(cluster.get("secrets/secret-0")))
    assert new in cluster.stored("secrets", "secret-0")
    count = blocks("how-to/kubernetes-secrets", "Rotate the key", "sh").splitlines()[-1]
    versions = run("env", f"ETCDCTL_ENDPOINTS={ETCD}", "sh", "-ec", count).encode()
    assert old in versions and new in versions


@pytest.mark.parametrize("member", MEMBERS)
def test_secrets_survive_a_killed_member(cluster, servers, member):
    servers.kill(member)
    eventually("the group misses the member", lambda: attempt("keyraft", "--operator=admin", "status").returncode == 11)
    cluster.restart_and_read()
    cluster.write_secret()
    servers.start(member)
    wait_for_group()


def test_secrets_need_the_group_and_return_with_it(cluster, servers):
    servers.kill("api-server", *MEMBERS)
    servers.start("api-server")
    eventually("the API server answers", lambda: attempt("kubectl", "get", "namespace", NAMESPACE).returncode == 0)
    assert "Internal error" in refusal("kubectl", "get", "secret", "secret-0")
    for member in MEMBERS:
        servers.start(member)
    eventually("the Secret is readable", lambda: attempt("kubectl", "get", "secret", "secret-0").returncode == 0)
    wait_for_group()
    cluster.restart_and_read()
