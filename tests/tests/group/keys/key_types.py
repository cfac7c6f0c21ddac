"""Creates and uses keys of the less common types, with OpenSSL (through `cryptography`) as the other party.

The arguments are those of mechanisms.py.
"""
import hmac
import subprocess
import sys

STEPS, sys.argv = sys.argv[3:], sys.argv[:3]
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from mechanisms import *

VALUE_INVALID, CURVE_NOT_SUPPORTED, EDWARDS, MONTGOMERY = 0x13, 0x140, 0x40, 0x41
WEIERSTRASS = [ec.SECP256K1(), ec.BrainpoolP256R1(), ec.BrainpoolP384R1(), ec.BrainpoolP512R1()]
RFC8410 = [
    (ed25519.Ed25519PrivateKey, b"edwards25519", EDWARDS, M.EC_EDWARDS_KEY_PAIR_GEN),
    (ed448.Ed448PrivateKey, b"edwards448", EDWARDS, M.EC_EDWARDS_KEY_PAIR_GEN),
    (x25519.X25519PrivateKey, b"curve25519", MONTGOMERY, MONTGOMERY_GEN),
    (x448.X448PrivateKey, b"curve448", MONTGOMERY, MONTGOMERY_GEN),
]
STORED, DATA, LONG = {"TOKEN": True, "LABEL": b"stored"}, b"data", bytes(range(256)) * 16


def big(number):
    return number.to_bytes((number.bit_length() + 7) // 8, "big")


def generate(generator, **public):
    private = template(EXTRACTABLE=True, **STORED)
    return numbers(2, "GenerateKeyPair", SESSION, mechanism(generator), *template(**public), *private)[1]


def create(kind, **parts):
    return new("CreateObject", CLASS=ObjectClass.PRIVATE_KEY, KEY_TYPE=kind, **STORED, **parts)


def info(key):
    return read(key, "PUBLIC_KEY_INFO")


def parameters(curve, form="named_curve"):
    return subprocess.check_output(f"openssl ecparam -name {curve.name} -param_enc {form} -outform DER".split())


def agree(key, point, expected):
    how = mechanism(M.ECDH1_DERIVE, structure(1, 0, 0, len(point), point))
    derived = new("DeriveKey", how, key, KEY_TYPE=KeyType.GENERIC_SECRET, VALUE_LEN=len(expected), **READABLE)
    assert read(derived) == expected


def check(key):
    public = serialization.load_der_public_key(info(key))
    if isinstance(public, (x25519.X25519PublicKey, x448.X448PublicKey)):
        peer = (x448.X448PrivateKey if isinstance(public, x448.X448PublicKey) else x25519.X25519PrivateKey).generate()
        return agree(key, peer.public_key().public_bytes_raw(), peer.exchange(public))
    [kind] = struct.unpack("L", read(key, "KEY_TYPE"))
    how = mechanism({KeyType.RSA: M.SHA256_RSA_PKCS, KeyType.EC: M.ECDSA_SHA256, EDWARDS: M.EDDSA}[kind])
    signature = use("Sign", how, key, DATA)
    copy = new("CreateObject", CLASS=ObjectClass.PUBLIC_KEY, KEY_TYPE=kind, PUBLIC_KEY_INFO=info(key))
    verify(how, copy, DATA, signature)
    if kind == KeyType.EC:
        halves = divmod(int.from_bytes(signature, "big"), 1 << 4 * len(signature))
        public.verify(encode_dss_signature(*halves), DATA, ec.ECDSA(hashes.SHA256()))
        peer = ec.generate_private_key(public.curve)
        point = peer.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        agree(key, point, peer.exchange(ec.ECDH(), public))
    else:
        public.verify(signature, DATA, *([padding.PKCS1v15(), hashes.SHA256()] if kind == KeyType.RSA else []))


def travel(key, kind):
    kek = secret(KEK)
    blob = output("WrapKey", mechanism(KWP), kek, key)
    copy = unwrap(mechanism(KWP), kek, blob, kind, **STORED)
    assert info(copy) == info(key)
    check(copy)


def weierstrass():
    for curve in WEIERSTRASS:
        travel(generate(M.EC_KEY_PAIR_GEN, EC_PARAMS=parameters(curve)), KeyType.EC)
        own, explicit = ec.generate_private_key(curve), parameters(curve, "explicit")
        value = big(own.private_numbers().private_value)
        assert info(create(KeyType.EC, EC_PARAMS=explicit, VALUE=value)) == spki(own)
        expect("a scalar of zero", VALUE_INVALID, create, KeyType.EC, EC_PARAMS=explicit, VALUE=b"\0")
        other = explicit[:-4] + bytes([explicit[-4] ^ 2]) + explicit[-3:]
        expect("another order", CURVE_NOT_SUPPORTED, create, KeyType.EC, EC_PARAMS=other, VALUE=value)


def rfc8410():
    for outside, name, kind, generator in RFC8410:
        own, named = outside.generate(), bytes([0x13, len(name)]) + name
        travel(generate(generator, EC_PARAMS=named), kind)
        assert info(unwrap(mechanism(KWP), secret(KEK), kwp(pkcs8(own)), kind)) == spki(own)
        # Programs for SoftHSM know only this type.
        key = create(EDWARDS, EC_PARAMS=named, VALUE=own.private_bytes_raw())
        assert info(key) == spki(own)
        expect("no key", WRAPPED_KEY_INVALID, unwrap, mechanism(KWP), secret(KEK), kwp(KEK), kind)
    generate(M.EC_EDWARDS_KEY_PAIR_GEN, EC_PARAMS=b"\x13\x0acurve25519")


def rsa_shapes():
    for bits, exponent in (2049, 3), (2050, 2**40 + 1):
        key = generate(M.RSA_PKCS_KEY_PAIR_GEN, MODULUS_BITS=bits, PUBLIC_EXPONENT=big(exponent))
        public = serialization.load_der_public_key(info(key))
        assert (public.key_size, public.public_numbers().e) == (bits, exponent)
    own = rsa.generate_private_key(65537, 2100)
    d = own.private_numbers().d
    public = {"MODULUS": big(own.public_key().public_numbers().n), "PUBLIC_EXPONENT": big(65537)}
    assert info(create(KeyType.RSA, PRIVATE_EXPONENT=big(d), **public)) == spki(own)
    expect("another exponent", VALUE_INVALID, create, KeyType.RSA, PRIVATE_EXPONENT=big(d + 2), **public)
    expect("another prime", VALUE_INVALID, create, KeyType.RSA, PRIVATE_EXPONENT=big(d), PRIME_1=b"\7", **public)


def secrets():
    how, kind, kek = mechanism(M.SHA256_HMAC), KeyType.SHA256_HMAC, secret(KEK)
    secret(LONG, KeyType.GENERIC_SECRET, **STORED)
    unwrap(mechanism(KWP), kek, kwp(LONG), kind, CLASS=ObjectClass.SECRET_KEY, **STORED)
    for generator in M.GENERIC_SECRET_KEY_GEN, 0x4005:
        key = new("GenerateKey", mechanism(generator), KEY_TYPE=kind, VALUE_LEN=32, EXTRACTABLE=True)
        value = keywrap.aes_key_unwrap_with_padding(KEK, output("WrapKey", mechanism(KWP), kek, key))
        assert use("Sign", how, key, DATA) == hmac.digest(value, DATA, "sha256")
        assert read(key, "KEY_TYPE") == structure(kind)


def odd_agreement():
    check(pair(M.EC_KEY_PAIR_GEN, 521)[1])


def find(kind):
    handles = (ctypes.c_ulong * 200)()
    call("FindObjectsInit", SESSION, *template(CLASS=kind, **STORED))
    [count] = numbers(1, "FindObjects", SESSION, handles, 200)
    call("FindObjectsFinal", SESSION)
    assert count
    return handles[:count]


def search():
    """A key is found by the template that has created it, although it is stored in another form."""
    own, curve = ed25519.Ed25519PrivateKey.generate().public_key(), ec.SECP256R1()
    point = ec.generate_private_key(curve).public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    modulus = big(rsa.generate_private_key(65537, 2048).public_key().public_numbers().n)
    keys = [
        {"KEY_TYPE": EDWARDS, "EC_PARAMS": b"\x13\x0cedwards25519", "EC_POINT": own.public_bytes_raw()},
        {"KEY_TYPE": KeyType.RSA, "MODULUS": b"\0" + modulus, "PUBLIC_EXPONENT": b"\0\1\0\1"},
    ]
    explicit = {"KEY_TYPE": KeyType.EC, "EC_PARAMS": parameters(curve, "explicit"), "EC_POINT": point}
    for is_stored, key in [(False, key) for key in keys] + [(True, key) for key in keys + [explicit]]:
        key, handles = {"CLASS": ObjectClass.PUBLIC_KEY, "TOKEN": is_stored, **key}, (ctypes.c_ulong * 2)()
        created = new("CreateObject", **key)
        call("FindObjectsInit", SESSION, *template(**key))
        [count] = numbers(1, "FindObjects", SESSION, handles, 2)
        call("FindObjectsFinal", SESSION)
        assert handles[:count] == [created], key
        call("DestroyObject", SESSION, created)


def use_all():
    for key in find(ObjectClass.PRIVATE_KEY):
        check(key)
    for key in find(ObjectClass.SECRET_KEY):
        assert use("Sign", mechanism(M.SHA256_HMAC), key, DATA) == hmac.digest(LONG, DATA, "sha256")


for step in STEPS:
    globals()[step]()
assert not PROBLEMS, "\n".join(PROBLEMS)
