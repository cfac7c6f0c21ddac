"""The group that mod.rs has formed, a real OpenBao, and an issuer of JWTs."""

import base64
import contextlib
import http.client
import json
import os
import socket
import ssl
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

MANUAL = Path(__file__).resolve().parents[4] / "docs"
STEP_SECONDS = 60
ISSUER = "https://issuer.example.com"
AUDIENCE = "keyraft"
SUBJECT = "system:serviceaccount:shop:web"


@dataclass
class Answer:
    status: int
    body: object

    @property
    def data(self):
        assert self.status == 200, self
        return self.body["data"]


class Server:
    """A client of OpenBao or of all members. It sends paths as they are."""

    def __init__(self, urls, token, authority=None):
        self.token = token
        self.connections = []
        for url in map(urlsplit, urls):
            if url.scheme == "https":
                tls = ssl.create_default_context(cafile=authority)
                self.connections.append(http.client.HTTPSConnection(url.netloc, timeout=STEP_SECONDS, context=tls))
            else:
                self.connections.append(http.client.HTTPConnection(url.netloc, timeout=STEP_SECONDS))
        self.last_use = time.monotonic()

    def send(self, method, path, body=None, headers=None, member=0):
        # Servers close idle connections.
        if time.monotonic() - self.last_use > 5:
            self.last_use = time.monotonic()
            for connection in self.connections:
                connection.close()
        headers = {name: value for name, value in ({"X-Vault-Token": self.token} | (headers or {})).items() if value is not None}
        connection = self.connections[member % len(self.connections)]
        connection.request(method, f"/v1/{path}", json.dumps(body) if isinstance(body, dict) else body, headers)
        response = connection.getresponse()
        text = response.read().decode()
        is_json = text and response.getheader("Content-Type", "").startswith("application/json")
        return Answer(response.status, json.loads(text) if is_json else text)

    def change(self, method, path, body=None):
        answer = self.send(method, path, body)
        assert answer.status in (200, 204), (method, path, answer)
        return answer


def run(*command, timeout=STEP_SECONDS, **options):
    """Runs a program that must succeed, and returns its output."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False, **options)
    assert done.returncode == 0, f"{' '.join(command)}\nended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def add_client(name):
    """Adds an officer of a new partition with the same name, and returns a token."""
    run("keyraft", "client", "add", name, "--http")
    return run("keyraft", "client", "token", name, "--ttl", "1d").strip()


def bind_jwt(client, issuer):
    Path("issuer.json").write_text(issuer.jwks())
    binding = ["--issuer", ISSUER, "--audience", AUDIENCE, "--subject", SUBJECT, "--keys", "issuer.json"]
    run("keyraft", "client", "bind-jwt", client, *binding)


def member_urls():
    return os.environ["MEMBER_URLS"].split()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def wait_until(condition, what):
    end = time.monotonic() + STEP_SECONDS
    while not condition():
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(0.05)


@contextlib.contextmanager
def daemon(log, *command, **options):
    """Runs a program while the block lasts. The kernel ends it if this script is killed."""
    with open(log, "w") as output:
        child = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=output, stderr=output, **options)
    try:
        yield child
    finally:
        child.kill()
        child.wait()


@contextlib.contextmanager
def openbao():
    """A server in memory, with `transit/` and `secret/`. Yields a client with its root token."""
    address = f"127.0.0.1:{free_port()}"
    options = ["-dev", "-dev-no-store-token", "-dev-root-token-id=root", f"-dev-listen-address={address}"]
    with daemon("openbao.log", "bao", "server", *options) as child:
        wait_until(lambda: child.poll() is not None or "Root Token:" in Path("openbao.log").read_text(), "OpenBao starts")
        assert child.poll() is None, Path("openbao.log").read_text()
        server = Server([f"http://{address}"], "root")
        server.change("POST", "sys/mounts/transit", {"type": "transit"})
        wait_until(lambda: server.send("GET", "secret/data/a").status == 404, "OpenBao has mounted secret/")
        yield server


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Issuer:
    """Signs JWTs as Kubernetes does."""

    def __init__(self):
        self.key = rsa.generate_private_key(65537, 2048)

    def pem(self):
        return self.key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()

    def jwks(self):
        modulus = base64url(self.key.public_key().public_numbers().n.to_bytes(256, "big"))
        return json.dumps({"keys": [{"kty": "RSA", "kid": "1", "alg": "RS256", "use": "sig", "n": modulus, "e": "AQAB"}]})

    def jwt(self, algorithm="RS256", **claims):
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": [AUDIENCE], "sub": SUBJECT, "iat": now - 1000, "exp": now + 86400} | claims
        signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": algorithm, "kid": "1"}, claims))
        signature = b"" if algorithm == "none" else self.key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        return f"{signed}.{base64url(signature)}"
