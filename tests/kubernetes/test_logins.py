"""The token of a real service account logs in at the HTTP port, with given and with fetched keys."""

import json
import secrets
import ssl
from http.client import HTTPSConnection
from pathlib import Path

import pytest
from control_plane import NAMESPACE, ControlPlane
from processes import attempt, eventually, run

PORT = 8200
API_SERVER = "https://127.0.0.1:6443"
SOURCES = {"given": ["--keys=jwks.json"], "fetched": [f"--discovery-url={API_SERVER}", "--ca=ca.pem"]}


def keyraft(*arguments):
    return run("keyraft", "--operator=admin", *arguments)


def send(method, path, token="", **body):
    connection = HTTPSConnection("127.0.0.1", PORT, context=ssl.create_default_context(cafile="port-ca.pem"), timeout=60)
    try:
        connection.request(method, f"/v1/{path}", json.dumps(body), {"X-Vault-Token": token} if token else {})
        response = connection.getresponse()
        return response.status, json.load(response)
    finally:
        connection.close()


def log_in(role, account, audience="keyraft"):
    jwt = run("kubectl", "create", "token", account, f"--audience={audience}")
    return send("POST", "auth/kubernetes/login", role=role, jwt=jwt)


def start_member(servers):
    Path("join-secret").touch(0o600)
    Path("join-secret").write_text(secrets.token_hex())
    # As root, setup would look for the user of the package.
    program = ("unshare", "--map-user=1000", "--map-group=1000", "env", "KEYRAFT_PEERS=127.0.0.1:7411",
               "KEYRAFT_JOIN_SECRET_FILE=join-secret", "KEYRAFT_ENROLL_OPERATORS=admin", "keyraft")
    servers.start(
        "member", *program, "--config=config/keyraft.toml", "setup", "--serve", "--name=a", "--data=data",
        "--advertise=127.0.0.1:7411", f"--http=127.0.0.1:{PORT}", "--no-recovery-key",
    )
    run(*program, "operator", "enroll", "admin", "--out=admin", "--timeout=5m")
    eventually("the member serves", lambda: attempt("keyraft", "--operator=admin", "client", "add", "shop", "--http").returncode == 0)
    Path("port-ca.pem").write_text(keyraft("client", "authority"))


@pytest.fixture(scope="module", autouse=True)
def bindings(servers):
    start_member(servers)
    cluster = ControlPlane(servers)
    # The member accepts no CA's certificate as that of a server.
    run("cp", "api.pem", "ca.pem")
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-keyout", "served.key", "-out", "served.pem",
        "-subj", "/CN=served", "-CA", "api.pem", "-CAkey", "api.key", "-addext", "subjectAltName=IP:127.0.0.1",
        "-addext", "basicConstraints=CA:FALSE")
    cluster.start_api_server("--tls-cert-file=served.pem", "--tls-private-key-file=served.key")
    run("kubectl", "create", "namespace", NAMESPACE)
    for account in ("web", "other"):
        run("kubectl", "create", "serviceaccount", account)
    Path("jwks.json").write_text(run("kubectl", "get", "--raw", "/openid/v1/jwks"))
    run("kubectl", "create", "clusterrolebinding", "public-issuer", "--clusterrole=system:service-account-issuer-discovery",
        "--group=system:unauthenticated")
    for role, source in SOURCES.items():
        keyraft(
            "client", "bind-jwt", "shop", f"--role={role}", "--issuer=https://localhost", "--audience=keyraft",
            f"--subject=system:serviceaccount:{NAMESPACE}:web", f"--claim=/kubernetes.io/namespace={NAMESPACE}", *source,
        )


@pytest.mark.parametrize("role", SOURCES)
def test_only_the_bound_service_account_logs_in(role):
    status, answer = log_in(role, "web")
    assert status == 200, answer
    token = answer["auth"]["client_token"]
    assert send("POST", f"secret/data/{role}", token, data={"password": role})[0] == 200
    assert send("GET", f"secret/data/{role}", token)[1]["data"]["data"] == {"password": role}

    assert log_in(role, "other")[0] == 400
    assert log_in(role, "web", audience="another-service")[0] == 400
    log = Path("member.log").read_text()
    assert "the claim sub is" in log
    assert "the claim aud is" in log
