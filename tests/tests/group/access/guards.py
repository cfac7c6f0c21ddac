"""Tries to get around the guards of keys through the module.

Arguments: the program, the module, the configuration of a member, the user's PIN, and the name of a check.
"""
import ctypes
import functools
import hmac
import os
import subprocess
import sys
import threading

import pkcs11
from pkcs11 import Attribute, KeyType, Mechanism, MechanismFlag, ObjectClass, exceptions

PROGRAM, MODULE, CONFIG, PIN, CHECK = sys.argv[1:6]
READABLE = {Attribute.SENSITIVE: False, Attribute.EXTRACTABLE: True}
ULONG = ctypes.c_ulong


def keyraft(line, code=0):
    done = subprocess.run([PROGRAM, "--config", CONFIG, "--yes", *line.split()], check=False, capture_output=True, text=True)
    assert done.returncode == code, (line, done)
    return done.stdout + done.stderr


def refused(error, call):
    try:
        call()
    except error as raised:
        return str(raised)
    raise AssertionError(f"it is not refused with {error.__name__}")


def log_in():
    return next(pkcs11.lib(MODULE).get_tokens()).open(rw=True, user_pin=PIN)


def derive(key, mechanism, template, parameter=None):
    return key.derive_key(
        KeyType.GENERIC_SECRET, 256 if parameter is None else 128, mechanism=mechanism, mechanism_param=parameter,
        template=template)


def usages():
    for label, options in (("free", ""), ("guarded", "--protect")):
        keyraft(f"key create aes:256 --label {label} --only encrypt --extractable {options}")
        keyraft(f"key create aes:256 --label {label}-decrypts --only decrypt,derive {options}")
    keyraft("key create aes:256 --label whole --extractable --protect")
    session = log_in()
    own = session.generate_key(KeyType.AES, 256, capabilities=MechanismFlag.WRAP | MechanismFlag.UNWRAP)

    def ways(label):
        key, decrypting = session.get_key(label=label), session.get_key(label=f"{label}-decrypts")

        def change_copy_of_copy():
            key.copy({Attribute.TOKEN: False, Attribute.LABEL: "1"}).copy({Attribute.LABEL: "2"})[Attribute.DECRYPT] = True

        return [
            (exceptions.AttributeReadOnly, lambda: key.copy({Attribute.TOKEN: False, Attribute.LABEL: "0", Attribute.DECRYPT: True})),
            (exceptions.AttributeReadOnly, change_copy_of_copy),
            (exceptions.KeyNotWrappable, lambda: own.wrap_key(key)),
            (exceptions.KeyNotWrappable, lambda: own.wrap_key(key.copy({Attribute.TOKEN: False, Attribute.LABEL: "3"}))),
            (exceptions.TemplateInconsistent, lambda: derive(decrypting, Mechanism.AES_ECB_ENCRYPT_DATA, READABLE, bytes(16))),
        ]

    for _, way in ways("free"):
        way()
    for error, way in ways("guarded"):
        refused(error, way)
    frozen = session.get_key(label="free").copy({Attribute.LABEL: "frozen", Attribute.MODIFIABLE: False})
    refused(exceptions.KeyNotWrappable, lambda: own.wrap_key(frozen))
    keyraft(f"client grant uid:{os.getuid()} --partition default --role user")
    for error, way in ways("free"):
        refused(error, way)
    # What permits no more stays possible.
    whole = session.get_key(label="whole")
    own.wrap_key(whole)
    copy = whole.copy({Attribute.TOKEN: False, Attribute.LABEL: "4", Attribute.DECRYPT: False})
    copy[Attribute.LABEL] = "5"
    assert copy.encrypt(b"text", mechanism_param=bytes(16)) == whole.encrypt(b"text", mechanism_param=bytes(16))


def digests():
    session = log_in()
    for size, mechanism, is_refused in (
        (65, Mechanism.SHA256_KEY_DERIVATION, True),
        (64, Mechanism.SHA256_KEY_DERIVATION, False),
        (129, Mechanism.SHA512_KEY_DERIVATION, True),
        (128, Mechanism.SHA512_KEY_DERIVATION, False),
    ):
        keyraft(f"key create secret:{size} --label s{size}")
        key = session.get_key(label=f"s{size}")
        for template in (READABLE, {Attribute.SENSITIVE: True}):
            if is_refused:
                assert "0x68" in refused(exceptions.PKCS11Error, functools.partial(derive, key, mechanism, template))
            else:
                derive(key, mechanism, template)
    keyraft("key create secret:65 --label open --extractable --no-sensitive")
    key = session.get_key(label="open")
    digest = derive(key, Mechanism.SHA256_KEY_DERIVATION, READABLE)[Attribute.VALUE]
    assert hmac.digest(digest, b"text", "sha256") == key.sign(b"text", mechanism=Mechanism.SHA256_HMAC)


def return_codes():
    keyraft("key create aes:256 --label key")
    module, token = ctypes.CDLL(MODULE), next(pkcs11.lib(MODULE).get_tokens())
    with token.open(rw=True) as session:
        handle = ULONG(session.handle)
        assert module.C_SeedRandom(handle, None, ULONG(1)) == 7
        assert module.C_SetOperationState(handle, None, ULONG(0), ULONG(0), ULONG(0)) == 7
        label = (ULONG * 3)(Attribute.LABEL, ctypes.addressof(handle), 1)
        assert module.C_SetAttributeValue(handle, ULONG(999_999), label, ULONG(1)) == 0x82
        assert module.C_DestroyObject(handle, ULONG(999_999)) == 0x82
        mixed = {"public_template": {Attribute.TOKEN: False}, "private_template": {Attribute.PRIVATE: False}}
        refused(exceptions.TemplateInconsistent, lambda: session.generate_keypair(KeyType.RSA, 2048, store=True, **mixed))
    key = log_in().get_key(label="key")
    refused(exceptions.AttributeReadOnly, lambda: key.copy({Attribute.CLASS: ObjectClass.DATA}))


def listing():
    assert "libp11" not in keyraft("key create ec:p256 --label ec") + keyraft("key create rsa:2048 --label rsa")
    assert "libp11" in keyraft("key create ed25519 --label ed")
    with open(os.environ["KEYRAFT_CONFIG"], "a") as config:
        config.write("list_rsa_and_ec_only = true\n")
    session = log_in()

    def labels(template):
        return sorted(key.label for key in session.get_objects(template))

    for kind in (ObjectClass.PRIVATE_KEY, ObjectClass.PUBLIC_KEY):
        assert labels({Attribute.CLASS: kind}) == ["ec", "rsa"]
        assert labels({Attribute.CLASS: kind, Attribute.LABEL: "ed"}) == ["ed"]
    assert len(labels({})) == 6


def passes_during(session, slow_call):
    """Many creations, signatures and failed calls have to begin and end during one slow call."""
    ended, failures, signer = [], [], session.get_key(ObjectClass.PRIVATE_KEY, label="quick")
    public = session.get_key(ObjectClass.PUBLIC_KEY, label="quick")

    def repeat():
        own = session.token.open(rw=True)
        try:
            while len(ended) < 10:
                ended.append(slow_call(own))
        except pkcs11.PKCS11Error as error:
            failures.append(error)

    threading.Thread(target=repeat, daemon=True).start()
    rounds = {}
    while max(rounds.values(), default=0) < 25:
        assert len(ended) < 10 and not failures, (rounds, failures)
        before = len(ended)
        session.generate_key(KeyType.AES, 256).encrypt(b"text", mechanism_param=bytes(16))
        assert not public.verify(bytes(32), signer.sign(b"other" * 4, mechanism=Mechanism.ECDSA), mechanism=Mechanism.ECDSA)
        # The first rounds may precede the slow call.
        rounds[before] = rounds.get(before, -25) + 1
    # The slow call need not end.
    os._exit(0)


def during_generation():
    keyraft("key create ec:p256 --label quick")
    passes_during(log_in(), lambda session: session.generate_keypair(KeyType.RSA, 8192))


def during_signature():
    keyraft("key create ec:p256 --label quick --if-absent")
    keyraft("key create slh-dsa:shake-256s --label slow")
    session, module, slh_dsa = log_in(), ctypes.CDLL(MODULE), 0x2E
    key = ULONG(next(session.get_objects({Attribute.CLASS: ObjectClass.PRIVATE_KEY, Attribute.LABEL: "slow"})).handle)

    def sign(own):
        handle, length = ULONG(own.handle), ULONG(50_000)
        assert module.C_SignInit(handle, (ULONG * 3)(slh_dsa, 0, 0), key) == 0
        assert module.C_Sign(handle, b"text", ULONG(4), ctypes.create_string_buffer(length.value), ctypes.byref(length)) == 0

    passes_during(session, sign)


def large_unwrap():
    session = log_in()
    public, private = session.generate_keypair(KeyType.RSA, 4224, capabilities=MechanismFlag.WRAP | MechanismFlag.UNWRAP)
    key = session.generate_key(KeyType.AES, 192, template=READABLE)
    for mechanism in (Mechanism.RSA_PKCS, Mechanism.RSA_PKCS_OAEP):
        unwrap = functools.partial(private.unwrap_key, ObjectClass.SECRET_KEY, KeyType.AES, mechanism=mechanism, template=READABLE)
        assert unwrap(public.wrap_key(key, mechanism=mechanism))[Attribute.VALUE] == key[Attribute.VALUE]
    refused(exceptions.WrappedKeyInvalid, lambda: unwrap(bytes([7]) * 528))
    assert unwrap(public.wrap_key(key))[Attribute.VALUE] == key[Attribute.VALUE]


globals()[CHECK]()
