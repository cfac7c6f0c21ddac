"""Runs docs/how-to/openbao.md from its text, and imports the other files that a real OpenBao writes."""

import base64
import json
import os
import re
import subprocess
import textwrap
from pathlib import Path
from urllib.parse import quote

from servers import MANUAL, Server, add_client, member_urls, openbao, run

DATA = base64.b64encode(b"two apples").decode()
PAIRS = ["ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "ed25519", "rsa-2048", "rsa-3072", "rsa-4096"]
KEYS = {"orders": {}, "Old_orders.eu": {"type": "aes128-gcm96"}, "mac": {"type": "hmac", "key_size": 40}}
KEYS |= {kind: {"type": kind} for kind in PAIRS}
REFUSED = {
    "tenants": ({"derived": True}, "a derived key"),
    "lookup": ({"derived": True, "convergent_encryption": True}, "convergent"),
    "chacha": ({"type": "chacha20-poly1305"}, "for ChaCha20"),
    "xchacha": ({"type": "xchacha20-poly1305"}, "XChaCha20"),
    "lattice": ({"type": "mldsa-44"}, "ML-DSA"),
}
SECRETS = {"top": {"data": "a field with this name", "n": 7}, "app": {"x": "1"}, "app/eu west/db": {"password": "ä\n\"$x"}}
SECRETS["-dash"] = {"y": "2"}
SETTINGS = ["type", "latest_version", "min_decryption_version", "min_encryption_version", "deletion_allowed", "auto_rotate_period"]


def create(old, name, options, versions):
    """Returns the requests that accept what each version has made, with their answers."""
    old.change("POST", f"transit/keys/{name}", options)
    checks = []
    for number in range(1, versions + 1):
        if number > 1:
            old.change("POST", f"transit/keys/{name}/rotate")
        mac = old.send("POST", f"transit/hmac/{name}", {"input": DATA}).data["hmac"]
        checks.append((number, "verify", {"input": DATA, "hmac": mac}, {"valid": True}))
        if options.get("type") in PAIRS:
            signature = old.send("POST", f"transit/sign/{name}", {"input": DATA}).data["signature"]
            checks.append((number, "verify", {"input": DATA, "signature": signature}, {"valid": True}))
        elif options.get("type") != "hmac":
            made = old.send("POST", f"transit/encrypt/{name}", {"plaintext": DATA, "associated_data": DATA}).data
            checks.append((number, "decrypt", {"ciphertext": made["ciphertext"], "associated_data": DATA}, {"plaintext": DATA}))
    return checks


def accepted(new, name, checks):
    """The version of each check that passes. All others must be refused, and not merely be wrong."""
    numbers = []
    for member, (number, route, body, expected) in enumerate(checks):
        answer = new.send("POST", f"transit/{route}/{name}", body, member=member)
        assert answer.status == 400 or answer.data.items() >= expected.items(), (name, number, route, answer)
        numbers += [number] * (answer.status == 200)
    return numbers


def saved(old, path):
    """As curl saves it."""
    return json.dumps(old.change("GET", f"transit/{path}").body)


def imported(file, *options):
    return json.loads(run("keyraft", "--json", "key", "import", "-", "--partition", "other", *options, input=file))


def refuse(file, reason, *options):
    done = subprocess.run(["keyraft", "key", "import", "-", "--partition", "other", *options], input=file, capture_output=True, text=True, check=False)
    assert done.returncode != 0 and reason in done.stderr, (reason, done.stdout, done.stderr)
    assert not re.search(r"[A-Za-z0-9+/]{40}", done.stderr), done.stderr


def shell(old, script):
    address = old.connections[0]
    variables = os.environ | {"BAO_ADDR": f"http://{address.host}:{address.port}", "BAO_TOKEN": old.token}
    done = subprocess.run(["bash", "-euo", "pipefail", "-c", script], env=variables, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def follow_the_manual(old):
    checks = {name: create(old, name, options, 4 if name == "orders" else 2) for name, options in KEYS.items()}
    settings = {"min_decryption_version": 3, "min_encryption_version": 4, "deletion_allowed": True, "auto_rotate_period": "720h"}
    old.change("POST", "transit/keys/orders/config", settings)
    old.change("POST", "transit/keys/orders/trim", {"min_available_version": 2})
    before = {name: old.send("GET", f"transit/keys/{name}").data for name in KEYS}
    for name, (options, _) in REFUSED.items():
        old.change("POST", f"transit/keys/{name}", options)
    for name, data in [*SECRETS.items(), ("app/gone", {"a": "b"})]:
        old.change("POST", f"secret/data/{quote(name)}", {"data": data})
    old.change("DELETE", "secret/data/app/gone")

    page = (MANUAL / "how-to/openbao.md").read_text().replace("https://m1.example.net:8200", member_urls()[1])
    *blocks, rotation, exports = map(textwrap.dedent, re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    assert "://" not in "".join(blocks).replace(member_urls()[1], "")
    done = shell(old, "\n".join(blocks))
    left = {f"NOT moved: {name}" for name in REFUSED} | {"NOT copied: app/gone"}
    assert {line for line in done.stdout.splitlines() if line.startswith("NOT")} == left, done.stdout + done.stderr
    assert done.stdout.endswith("\nmoved\n") and all(reason in done.stderr for _, reason in REFUSED.values()), done
    assert old.send("GET", "transit/keys/orders").data["auto_rotate_period"] == 0

    new = Server(member_urls(), run("keyraft", "client", "token", "shop").strip(), "keyraft-ca.pem")
    assert sorted(new.send("LIST", "transit/keys").data["keys"]) == sorted(KEYS)
    for name, data in SECRETS.items():
        assert new.send("GET", f"secret/data/{quote(name)}").data["data"] == data
    for name, description in before.items():
        after = new.send("GET", f"transit/keys/{name}").data
        assert [after[field] for field in SETTINGS] == [description[field] for field in SETTINGS], (after, description)
        for number, key in description["keys"].items() if name != "mac" else []:
            assert after["keys"][number] == key if name not in PAIRS else after["keys"][number]["public_key"] == key["public_key"]
        visible = [number for number, *_ in checks[name] if number >= description["min_decryption_version"]]
        assert accepted(new, name, checks[name]) == visible, name
    again = shell(old, blocks[1]).stdout
    assert again.count("Versions added: 0. HMAC keys added: 0") == len(KEYS), again

    new.change("POST", "transit/keys/orders/config", {"min_decryption_version": 2})
    shell(old, rotation)
    assert accepted(new, "orders", checks["orders"]) == [2, 2, 3, 3, 4, 4]
    assert new.send("POST", "transit/encrypt/orders", {"plaintext": DATA}).data["key_version"] == 5
    assert new.send("POST", "transit/hmac/orders", {"input": DATA}).data["hmac"].startswith("vault:v5:")

    invoices = create(old, "invoices", {"exportable": True}, 2)
    shell(old, exports)
    assert accepted(new, "invoices", invoices) == [1, 1, 2, 2]
    return checks


def import_exports(old, new, checks):
    for name in PAIRS:
        named = ["--type", "ed25519"] * (name == "ed25519")
        assert imported(saved(old, f"export/signing-key/{name}"), *named)["added"] == [1, 2]
        assert accepted(new, name, checks[name]) == [1, 2], "there are no HMAC keys yet"
        for form in ["der", "pem"]:
            assert imported(saved(old, f"export/signing-key/{name}?format={form}"), *named)["added"] == []
        assert imported(saved(old, f"backup/{name}"))["added_hmac_keys"] == [1, 2]
        assert accepted(new, name, checks[name]) == [1, 1, 2, 2]
        refuse(saved(old, f"export/public-key/{name}"), "without its private", *named)
    assert imported(saved(old, "export/hmac-key/mac"))["added"] == [1, 2]
    assert accepted(new, "mac", checks["mac"]) == [1, 2]

    keys, hmac_keys = saved(old, "export/encryption-key/orders"), saved(old, "export/hmac-key/orders")
    refuse(keys, "--type aes:256")
    refuse(hmac_keys, "only HMAC keys", "--type", "secret:32")
    first = imported(keys, "--type", "aes:256")
    assert first["added"] == [3, 4] and any("no version below 3" in warning for warning in first["warnings"]), first
    refuse(hmac_keys, "has other keys", "--type", "aes:256")
    refuse(keys, "has other keys", "--type", "secret:32")
    old.change("POST", "transit/keys/orders/config", {"min_decryption_version": 2})
    assert imported(saved(old, "export/encryption-key/orders"), "--type", "aes:256")["added"] == [2]
    assert imported(saved(old, "export/hmac-key/orders"), "--type", "secret:32")["added_hmac_keys"] == [2, 3, 4]
    assert accepted(new, "orders", checks["orders"]) == [2, 2, 3, 3, 4, 4]


def import_into_changed_rings(old, new):
    backup = saved(old, "backup/orders")
    for form in ["json", "table", "yaml"]:
        text = shell(old, f"bao read -format={form} transit/backup/orders").stdout
        Path("windows.txt").write_text(text, encoding="utf-16", newline="\r\n")
        assert "Versions added: 0" in run("keyraft", "key", "import", "windows.txt", "--partition", "other")
    new.change("POST", "transit/keys/own")
    refuse(backup, "none of the file's versions", "--label", "own")
    refuse(saved(old, "backup/Old_orders.eu"), "has other keys", "--label", "own")
    refuse(backup, "use only", "--only", "encrypt")

    new.change("POST", "transit/keys/orders/config", {"min_decryption_version": 4, "min_encryption_version": 4})
    new.change("POST", "transit/keys/orders/trim", {"min_available_version": 3})
    repeated = imported(backup, "--protect")
    assert repeated["added"] == [] and "were retired here" in str(repeated["warnings"]), repeated
    assert new.send("GET", "transit/keys/orders").data["min_decryption_version"] == 4
    assert new.send("POST", "transit/keys/orders/rotate").status == 403

    new.change("POST", "transit/keys/mac/rotate")
    old.change("POST", "transit/keys/mac/rotate")
    refuse(saved(old, "backup/mac"), "its version 3 has other keys")


def resume_an_import(old, new):
    """The backup is longer than other key files may be. A quota interrupts its import."""
    backup = json.loads(base64.b64decode(old.send("GET", "transit/backup/Old_orders.eu").data["backup"]))
    blank, first, last = backup["archived_keys"]["keys"]
    count = 100
    between = [first | {"key": base64.b64encode(os.urandom(16)).decode(), "padding": "x" * 12_000} for _ in range(count - 2)]
    backup["archived_keys"]["keys"] = [blank, first, *between, last]
    backup["policy"] |= {"name": "many", "keys": {str(count): last}, "latest_version": count}
    file = base64.b64encode(json.dumps(backup, separators=(",", ":")).encode()).decode()
    assert len(file) > 2**20
    present = len(json.loads(run("keyraft", "--json", "key", "list", "--partition", "other"))["objects"])
    run("keyraft", "partition", "set", "other", "--objects", str(present + 100))
    refuse(file, "33 of 100 versions are done")
    assert new.send("POST", "transit/encrypt/many", {"plaintext": DATA}).data["key_version"] == count
    run("keyraft", "partition", "set", "other", "--objects", "1000")
    assert imported(file)["added"] == list(range(1, count - 32))
    assert len(new.send("GET", "transit/keys/many").data["keys"]) == count


def main():
    with openbao() as old:
        checks = follow_the_manual(old)
        new = Server(member_urls(), add_client("other"), os.environ["PORT_CA"])
        import_exports(old, new, checks)
        import_into_changed_rings(old, new)
        resume_an_import(old, new)


main()
