"""Registers keys with PyKMIP as the client "web", and tries to get them in every way as that client and as others.

Arguments: the step, the program, the module, the group's directory, the directory with the clients' folders, the user's
PIN, and the member's KMIP port. The member presents its own certificate.
"""
import hashlib
import json
import os
import subprocess
import sys
from pathlib import Path

from cryptography.hazmat.primitives import keywrap
from cryptography.hazmat.primitives import serialization as ser
from cryptography.hazmat.primitives.asymmetric import rsa
from kmip.core import enums as E
from kmip.core.factories.attributes import AttributeFactory
from kmip.core.objects import TemplateAttribute
from kmip.pie import objects
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure

import pkcs11

STEP, PROGRAM, MODULE, DIR, CLIENTS, PIN, PORT = sys.argv[1:]
os.chdir(DIR)
Why, Type, A = E.ResultReason, E.AttributeType, pkcs11.Attribute
AES, VALUE = E.CryptographicAlgorithm.AES, bytes(range(32))
attribute = AttributeFactory().create_attribute


def keyraft(*arguments, code=0):
    done = subprocess.run([PROGRAM, "--config", "a/keyraft.toml", *arguments], capture_output=True, text=True, check=False)
    assert (done.returncode == 0) == (code == 0), done
    return done.stdout + done.stderr


def connect(name, version=E.KMIPVersion.KMIP_1_4):
    Path("authority.pem").write_text(keyraft("client", "authority"))
    return ProxyKmipClient(
        "127.0.0.1", int(PORT), f"{CLIENTS}/{name}/certificate.pem", f"{CLIENTS}/{name}/key.pem", "authority.pem",
        username="anyone", password=PIN, config_file="/dev/null", kmip_version=version)


def raised(kind, function, *arguments, **named):
    try:
        function(*arguments, **named)
    except kind as error:
        return error
    raise AssertionError(f"no {kind}")


def refusal(client, key):
    return raised(KmipOperationFailure, client.get, key).reason


def named(client, name):
    [key] = client.locate(attributes=[attribute(Type.NAME, name)])
    return key


def register(client, name, *attributes):
    key = client.object_factory.convert(objects.SymmetricKey(AES, 256, VALUE))
    template = TemplateAttribute(attributes=[attribute(Type.NAME, name), *attributes])
    result = client.proxy.register(E.ObjectType.SYMMETRIC_KEY, template, key)
    assert result.uuid, result.result_message
    client.activate(result.uuid)
    return result.uuid


def records(who, action, outcome="ok"):
    lines = [json.loads(line) for line in keyraft("audit", "export").splitlines()]
    return [line for line in lines if (line["who"], line["action"], line["outcome"]) == (who, action, outcome)]


def reads(who, key):
    return sum(int(key) in record.get("objects", []) for record in records(who, "read-value"))


def module_of(name):
    os.environ["KEYRAFT_CONFIG"] = f"{CLIENTS}/{name}/client.toml"
    return pkcs11.lib(MODULE).get_token().open(rw=True, user_pin=PIN)


def wrapping_key(session):
    return session.create_object({A.CLASS: pkcs11.ObjectClass.SECRET_KEY, A.KEY_TYPE: pkcs11.KeyType.AES, A.VALUE: bytes(32)})


def by_kmip():
    for version in E.KMIPVersion:
        with connect("web", version) as web, connect("other", version) as other:
            key = register(web, version.name)
            web.get_attributes(key)
            assert reads("client:web", key) == 0
            assert web.get(key).value == VALUE and reads("client:web", key) == 1
            assert refusal(other, key) == Why.PERMISSION_DENIED and reads("client:other", key) == 0
    with connect("web") as web, connect("other") as other:
        key = register(web, "explicit", attribute(Type.SENSITIVE, False))
        assert web.get(key).value == VALUE and refusal(other, key) == Why.PERMISSION_DENIED
        assert refusal(web, register(web, "sensitive", attribute(Type.SENSITIVE, True))) == Why.SENSITIVE
        locked = register(web, "locked", attribute(Type.EXTRACTABLE, False))
        assert refusal(web, locked) == Why.NOT_EXTRACTABLE
        assert "Extractable = false" in keyraft("key", "release", locked, "--to", "web", code=1)

        private = rsa.generate_private_key(65537, 2048)
        for name, encoding in [(E.KeyFormatType.PKCS_8, "PKCS8"), (E.KeyFormatType.PKCS_1, "TraditionalOpenSSL")]:
            der = private.private_bytes(ser.Encoding.DER, getattr(ser.PrivateFormat, encoding), ser.NoEncryption())
            key = web.register(objects.PrivateKey(E.CryptographicAlgorithm.RSA, 2048, der, name))
            fetched = ser.load_der_private_key(web.get(key).value, None)
            assert fetched.private_numbers() == private.private_numbers()
            assert refusal(other, key) == Why.PERMISSION_DENIED

        secret = web.register(objects.SecretData(VALUE, E.SecretDataType.SEED))
        assert other.get(secret).value == VALUE and reads("client:other", secret) == 1
        assert records("client:other", "read-value", "refused")
        # HMAC takes the Digest of a longer key in its place.
        for size, recorded in ((64, 0), (72, 1)):
            secret = web.register(objects.SymmetricKey(E.CryptographicAlgorithm.HMAC_SHA256, 8 * size, bytes(range(size))))
            assert "Digest" in web.get_attribute_list(secret) and reads("client:web", secret) == 0
            digest = web.get_attributes(secret, ["Digest"])[1][0].attribute_value.digest_value.value
            assert digest == hashlib.sha256(bytes(range(size))).digest() and reads("client:web", secret) == recorded


def by_release():
    with connect("web") as web, connect("other") as other:
        for name in ["earlier", "earlier-ec"]:
            key = named(web, name)
            assert f"key release {key}" in str(raised(KmipOperationFailure, web.get, key))
            assert "no client 'nobody'" in keyraft("key", "release", name, "--to", "nobody", code=1)
            keyraft("key", "release", name, "--to", "web")
            assert refusal(other, key) == Why.PERMISSION_DENIED
            record = records(f"uid:{os.geteuid()}", "key release")[-1]
            assert (record["objects"], record["detail"]) == ([int(key)], "to client:web")
            shown = keyraft("key", "show", key)
            assert "client:web" in shown and "CKA_VALUE " not in shown, shown
        scalar = ser.load_der_private_key(web.get(key).value, None).private_numbers().private_value
        assert scalar.to_bytes(32, "big") == VALUE
        assert "generated" in keyraft("key", "release", web.create(AES, 256), "--to", "web", code=1)


def module_of_other():
    with module_of("other") as session:
        wrapping = wrapping_key(session)
        for name in ["KMIP_1_0", "sensitive", "earlier"]:
            key = session.get_key(label=name)
            assert (key[A.SENSITIVE], key[A.EXTRACTABLE]) == (True, False)
            key.encrypt(bytes(16), mechanism=pkcs11.Mechanism.AES_ECB)
            raised(pkcs11.PKCS11Error, key.__setitem__, A.EXTRACTABLE, False)
            for same in [key, key.copy({A.TOKEN: False, A.LABEL: "copy"})]:
                raised(pkcs11.AttributeSensitive, same.__getitem__, A.VALUE)
                raised(pkcs11.KeyNotWrappable, wrapping.wrap_key, same)
        assert not list(session.get_objects({A.CLASS: pkcs11.ObjectClass.SECRET_KEY, A.VALUE: VALUE}))


def module_of_owner():
    with module_of("web") as session, connect("web") as web:
        key = named(web, "KMIP_1_1")
        before = reads("client:web", key)
        assert session.get_key(label="KMIP_1_1")[A.VALUE] == VALUE and reads("client:web", key) > before
        copy = session.get_key(label="sensitive").copy({A.TOKEN: False})
        assert keywrap.aes_key_unwrap(bytes(32), wrapping_key(session).wrap_key(copy)) == VALUE
        # This waits for its record, and so for the earlier ones.
        web.get(key)
        assert records("client:web", "copy")[-1]["objects"] == [int(named(web, "sensitive"))]
        assert records("client:web", "wrap")


def fetch():
    with connect("web") as web, connect("other") as other:
        for key in [named(web, "KMIP_1_0"), named(web, "earlier")]:
            assert web.get(key).value == VALUE and refusal(other, key) == Why.PERMISSION_DENIED


def same_name():
    for folder in ["second-web", "third-web"]:
        keyraft("client", "add", "web", "--replace", "--out", f"{CLIENTS}/{folder}")
        with connect(folder) as web:
            register(web, folder)
            assert all(web.get(named(web, name)).value == VALUE for name in ["KMIP_1_0", "second-web"])
    keyraft("client", "remove", "web")
    keyraft("client", "add", "web", "--out", f"{CLIENTS}/new-web")
    with connect("new-web") as web:
        key = named(web, "KMIP_1_0")
        assert refusal(web, key) == Why.PERMISSION_DENIED
        keyraft("key", "release", key, "--to", "web")
        assert web.get(key).value == VALUE


def by_approval():
    for line in ["recovery-key create --out vault", "recovery-key add vault/recovery.pem", "operator add ann --out ann",
                 *(f"client add {name} --out {CLIENTS}/{name}" for name in ["web", "other", "third"]),
                 "approval set --required 1 --approvers ann"]:
        keyraft(*line.split())
    with connect("web") as web, connect("other") as other:
        register(web, "disk")
        key = named(web, "disk")
        assert "release its value to the client 'other'" in keyraft("key", "release", key, "--to", "other", code=1)
        keyraft("--operator", "ann", "approval", "approve", "1")
        assert "request 2" in keyraft("key", "release", key, "--to", "third", code=1)
        assert refusal(other, key) == Why.PERMISSION_DENIED
        keyraft("key", "release", key, "--to", "other")
        assert other.get(key).value == VALUE


STEPS = [by_kmip, by_release, by_approval, module_of_other, module_of_owner, fetch, same_name]
{step.__name__: step for step in STEPS}[STEP]()
