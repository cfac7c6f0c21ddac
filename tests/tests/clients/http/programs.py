"""Runs docs/how-to/http.md from its text, and repeats what its clients do while members fail.

All requests pass through the page's HAProxy. A proxy stands in for the internet, and no program may connect to it.
"""

import base64
import contextlib
import json
import os
import re
import select
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from urllib.parse import urlsplit

import hvac
from servers import (
    MANUAL,
    Issuer,
    Server,
    bind_jwt,
    daemon,
    free_port,
    member_urls,
    run,
    wait_until,
)

PORT = free_port()
# A script starts about twenty large programs.
SCRIPT_SECONDS = 240
PAGE = (MANUAL / "how-to/http.md").read_text()
# What the last block of each section prints. That block only uses keys and secrets.
USES = {"sops": "password: hunter2", "cosign": "Verified OK", "OpenTofu": '"hunter2"', "bao": "hunter2"}


def blocks(language, heading=None):
    text = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0] if heading else PAGE
    text = text.replace("localhost:8200", f"localhost:{PORT}").replace("127.0.0.1:8200", f"127.0.0.1:{PORT}")
    for number, url in enumerate(member_urls(), 1):
        text = text.replace(f"10.77.0.{number}:8200", urlsplit(url).netloc)
    found = re.findall(rf"^```{language}\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    assert found, f"'{heading}' has no block of {language}"
    return found


def shell(script):
    return run("bash", "-euo", "pipefail", "-c", f"exec 2>&1\n{script}", timeout=SCRIPT_SECONDS)


def set_up():
    """Runs the whole page in one shell, and keeps its variables."""
    output = shell("".join(blocks("sh")) + "declare -px > variables")
    os.environ.update(re.findall(r'^declare -x (VAULT_\w+)="(.*)"$', Path("variables").read_text(), re.MULTILINE))
    assert '"ciphertext":"vault:v1:' in output, output
    assert '"kid":"issuer:v1"' in output, output
    for name in ("secrets.enc.yaml", "terraform.tfstate"):
        assert "hunter2" not in Path(name).read_text(), name
    issuer = Issuer()
    bind_jwt("shop", issuer)
    Path("jwt").write_text(issuer.jwt())
    Path("agent.hcl").write_text(blocks("hcl")[0].replace("/var/run/secrets/tokens/keyraft", "jwt"))


def use():
    """What needs only one member."""
    print("uses", time.strftime("%T"), file=sys.stderr)
    for heading, expected in USES.items():
        output = shell(blocks("sh", heading)[-1])
        assert expected in output, f"{heading}: {output}"
    assert "hunter2" in run("python", "-c", blocks("python")[0])
    shell("""
        sops encrypt --hc-vault-transit "$VAULT_ADDR/v1/transit/keys/sops" secrets.yaml > new.yaml
        sops decrypt new.yaml | cmp - secrets.yaml
        verify() { cosign verify-blob --key hashivault://releases --insecure-ignore-tlog --bundle release.json "$1"; }
        verify release.txt
        if verify secrets.yaml; then exit 1; fi
        bao status | grep 'Sealed *false'
        bao login -no-store - <<<"$VAULT_TOKEN" | grep Success
        bao kv list secret | grep -x db
        ciphertext=$(bao write -field=ciphertext transit/encrypt/orders plaintext=YQ== key_version=1)
        ciphertext=$(bao write -field=ciphertext transit/rewrap/orders ciphertext="$ciphertext")
        [[ $ciphertext != vault:v1:* && $(bao write -field=plaintext transit/decrypt/orders ciphertext="$ciphertext") == YQ== ]]
        (
            unset VAULT_TOKEN
            rm -f db-password
            bao agent -config agent.hcl -exit-after-auth
            [[ $(<db-password) == hunter2 ]]
        )
    """)


def change(name):
    """What needs a quorum."""
    print("changes", time.strftime("%T"), file=sys.stderr)
    client = hvac.Client(verify="ca.pem")
    transit, kv = client.secrets.transit, client.secrets.kv.v2
    transit.create_key(name, key_type="ed25519")
    signature = transit.sign_data(name, "YQ==")["data"]["signature"]
    transit.rotate_key(name)
    assert transit.sign_data(name, "YQ==")["data"]["key_version"] == 2
    assert transit.verify_signed_data(name, "YQ==", signature=signature)["data"]["valid"]
    kv.create_or_update_secret(name, {"a": 1}, cas=0)
    kv.patch(name, {"b": 2})
    assert kv.read_secret_version(name, raise_on_deleted_version=True)["data"]["data"] == {"a": 1, "b": 2}
    client.auth.jwt.jwt_login("shop", Path("jwt").read_text())
    assert client.is_authenticated()
    client.auth.token.revoke_self()
    assert not client.is_authenticated()
    shell(f"""
        (mkdir {name} && cd {name} && cosign generate-key-pair --kms hashivault://cosign-{name})
        bao write -f transit/keys/sops/rotate
        bao write -f transit/keys/tofu/rotate
        bao kv patch secret/{name} c=3
        bao kv delete -versions=3 secret/{name}
        if bao kv get -field=c secret/{name}; then exit 1; fi
        bao kv undelete -versions=3 secret/{name}
        [[ $(bao kv get -field=c secret/{name}) == 3 ]]
        bao kv rollback -version=1 secret/{name}
        bao kv metadata put -custom-metadata=owner=shop secret/{name}
        bao kv metadata get secret/{name} | grep owner:shop
        export VAULT_TOKEN=$(bao write -field=token auth/jwt/login role=shop jwt=@jwt)
        bao token renew -increment=2h | grep 'token_duration *2h'
        bao token revoke -self
        if bao token lookup; then exit 1; fi
    """)


def call_until(stop, started, url, writes):
    """Calls one member without a pause. hvac repeats nothing, so it notices every failure."""
    client = hvac.Client(url, verify="ca.pem")
    while not stop.is_set():
        plaintext = base64.b64encode(os.urandom(20)).decode()
        ciphertext = client.secrets.transit.encrypt_data("orders", plaintext=plaintext)["data"]["ciphertext"]
        assert client.secrets.transit.decrypt_data("orders", ciphertext=ciphertext)["data"]["plaintext"] == plaintext
        if writes:
            version = client.secrets.kv.v2.create_or_update_secret("counter", {})["data"]["version"]
            client.secrets.kv.v2.create_or_update_secret("counter", {}, cas=version)
        started.set()
        stop.wait(0.02)


def ask(line, answer):
    """Asks mod.rs to cause or repair a fault. Any other line on standard output would repair it too."""
    print(line, flush=True)
    assert sys.stdin.readline() == f"{answer}\n"


@contextlib.contextmanager
def fault(name, writes):
    """The fault lasts as long as the block. A caller of the member that stays must not notice it."""
    status = json.loads(run("keyraft", "--json", "status"))
    primary = next("abc".index(row["name"]) for row in status["members"] if row["member"] == status["primary"])
    stop, started = Event(), Event()
    with ThreadPoolExecutor() as threads:
        caller = threads.submit(call_until, stop, started, member_urls()[(primary + 2) % 3], writes)
        try:
            wait_until(lambda: started.is_set() or caller.done(), "the caller starts")
            ask(name, "caused")
            yield primary
            ask("repair", "repaired")
        finally:
            stop.set()
        caller.result()


def main():
    internet = socket.create_server(("127.0.0.1", 0))
    proxy = f"http://127.0.0.1:{internet.getsockname()[1]}"
    os.environ.update(http_proxy=proxy, https_proxy=proxy, no_proxy="localhost,127.0.0.1")
    os.environ.update(CHECKPOINT_DISABLE="1", SOPS_DISABLE_VERSION_CHECK="true")
    Path("haproxy.cfg").write_text(blocks("text")[0])
    with daemon("haproxy.log", "haproxy", "-db", "-f", "haproxy.cfg"):
        shell(f"curl -sSf --cacert $PORT_CA --retry 30 --retry-delay 1 --retry-all-errors https://localhost:{PORT}/v1/sys/health")
        set_up()
        use()
        change("healthy")
        with fault("PrimaryKilled", writes=True):
            change("killed")
            use()
        log = Path("haproxy.log")
        logged = len(log.read_text())
        with fault("PrimaryStopped", writes=True) as primary:
            # Until then, a request may go to the member that hangs.
            wait_until(lambda: f"keyraft/m{primary + 1} is DOWN" in log.read_text()[logged:], "HAProxy notices it")
            change("stopped")
            use()
        with fault("OneSurvivor", writes=False):
            use()
            group = Server([os.environ["VAULT_ADDR"]], os.environ["VAULT_TOKEN"], "ca.pem")
            refused = group.send("POST", "secret/data/without-quorum", {"data": {}})
            assert refused.status == 503, refused
            use()
    assert not select.select([internet], [], [], 0)[0], f"a program has called the internet: {internet.accept()[0].recv(100)}"


if __name__ == "__main__":
    main()
