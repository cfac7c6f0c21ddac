"""Imports keys of OpenBao into a group. Each side must then decrypt and verify what the other one has made."""

import itertools
import json
import os
from pathlib import Path

import signatures
from sequences import HASH_BYTES, KEY_TYPES, encode
from servers import Server, add_client, member_urls, openbao, run

VERSIONS = (1, 2)
MESSAGE = b"a message"


def copy_key(reference, name):
    options = {"type": name, "exportable": True, "allow_plaintext_backup": True} | ({"key_size": 48} if name == "hmac" else {})
    reference.change("POST", f"transit/keys/{name}", options)
    reference.change("POST", f"transit/keys/{name}/rotate")
    Path("backup.json").write_text(json.dumps(reference.send("GET", f"transit/backup/{name}").body))
    run("keyraft", "key", "import", "backup.json", "--partition", "same")


def check_encryption(name, version, first, second):
    for size, associated in itertools.product((0, 1, 16, 5000), ({}, {"associated_data": encode(b"row 7")})):
        plaintext = encode(os.urandom(size))
        ciphertext = first(f"encrypt/{name}", plaintext=plaintext, key_version=version, **associated)["ciphertext"]
        assert second(f"decrypt/{name}", ciphertext=ciphertext, **associated)["plaintext"] == plaintext
    key = first(f"datakey/plaintext/{name}", key_version=version)
    rewrapped = second(f"rewrap/{name}", ciphertext=key["ciphertext"])["ciphertext"]
    assert rewrapped.startswith("vault:v2:") and first(f"decrypt/{name}", ciphertext=rewrapped)["plaintext"] == key["plaintext"]


def check_signatures(name, version, first, second, description):
    variants = [{}, {"marshaling_algorithm": "jws"}]
    if name.startswith("rsa"):
        variants += [{"signature_algorithm": "pkcs1v15"}, {"salt_length": "hash"}, {"salt_length": "20"}]
    for variant, (hash_name, size), prehashed in itertools.product(variants, HASH_BYTES.items(), (False, True)):
        options = variant | {"hash_algorithm": hash_name, "prehashed": prehashed}
        data, other = os.urandom(size), os.urandom(size)
        signature = first(f"sign/{name}", input=encode(data), key_version=version, **options)["signature"]
        signatures.verify(description, signature, data, options)
        assert second(f"verify/{name}", input=encode(data), signature=signature, **options)["valid"], options
        assert not second(f"verify/{name}", input=encode(other), signature=signature, **options)["valid"], options


def check_hmacs(name, version, first, second):
    for hash_name in HASH_BYTES:
        path, message = f"{name}/{hash_name}", encode(MESSAGE)
        ours, theirs = (side(f"hmac/{path}", input=message, key_version=version)["hmac"] for side in (first, second))
        assert ours == theirs, hash_name
        assert second(f"verify/{path}", input=message, hmac=ours)["valid"], hash_name


def caller(server):
    members = itertools.count()
    return lambda path, **fields: server.send("POST", f"transit/{path}", fields, member=next(members)).data


def main():
    group = Server(member_urls(), add_client("same"), os.environ["PORT_CA"])
    run("keyraft", "option", "set", "allow_inmemory_import", "true")
    with openbao() as reference:
        for name in KEY_TYPES:
            print(name, flush=True)
            copy_key(reference, name)
            for (first, second), version in itertools.product(itertools.permutations((reference, group)), VERSIONS):
                # The public key is that of the side that did not sign.
                description = second.send("GET", f"transit/keys/{name}").data
                arguments = (name, version, caller(first), caller(second))
                check_hmacs(*arguments)
                if name.startswith("aes"):
                    check_encryption(*arguments)
                elif name != "hmac":
                    check_signatures(*arguments, description)


if __name__ == "__main__":
    main()
