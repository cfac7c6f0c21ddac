"""The workload for profile-guided optimization: python train.py BINARIES

The compiler optimizes for size what does not run here. So each kind of work whose speed matters has a few calls.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pkcs11
from pkcs11 import Attribute, GCMParams, KeyType, Mechanism, MechanismFlag

BINARIES = Path(sys.argv[1]).resolve()
P256 = bytes.fromhex("06082a8648ce3d030107")
SIGNS = MechanismFlag.SIGN | MechanismFlag.VERIFY
HASHES = (Mechanism.SHA_1, Mechanism.SHA256, Mechanism.SHA512, Mechanism.SHA3_256)
CALLERS = 8


def keyraft(*arguments: str | Path, stdin: bytes = b"") -> bytes:
    command = [BINARIES / "keyraft", "--yes", "--timeout", "5m", *arguments]
    return subprocess.check_output(command, input=stdin)


def create_pair(session: Any, label: str) -> Any:
    curve = {Attribute.EC_PARAMS: P256}
    return session.generate_keypair(KeyType.EC, store=True, label=label, public_template=curve, capabilities=SIGNS)


def create_keys(session: Any, share: int) -> None:
    for _ in range(1000 // share):
        create_pair(session, os.urandom(8).hex())
    for _ in range(80 // share):
        session.generate_key(KeyType.AES, 256, store=True).destroy()
        session.generate_key(KeyType.AES, 256).encrypt(bytes(32), mechanism_param=bytes(16))


def use_keys(session: Any, share: int) -> None:
    label = os.urandom(8).hex()
    public, private = create_pair(session, label)
    _, rsa = session.generate_keypair(KeyType.RSA, 2048, store=True)
    aes = session.generate_key(KeyType.AES, 256, store=True)
    secret = session.generate_key(
        KeyType.GENERIC_SECRET, 256, store=True, mechanism=Mechanism.GENERIC_SECRET_KEY_GEN, capabilities=SIGNS
    )
    gcm = {"mechanism": Mechanism.AES_GCM, "mechanism_param": GCMParams(os.urandom(12))}
    cbc = {"mechanism": Mechanism.AES_CBC, "mechanism_param": bytes(16)}
    hmac, ecdsa = {"mechanism": Mechanism.SHA256_HMAC}, {"mechanism": Mechanism.ECDSA}
    short, long = bytes(32), bytes(1 << 20)
    calls: list[tuple[int, Callable[[], object]]] = [
        (6000, lambda: secret.sign(short, **hmac)),
        (4000, lambda: private.sign(short, **ecdsa)),
        (3000, lambda: aes.decrypt(aes.encrypt(bytes(1024), **gcm), **gcm)),
        (400, lambda: public.verify(short, private.sign(short, **ecdsa), **ecdsa)),
        (400, lambda: rsa.sign(short)),
        (400, lambda: [key.id for key in session.get_objects({Attribute.LABEL: label})]),
        (400, lambda: session.generate_random(256)),
        (400, lambda: [session.digest(bytes(1024), mechanism=name) for name in HASHES]),
        (16, lambda: [aes.decrypt(aes.encrypt(long, **mode), **mode) for mode in (gcm, cbc)]),
        (8, lambda: secret.sign([bytes(1 << 16)] * 128, **hmac)),
    ]
    for count, call in calls:
        for _ in range(count // share):
            call()


def run_application(config: Path, pin: str, works: list[Callable[[Any, int], None]]) -> None:
    os.environ["KEYRAFT_CONFIG"] = str(config)
    module = pkcs11.lib(str(BINARIES / "libkeyraft_pkcs11.so"))
    module.reinitialize()
    token = module.get_token(token_label="demo")
    with token.open(rw=True, user_pin=pin) as session, ThreadPoolExecutor(CALLERS) as threads:
        for work in works:
            work(session, 1)
            for caller in [threads.submit(work, token.open(rw=True), CALLERS) for _ in range(CALLERS)]:
                caller.result()


def change_values(operator: Path, number: int) -> None:
    value = ("--operator", operator, "value")
    puts = [{"name": name, "text": "x" * 1024} for name in (f"new-{number}", f"value-{number // 4}")]
    keyraft(*value, "put", f"value-{number // 2}", stdin=bytes(1024))
    keyraft(*value, "txn", stdin=json.dumps({"put": puts}).encode())
    keyraft(*value, "get", f"value-{number // 4}")
    if number % 8 == 0:
        keyraft(*value, "lock", "lock", "--", "true")


def use_values(home: Path) -> None:
    operator = home / "operator"
    keyraft("operator", "add", "operator", "--out", operator)
    watch: list[str | Path] = [BINARIES / "keyraft", "--operator", operator, "value", "watch", "--with-data"]
    watchers = [subprocess.Popen(watch, stdout=subprocess.DEVNULL) for _ in range(CALLERS)]
    try:
        with ThreadPoolExecutor(CALLERS) as threads:
            list(threads.map(lambda number: change_values(operator, number), range(600)))
    finally:
        for watcher in watchers:
            watcher.terminate()
            watcher.wait()


def train(home: Path) -> None:
    group = home / "group"
    started = json.loads(keyraft("demo", "--start", group, "--json"))
    try:
        os.environ.update(started["variables"])
        pin = Path(started["pin_file"]).read_text().strip()
        keyraft("client", "add", "application", "--out", home / "application")
        run_application(home / "application/client.toml", pin, [use_keys, create_keys])
        keyraft("audit", "set", "--partition", "default", "--uses", "true")
        run_application(group / "client.toml", pin, [use_keys])
        use_values(home)
        keyraft("smk", "rotate", "--wait")
        keyraft("backup", "create", home / "backup")
        keyraft("audit", "verify")
        keyraft("demo", "--stop", group)
        keyraft("demo", "--start", group)
        keyraft("key", "list")
    finally:
        # A process writes its counts when it exits.
        keyraft("demo", "--stop", group)


if __name__ == "__main__":
    # These could lead the commands to a real group.
    for variable in [name for name in os.environ if name.startswith("KEYRAFT_")]:
        del os.environ[variable]
    with tempfile.TemporaryDirectory(prefix="keyraft-train-") as directory:
        os.environ["XDG_CACHE_HOME"] = directory
        train(Path(directory))
