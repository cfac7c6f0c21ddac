"""Tries the slot's mechanisms, with OpenSSL (through `cryptography`) as the other party.

Arguments: the module, the user's PIN, and the names of the functions to run.
"""
# `expect` calls a lambda at once, so it may use the variables of a loop.
# ruff: noqa: B023

import ctypes
import struct
import sys
from functools import cache
from itertools import product

from cryptography.hazmat.primitives import hashes, keywrap, serialization
from cryptography.hazmat.primitives.asymmetric import (
    ec,
    ed448,
    ed25519,
    padding,
    rsa,
    x448,
    x25519,
)
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PrivateFormat,
    PublicFormat,
)

from pkcs11 import Attribute, KeyType, MechanismFlag, ObjectClass
from pkcs11 import Mechanism as M

MODULE, PIN = ctypes.CDLL(sys.argv[1]), sys.argv[2].encode()
DATA_INVALID, DEVICE_ERROR, ENCRYPTED_DATA_INVALID, KEY_SIZE_RANGE = 0x20, 0x30, 0x40, 0x62
PARAM_INVALID, SIGNATURE_INVALID, WRAPPED_KEY_INVALID = 0x71, 0xC0, 0x110
PAD, KWP, RSA_AES, MONTGOMERY_GEN = 0x210A, 0x210B, 0x1054, 0x1056
# RFC 5649, section 6.
KEK = bytes.fromhex("5840df6e29b02af1ab493b705bf16ea1ae8338f4dcc176a8")
CURVES = {
    M.EC_KEY_PAIR_GEN: {256: "06082a8648ce3d030107", 521: "06052b81040023"},
    M.EC_EDWARDS_KEY_PAIR_GEN: {255: "06032b6570", 448: "06032b6571"},
    MONTGOMERY_GEN: {255: "06032b656e", 448: "06032b656f"},
}
ATTRIBUTES = dict(Attribute.__members__, PUBLIC_KEY_INFO=0x129, ALLOWED_MECHANISMS=0x40000600)
READABLE = {"CLASS": ObjectClass.SECRET_KEY, "SENSITIVE": False, "EXTRACTABLE": True}
BUFFERS, PROBLEMS = [], []


class Refusal(Exception):
    pass


def address(value):
    if isinstance(value, int):
        return value
    BUFFERS.append(ctypes.create_string_buffer(value) if isinstance(value, bytes) else value)
    return ctypes.addressof(BUFFERS[-1])


def structure(*fields):
    return b"".join(struct.pack("L", address(field)) for field in fields)


def call(name, *arguments):
    if code := getattr(MODULE, "C_" + name)(*(ctypes.c_ulong(address(value)) for value in arguments)):
        raise Refusal(code, name)


def numbers(count, name, *arguments):
    results = [ctypes.c_ulong() for _ in range(count)]
    call(name, *arguments, *results)
    return [result.value for result in results]


def mechanism(number, parameter=b""):
    return structure(number, parameter or 0, len(parameter))


def template(**attributes):
    def entry(name, value):
        value = value if isinstance(value, bytes) else struct.pack("?" if isinstance(value, bool) else "L", value)
        return structure(ATTRIBUTES[name], value, len(value))

    return b"".join(entry(*item) for item in attributes.items()), len(attributes)


def new(name, *arguments, **attributes):
    return numbers(1, name, SESSION, *arguments, *template(**attributes))[0]


def output(name, *arguments):
    buffer, length = ctypes.create_string_buffer(9000), ctypes.c_ulong(9000)
    call(name, SESSION, *arguments, buffer, length)
    return buffer.raw[:length.value]


def use(name, how, key, data):
    call(name + "Init", SESSION, how, key)
    return output(name, data, len(data))


def verify(how, key, data, signature):
    call("VerifyInit", SESSION, how, key)
    call("Verify", SESSION, data, len(data), signature, len(signature))


def read(key, name="VALUE"):
    buffer = ctypes.create_string_buffer(9000)
    entry = (ctypes.c_ulong * 3)(ATTRIBUTES[name], address(buffer), 9000)
    call("GetAttributeValue", SESSION, key, entry, 1)
    return buffer.raw[:entry[2]]


def expect(what, expected, function, *arguments, **attributes):
    """`expected` is the result, or the code of the refusal."""
    try:
        result = function(*arguments, **attributes)
    except Refusal as refusal:
        result = refusal.args[0]
    if result != expected:
        PROBLEMS.append(f"{what}: {hex(result) if isinstance(result, int) else result}, not {expected}")


def secret(value, kind=KeyType.AES, **more):
    return new("CreateObject", CLASS=ObjectClass.SECRET_KEY, KEY_TYPE=kind, VALUE=value, EXTRACTABLE=True, **more)


def unwrap(how, key, blob, kind=KeyType.AES, **more):
    is_secret = kind in (KeyType.AES, KeyType.GENERIC_SECRET)
    more = {"CLASS": ObjectClass.SECRET_KEY if is_secret else ObjectClass.PRIVATE_KEY, **more}
    return new("UnwrapKey", how, key, blob, len(blob), KEY_TYPE=kind, **more)


def pair(generator, size):
    public = template(EC_PARAMS=bytes.fromhex(CURVES[generator][size]))
    return numbers(2, "GenerateKeyPair", SESSION, mechanism(generator), *public, *template())


def pkcs8(key):
    return key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, serialization.NoEncryption())


def spki(key):
    return key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def kwp(value, key=KEK):
    return keywrap.aes_key_wrap_with_padding(key, value)


@cache
def rsa_pair():
    """A key of OpenSSL, and the handles of its halves."""
    key = rsa.generate_private_key(65537, 2048)
    public = new("CreateObject", CLASS=ObjectClass.PUBLIC_KEY, KEY_TYPE=KeyType.RSA, PUBLIC_KEY_INFO=spki(key))
    return key, public, unwrap(mechanism(KWP), secret(KEK), kwp(pkcs8(key)), KeyType.RSA)


@cache
def offered():
    """The smallest size, the largest size and the flags of each mechanism."""
    listed, count, info = (ctypes.c_ulong * 500)(), ctypes.c_ulong(500), (ctypes.c_ulong * 3)()
    call("GetMechanismList", 0, listed, count)
    return {number: call("GetMechanismInfo", 0, number, info) or tuple(info) for number in listed[:count.value]}


def oaep(sha256=False):
    return structure(*((M.SHA256, 2) if sha256 else (M.SHA_1, 1)), 1, 0, 0)


def rsa_aes(sha256=False, bits=256):
    return mechanism(RSA_AES, structure(bits, oaep(sha256)))


def agree(private, point, length=32):
    how = mechanism(M.ECDH1_DERIVE, structure(1, 0, 0, len(point), point))
    return read(new("DeriveKey", how, private, KEY_TYPE=KeyType.GENERIC_SECRET, VALUE_LEN=length, **READABLE))


def advertised():
    """Tries the bounds and the descriptive flags. input_lengths.rs tries every function."""
    names = {int(number): name for name, number in M.__members__.items()}
    for number, (smallest, largest, flags) in offered().items():
        name, how = names.get(number, hex(number)), mechanism(number)
        if flags & MechanismFlag.GENERATE:
            unit = 8 if number == M.GENERIC_SECRET_KEY_GEN else 1
            for size in (smallest // unit, largest // unit):
                expect(name, structure(size), lambda: read(new("GenerateKey", how, VALUE_LEN=size), "VALUE_LEN"))
            expect(name, KEY_SIZE_RANGE, new, "GenerateKey", how, VALUE_LEN=largest // unit + 8)
        elif number in CURVES:
            for size in (smallest, largest):
                expect(f"{name} {size}", 2, lambda: len(pair(number, size)))
        elif number == M.RSA_PKCS_KEY_PAIR_GEN:
            for bits in (smallest - 8, largest + 8):
                arguments = how, *template(MODULUS_BITS=bits), *template()
                expect(f"{name} {bits}", KEY_SIZE_RANGE, numbers, 2, "GenerateKeyPair", SESSION, *arguments)
        elif name.endswith("_HMAC"):
            step = offered()[M.GENERIC_SECRET_KEY_GEN][0] // 8
            for size in (smallest + -smallest % step, largest):
                key = secret(b"k" * size, KeyType.GENERIC_SECRET)
                expect(f"{name} {size}", None, lambda: verify(how, key, b"x", use("Sign", how, key, b"x")))
        elif name.startswith("AES_"):
            expect(name, (16, 32), tuple, (smallest, largest))
        elif name.startswith("ECDSA"):
            for public, private in (pair(M.EC_KEY_PAIR_GEN, size) for size in (smallest, largest)):
                expect(name, None, lambda: verify(how, public, KEK, use("Sign", how, private, KEK)))
        elif name.endswith("_RSA_PKCS"):
            for bits in (smallest, largest):
                parts = {"MODULUS": b"\xff" * (bits // 8), "PUBLIC_EXPONENT": b"\1\0\1"}
                key = new("CreateObject", CLASS=ObjectClass.PUBLIC_KEY, KEY_TYPE=KeyType.RSA, **parts)
                expect(f"{name} {bits}", SIGNATURE_INVALID, verify, how, key, b"x", b"\2" * (bits // 8))
        for flag, function in ((2, "MessageEncrypt"), (4, "MessageDecrypt")):
            if flags & flag:
                expect(name, None, call, function + "Init", SESSION, how, secret(KEK))
                expect(name, None, call, function + "Final", SESSION)
        if flags & 0x4000000:  # CKF_EC_CURVENAME
            is_edwards = number in (M.EDDSA, M.EC_EDWARDS_KEY_PAIR_GEN)
            generator, curve = (0x1055, b"\x13\x0cedwards25519") if is_edwards else (number, b"\x13\x0acurve25519")
            arguments = mechanism(generator), *template(EC_PARAMS=curve), *template()
            expect(f"{name} by name", 2, lambda: len(numbers(2, "GenerateKeyPair", SESSION, *arguments)))
        expect(f"{name}: binary fields, explicit curves or compressed keys", 0, int, flags & 0x2600000)
    if M.EC_EDWARDS_KEY_PAIR_GEN in offered():
        for size, kind in ((255, ed25519.Ed25519PublicKey), (448, ed448.Ed448PublicKey)):
            public, private = pair(M.EC_EDWARDS_KEY_PAIR_GEN, size)
            signature = use("Sign", mechanism(M.EDDSA), private, b"x")
            kind.from_public_bytes(read(public, "EC_POINT")[2:]).verify(signature, b"x")
            verify(mechanism(M.EDDSA), public, b"x", signature)


def exchange_with_cloud(sha256, bits):
    """Keys come from OpenSSL and return to it, by CKM_RSA_AES_KEY_WRAP."""
    (outside, public, private), how = rsa_pair(), rsa_aes(sha256, bits)
    digest = hashes.SHA256() if sha256 else hashes.SHA1()
    scheme, aes = padding.OAEP(padding.MGF1(digest), digest, None), b"t" * (bits // 8)
    keys = {KeyType.AES: KEK, KeyType.RSA: outside, KeyType.EC: ec.generate_private_key(ec.SECP384R1())}
    temporary_keys = set()
    for kind, key in keys.items():
        blob = outside.public_key().encrypt(aes, scheme) + kwp(key if key is KEK else pkcs8(key), aes)
        blob = output("WrapKey", how, public, unwrap(how, private, blob, kind, EXTRACTABLE=True))
        temporary_keys.add(temporary := outside.decrypt(blob[:256], scheme))
        value = keywrap.aes_key_unwrap_with_padding(temporary, blob[256:])
        # SoftHSM 2.6 appends zeros to PKCS#8.
        assert value == KEK if key is KEK else spki(serialization.load_der_private_key(der_of(value), None)) == spki(key)
    assert [len(key) * 8 for key in temporary_keys] == [bits] * 3


def der_of(der):
    digits = der[1] - 0x80 if der[1] > 0x80 else 0
    end = 2 + digits + (int.from_bytes(der[2:2 + digits], "big") if digits else der[1])
    assert not any(der[end:])
    return der[:end]


def both_names(value, blob):
    kek, key = secret(KEK), secret(value, KeyType.GENERIC_SECRET)
    for how in (mechanism(PAD), mechanism(KWP)):
        expect("wrapping", blob, output, "WrapKey", how, kek, key)
        expect("unwrapping", value, lambda: read(unwrap(how, kek, blob, KeyType.GENERIC_SECRET, **READABLE)))


def wrapping():
    assert all(offered()[number][2] & 0x60000 == 0x60000 for number in (PAD, KWP, RSA_AES))
    for value in (b"8 bytes!", bytes(range(40))):
        both_names(value, kwp(value))
    for allowed, used in product((PAD, KWP), repeat=2):
        kek, expected = secret(KEK, ALLOWED_MECHANISMS=structure(allowed)), kwp(KEK) if allowed == used else 0x70
        expect("CKA_ALLOWED_MECHANISMS", expected, output, "WrapKey", mechanism(used), kek, kek)
    exchange_with_cloud(False, 128)


def exact_wrapping():
    """What needs the embedded token."""
    both_names(b"ForPasi", bytes.fromhex("afbeb0f07dfbf5419200f2ccb50bb24f"))
    expect("C_Encrypt", kwp(b"odd"), use, "Encrypt", mechanism(PAD), secret(KEK), b"odd")
    exchange_with_cloud(True, 256)


def earlier_format():
    kek, blob = secret(KEK), keywrap.aes_key_wrap(KEK, KEK)
    expect("the token's own format", KEK, lambda: read(unwrap(mechanism(PAD), kek, blob, **READABLE)))
    expect("under the other name", WRAPPED_KEY_INVALID, unwrap, mechanism(KWP), kek, blob)


def embedded_limits():
    kek = secret(KEK)
    odd = unwrap(mechanism(KWP), kek, kwp(pkcs8(ed448.Ed448PrivateKey.generate())), KeyType.EC_EDWARDS, EXTRACTABLE=True)
    expect("73 bytes of PKCS#8", KEY_SIZE_RANGE, output, "WrapKey", mechanism(M.AES_KEY_WRAP), kek, odd)
    expect("an IV of 8 bytes", PARAM_INVALID, use, "Encrypt", mechanism(PAD, b"i" * 8), kek, KEK)


def softhsm_limits():
    kek, odd, (_, public, private) = secret(KEK), secret(b"k" * 21, KeyType.GENERIC_SECRET), rsa_pair()
    for how, key in ((mechanism(PAD), kek), (mechanism(KWP), kek), (rsa_aes(), public)):
        expect("a key that would get zeros", KEY_SIZE_RANGE, output, "WrapKey", how, key, odd)
    expect("SHA-256", PARAM_INVALID, output, "WrapKey", rsa_aes(True), public, kek)
    expect("SHA-256", PARAM_INVALID, unwrap, rsa_aes(True), private, bytes(280))
    prehash = mechanism(M.EDDSA, structure(1, 0, 0))
    expect("Ed25519ph", PARAM_INVALID, use, "Sign", prehash, pair(M.EC_EDWARDS_KEY_PAIR_GEN, 255)[1], b"x")


def derivation():
    base, data = secret(KEK, DERIVE=True, SENSITIVE=False), bytes(range(64))
    ecb = mechanism(M.AES_ECB_ENCRYPT_DATA, structure(data, 64)), modes.ECB()
    cbc = mechanism(M.AES_CBC_ENCRYPT_DATA, KEK[:16] + structure(data, 64)), modes.CBC(KEK[:16])
    for (how, mode), length, hidden in product((ecb, cbc), (16, 24, 32), (False, True)):
        value = Cipher(algorithms.AES(KEK), mode).encryptor().update(data)[:length]
        key = new("DeriveKey", how, base, KEY_TYPE=KeyType.AES, VALUE_LEN=length, SENSITIVE=hidden, EXTRACTABLE=True)
        expect(f"{length} encrypted bytes", kwp(value), output, "WrapKey", mechanism(KWP), base, key)
    for generator, size, peer, forms in (
        (M.EC_KEY_PAIR_GEN, 256, ec.generate_private_key(ec.SECP256R1()), ("CompressedPoint", "UncompressedPoint")),
        (MONTGOMERY_GEN, 255, x25519.X25519PrivateKey.generate(), ("Raw",)),
        (MONTGOMERY_GEN, 448, x448.X448PrivateKey.generate(), ("Raw",)),
    ):
        public, private = pair(generator, size)
        public = serialization.load_der_public_key(read(public, "PUBLIC_KEY_INFO"))
        shared = peer.exchange(ec.ECDH(), public) if size == 256 else peer.exchange(public)
        for form in forms:
            encoding = Encoding.Raw if form == "Raw" else Encoding.X962
            point = peer.public_key().public_bytes(encoding, getattr(PublicFormat, form))
            for given in (point, bytes([4, len(point)]) + point):
                expect(f"ECDH {size} with {len(given)} bytes", shared, agree, private, given, len(shared))
        for first in (0, 1, 4) if size == 256 else (0, 1):
            expect(f"a wrong point of {size}", PARAM_INVALID, agree, private, bytes([first]).ljust(len(point), b"\0"))


def wrong_data():
    aes, (outside, public, private), high = secret(KEK), rsa_pair(), b"\xff" * 256
    for number, parameter, key, data in [
        (M.RSA_PKCS_OAEP, oaep(), private, b"\1" * 256),
        (M.RSA_PKCS_OAEP, oaep(), private, high),
        (M.RSA_PKCS, b"", private, high),
        (M.RSA_X_509, b"", private, high),
        (RSA_AES, structure(256, oaep()), private, b"\1" * 280),
        (M.AES_GCM, structure(KEK, 12, 96, 0, 0, 128), aes, bytes(32)),
        (M.AES_GCM, structure(KEK, 12, 96, 0, 0, 128), aes, bytes(16)),
        (M.AES_CCM, structure(16, KEK, 12, 0, 0, 16), aes, bytes(32)),
        (M.AES_CBC_PAD, bytes(16), aes, bytes(32)),
        *((number, b"", aes, bytes(32)) for number in (M.AES_KEY_WRAP, PAD, KWP, 0x210C)),
    ]:
        how, flags = mechanism(number, parameter), offered().get(number, (0, 0, 0))[2]
        if flags & MechanismFlag.DECRYPT:
            expect(f"decrypting by {number:#x}", ENCRYPTED_DATA_INVALID, use, "Decrypt", how, key, data)
        for kind in (KeyType.AES, KeyType.EC) if flags & MechanismFlag.UNWRAP else ():
            expect(f"unwrapping by {number:#x}", WRAPPED_KEY_INVALID, unwrap, how, key, data, kind)
    expect("a token object", WRAPPED_KEY_INVALID, unwrap, mechanism(KWP), aes, bytes(32), TOKEN=True)
    whole = pkcs8(outside)
    contents = b"g" * 21, b"g" * 40, whole[:600], whole[:99] + bytes([whole[99] ^ 1]) + whole[100:]
    for value, kind in product(contents, (KeyType.AES, KeyType.RSA, KeyType.EC)):
        expect(f"{len(value)} bytes as {kind!r}", WRAPPED_KEY_INVALID, unwrap, mechanism(KWP), aes, kwp(value), kind)
    first = use("Encrypt", mechanism(M.RSA_PKCS_OAEP, oaep()), public, b"no AES key")
    expect("no temporary key", WRAPPED_KEY_INVALID, unwrap, rsa_aes(), private, first + kwp(KEK))
    for function, key in (("Sign", private), ("Encrypt", public)):
        expect(f"raw RSA, {function}", DATA_INVALID, use, function, mechanism(M.RSA_X_509), key, read(key, "MODULUS"))
    for how, key, length in [
        *((mechanism(number), public, 256) for number in (M.RSA_PKCS, M.RSA_X_509, M.SHA256_RSA_PKCS)),
        (mechanism(M.RSA_PKCS_PSS, structure(M.SHA256, 2, 32)), public, 256),
        (mechanism(M.ECDSA), pair(M.EC_KEY_PAIR_GEN, 256)[0], 64),
        (mechanism(M.AES_CMAC), aes, 16),
    ]:
        for byte in (b"\0", b"\1", b"\xff"):
            expect(f"a signature of {byte} by {how[:2]}", SIGNATURE_INVALID, verify, how, key, b"d" * 32, byte * length)
    expect("CKR_WRAPPING_KEY_TYPE_INCONSISTENT", 0x115, output, "WrapKey", mechanism(KWP), public, aes)
    expect("CKR_UNWRAPPING_KEY_TYPE_INCONSISTENT", 0xF2, unwrap, mechanism(KWP), private, kwp(KEK))


def stored_key():
    secret(KEK, TOKEN=True, LABEL=b"stored")


def right_data(results):
    call("FindObjectsInit", SESSION, *template(LABEL=b"stored"))
    found = ctypes.c_ulong()
    numbers(1, "FindObjects", SESSION, found, 1)
    key, ecb, cmac = found.value, mechanism(M.AES_ECB), mechanism(M.AES_CMAC)
    expect("decrypting", results[0], use, "Decrypt", ecb, key, use("Encrypt", ecb, key, KEK[:16]))
    expect("verifying", results[1], verify, cmac, key, b"x", use("Sign", cmac, key, b"x"))
    expect("unwrapping", results[2], lambda: read(unwrap(mechanism(KWP), key, kwp(KEK), **READABLE)))


def outage():
    right_data([DEVICE_ERROR] * 3)


def failover():
    right_data([KEK[:16], None, KEK])


call("Initialize", 0)
[SESSION] = numbers(1, "OpenSession", 0, 6, 0, 0)
call("Login", SESSION, 1, PIN, len(PIN))
for step in sys.argv[3:]:
    expect(step, None, globals()[step])
assert not PROBLEMS, "\n".join(PROBLEMS)
