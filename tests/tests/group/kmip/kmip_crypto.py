"""Compares KMIP's cryptographic operations and key formats with those of `cryptography`, as the client "db"."""
import hashlib
import hmac
import os
import re

from cryptography.hazmat.decrepit.ciphers.modes import CFB, OFB
from cryptography.hazmat.primitives import cmac, hashes
from cryptography.hazmat.primitives import serialization as ser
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
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.padding import PKCS7
from kmip_wire import (
    Big,
    Connection,
    Date,
    Enumeration,
    Long,
    T,
    aes,
    aes_key,
    key_block,
    secret_data,
    usage,
)

Algorithm, Mode, Padding = T.CryptographicAlgorithm, T.BlockCipherMode, T.PaddingMethod
With, Curve, IV = T.CryptographicParameters, T.RecommendedCurve, T.IVCounterNonce
ACTIVE, DATA, SECRET, DER = T.ActivationDate(Date(1000)), os.urandom(33), os.urandom(32), ser.Encoding.DER
HASHES = ["SHA1", "SHA224", "SHA256", "SHA384", "SHA512", "SHA3_224", "SHA3_256", "SHA3_384", "SHA3_512"]
RSA = rsa.generate_private_key(65537, 2048)
old, db = Connection("db"), Connection("db", version=(2, 1))


def refused(reason, *request, naming="", by=db):
    message = by.refused(reason, *request)
    assert naming in message and not re.search("CK[A-Z]_|0x", message), message


def refused_object(reason, kind, managed, naming):
    refused(reason, "Register", getattr(T.ObjectType, kind), db.template(), managed, naming=naming)


def is_valid(*request):
    return {T.ValidityIndicator.Valid: True, T.ValidityIndicator.Invalid: False}[db.call(*request)["ValidityIndicator"]]


def private_der(key, form=ser.PrivateFormat.PKCS8):
    return key.private_bytes(DER, form, ser.NoEncryption())


def public_der(key, form=ser.PublicFormat.SubjectPublicKeyInfo):
    return key.public_key().public_bytes(DER, form)


def register_pair(key):
    return (db.register(T.PrivateKey(key_block("PKCS8", private_der(key))), usage("Sign", "Decrypt"), ACTIVE),
            db.register(T.PublicKey(key_block("X509", public_der(key))), usage("Verify"), ACTIVE))


def links_of_copies():
    """A client that follows the link of one copy must not destroy the half of another."""
    key = ec.generate_private_key(ec.SECP256R1())
    for pair in [register_pair(key), register_pair(key)]:
        for half, other in [pair, reversed(pair)]:
            (link,) = db.get_attributes(half, "Link").value
            assert T.LinkedObjectIdentifier(other.value) in link.value, (half, link)


def block_modes():
    key, iv = db.register(aes_key(SECRET), usage("Encrypt", "Decrypt"), ACTIVE), os.urandom(16)
    for mode in [modes.ECB(), modes.CBC(iv), modes.CTR(iv), CFB(iv), OFB(iv)]:
        pads = mode.name in ("ECB", "CBC")
        fields = [key, With(getattr(Mode, mode.name), Padding.PKCS5 if pads else None), IV(iv)]
        for data in [b"", DATA[:16], DATA]:
            padder = PKCS7(128).padder()
            padded = padder.update(data) + padder.finalize() if pads else data
            expected = Cipher(algorithms.AES(SECRET), mode).encryptor().update(padded)
            assert db.call("Encrypt", fields, T.Data(data))["Data"].value == expected, mode
            assert db.call("Decrypt", fields, T.Data(expected))["Data"].value == data, mode
    for block in [bytes(16), b"\x11" * 32, bytes(15) + b"\2"]:
        data = db.call("Encrypt", key, With(Mode.ECB), T.Data(block))["Data"]
        refused("CryptographicFailure", "Decrypt", key, With(Mode.ECB, Padding.PKCS5), data)
    # The longest data that is encrypted is also decrypted.
    for mode, less in [([Mode.GCM], 0), ([Mode.CBC, Padding.PKCS5], 0), ([Mode.ECB, Padding.PKCS5], 1)]:
        data = bytes(2**20 - less)
        assert db.call("Decrypt", With(mode), db.call("Encrypt", key, With(mode), T.Data(data)).value)["Data"].value == data
        refused("CryptographicFailure", "Encrypt", key, With(mode), T.Data(data + b"1"))
    for bits, tag_bytes in [(96, 12), (128, 16)]:
        gcm = With(Mode.GCM, T.IVLength(bits), T.TagLength(tag_bytes), T.CounterLength(32), T.InitialCounterValue(1))
        sealed = db.call("Encrypt", key, gcm, T.Data(DATA), T.InitIndicator(True), T.FinalIndicator(True))
        data, nonce, tag = (field.value for field in sealed.value[1:])
        assert len(nonce) * 8 == bits and data + tag == AESGCM(SECRET).encrypt(nonce, DATA, b"")[:33 + tag_bytes]
    encrypt = ("Encrypt", key, T.Data(DATA))
    refused("InvalidMessage", "Decrypt", key, With(Mode.CBC), T.Data(iv), naming="CBC")
    refused("InvalidField", *encrypt, With(Mode.CTR), IV(b"short"), naming="16 bytes")
    refused("GeneralFailure", *encrypt, With(Mode.GCM, T.TagLength(1)), naming="Tag Length")
    refused("FeatureNotSupported", *encrypt, With(Mode.XTS), naming="XTS", by=old)
    for fields in [Mode.XTS, [Mode.GCM, T.IVLength(64)], [Mode.CTR, T.InitialCounterValue(1)]]:
        refused("UnsupportedCryptographicParameters", *encrypt, With(fields))
    for other in [Algorithm.RSA, Algorithm.HMAC_SHA256]:
        refused("BadCryptographicParameters", *encrypt, With(Mode.GCM, other))


def signatures():
    curve = ec.generate_private_key(ec.SECP384R1())
    pairs = {RSA: register_pair(RSA), curve: register_pair(curve)}
    for text in HASHES:
        hashing, digest = getattr(hashes, text)(), hashlib.new(text.lower(), DATA).digest()
        pss = padding.PSS(padding.MGF1(hashing), len(digest))
        for key, method, reference in [(RSA, Padding.PSS, [pss, hashing]), (curve, None, [ec.ECDSA(hashing)]),
                                       (RSA, Padding.PKCS1v15, [padding.PKCS1v15(), hashing])]:
            (private, public), scheme = pairs[key], With(method, getattr(T.HashingAlgorithm, text))
            signature = T.SignatureData(key.sign(DATA, *reference))
            assert not is_valid("SignatureVerify", public, scheme, T.Data(b"other"), signature)
            for data in [T.Data(DATA), T.DigestedData(digest)]:
                assert is_valid("SignatureVerify", public, scheme, data, signature), scheme
                if text == "SHA1":
                    refused("UnsupportedCryptographicParameters", "Sign", private, scheme, data, naming="SHA-1")
                else:
                    key.public_key().verify(db.call("Sign", private, scheme, data)["SignatureData"].value, DATA, *reference)
    for salt, mask in [(0, "SHA256"), (20, "SHA1"), (222, "SHA256")]:
        signature = RSA.sign(DATA, padding.PSS(padding.MGF1(getattr(hashes, mask)()), salt), hashes.SHA256())
        for named, expected in [(None, True), (T.SaltLength(salt), True), (T.SaltLength(32), False)]:
            scheme = With(Padding.PSS, named, getattr(T.MaskGeneratorHashingAlgorithm, mask))
            assert is_valid("SignatureVerify", pairs[RSA][1], scheme, T.Data(DATA), T.SignatureData(signature)) == expected
    for _, public in pairs.values():
        for wrong in [b"", bytes(256), b"\xff" * 256, bytes(100_000)]:
            assert not is_valid("SignatureVerify", public, T.Data(DATA), T.SignatureData(wrong))


def macs():
    both = usage("MACGenerate", "MACVerify")
    block_key = db.register(aes_key(SECRET), both, ACTIVE)
    hmac_key = db.register(T.SymmetricKey(key_block("Raw", SECRET, Algorithm.HMAC_SHA3_256)), both, ACTIVE)
    reference = cmac.CMAC(algorithms.AES(SECRET))
    reference.update(DATA)
    cases = [([block_key], reference.finalize()), ([hmac_key], hmac.digest(SECRET, DATA, "sha3_256"))]
    cases += [([key, With(getattr(Algorithm, f"HMAC_{text}"))], hmac.digest(SECRET, DATA, text.lower()))
              for key in (block_key, hmac_key) for text in HASHES]
    for fields, mac in cases:
        assert db.call("MAC", fields, T.Data(DATA))["MACData"].value == mac, fields
        for given in [mac, mac[::-1], mac[:-1], b""]:
            assert is_valid("MACVerify", fields, T.Data(DATA), T.MACData(given)) == (given == mac), fields
    refused("UnsupportedCryptographicParameters", "MAC", hmac_key, With(Algorithm.AES), T.Data(DATA))
    for reason, attributes in [("BadCryptographicParameters", [both, ACTIVE, T.Sensitive(True)]),
                               ("IncompatibleCryptographicUsageMask", [usage("MACVerify"), ACTIVE]),
                               ("WrongKeyLifecycleState", [both])]:
        refused(reason, "MAC", db.register(aes_key(SECRET), attributes), With(Algorithm.HMAC_SHA256), T.Data(DATA))


def without_keys():
    for text in [*HASHES, "SHA512_224", "SHA512_256"]:
        digest = db.call("Hash", With(getattr(T.HashingAlgorithm, text)), T.Data(DATA))["Data"].value
        assert digest == hashlib.new(text.lower(), DATA).digest(), text
    refused("UnsupportedCryptographicParameters", "Hash", With(T.HashingAlgorithm.MD2), T.Data(DATA), naming="MD2")
    for length in [17, 65536]:
        first, second = (each.call("RNGRetrieve", T.DataLength(length))["Data"].value for each in (old, db))
        assert len(first) == len(second) == length and first != second
    for length in [-1, 0, 65537]:
        refused("InvalidField", "RNGRetrieve", T.DataLength(length), naming="Data Length")


def in_parts(operation, data, *fields, last=None):
    """The three responses, and all their Data."""
    first = db.call(operation, fields, T.Data(data[:17]), T.InitIndicator(True))
    second = db.call(operation, fields, T.Data(data[17:]), first["CorrelationValue"])
    responses = T.BatchItem(first, second, db.call(operation, last, first["CorrelationValue"], T.FinalIndicator(True)))
    refused("InvalidCorrelationValue", operation, first["CorrelationValue"], T.FinalIndicator(True))
    return responses, [each.value for each in responses.all("Data")]


def streaming():
    key = db.register(aes_key(SECRET), usage("Encrypt", "Decrypt", "MACGenerate", "MACVerify"), ACTIVE)
    gcm = [With(Mode.GCM, T.RandomIV(True)), T.AuthenticatedEncryptionAdditionalData(b"context")]
    sealed, parts = in_parts("Encrypt", DATA, key, gcm)
    (iv,), (tag,), ciphertext = sealed.all("IVCounterNonce"), sealed.all("AuthenticatedEncryptionTag"), b"".join(parts)
    assert list(map(len, parts)) == [16, 16, 1]
    assert ciphertext + tag.value == AESGCM(SECRET).encrypt(iv.value, DATA, b"context")
    assert in_parts("Decrypt", ciphertext, key, gcm, iv, last=tag)[1] == [b"", b"", DATA]
    for mode in [With(Mode.CBC, Padding.PKCS5), With(Mode.ECB, Padding.PKCS5), With(Mode.CTR)]:
        fields = [key, mode, IV(SECRET[:16])]
        assert b"".join(in_parts("Encrypt", DATA, fields)[1]) == db.call("Encrypt", fields, T.Data(DATA))["Data"].value
    assert in_parts("Hash", DATA, With(T.HashingAlgorithm.SHA256))[1] == [hashlib.sha256(DATA).digest()]
    for make, verify, field, (own, other) in [("MAC", "MACVerify", "MACData", (key, key)),
                                              ("Sign", "SignatureVerify", "SignatureData", register_pair(RSA))]:
        result = in_parts(make, DATA, own)[0][field]
        assert is_valid(verify, other, T.Data(DATA), result)
        assert in_parts(verify, DATA, other, last=result)[0]["ValidityIndicator"] == T.ValidityIndicator.Valid

    limit = T.UsageLimits(T.UsageLimitsTotal(Long(len(DATA))), T.UsageLimitsUnit.Byte)
    limited = db.register(aes_key(SECRET), usage("Encrypt"), limit, ACTIVE)
    assert list(map(len, in_parts("Encrypt", DATA, limited, gcm)[1])) == [0, 0, len(DATA)]
    refused("PermissionDenied", "Encrypt", limited, gcm, T.Data(b"1"), by=old)

    begun = [db.call("Encrypt", key, gcm, T.Data(b"1"), T.InitIndicator(True))["CorrelationValue"] for _ in range(5)]
    refused("InvalidCorrelationValue", "Encrypt", begun[0])
    refused("InvalidCorrelationValue", "Decrypt", begun[1])
    refused("InvalidField", "Encrypt", begun[1], naming="this connection", by=old)
    for each, changed in zip(begun[1:], [limited, iv, With(Mode.CTR)]):
        refused("InvalidField", "Encrypt", each, changed, naming="earlier parts")
    refused("CryptographicFailure", "Encrypt", begun[4], T.Data(bytes(2**20)), naming="1048576")
    refused("InvalidCorrelationValue", "Encrypt", begun[4], T.FinalIndicator(True))


def convert(kind, forms, *more):
    """Registers a key in each format, and gets it in all of them."""
    for form, material in forms.items():
        key = db.register(T[kind](key_block(form, material, *more)))
        for wanted in [*forms, None]:
            block = db.call("Get", key, wanted and getattr(T.KeyFormatType, wanted))["KeyBlock"]
            assert block.value[:2] == key_block(wanted or form, forms[wanted or form]).value, (form, wanted)
    refused("KeyFormatTypeNotSupported", "Get", key, T.KeyFormatType.TransparentDSAPublicKey, naming="DSA")


def rsa_formats():
    numbers = RSA.private_numbers()
    n, d, e = T.Modulus(Big(numbers.public_numbers.n)), T.PrivateExponent(Big(numbers.d)), T.PublicExponent(Big(65537))
    primes = [T.P(Big(numbers.p)), T.Q(Big(numbers.q))]
    crt = [T.PrimeExponentP(Big(numbers.dmp1)), T.PrimeExponentQ(Big(numbers.dmq1)), T.CRTCoefficient(Big(numbers.iqmp))]
    pkcs1, transparent = private_der(RSA, ser.PrivateFormat.TraditionalOpenSSL), "TransparentRSAPrivateKey"
    convert("PrivateKey", {"PKCS1": pkcs1, "PKCS8": private_der(RSA), transparent: [n, d, e, primes, crt]})
    convert("PublicKey", {"PKCS1": public_der(RSA, ser.PublicFormat.PKCS1), "X509": public_der(RSA),
                          "TransparentRSAPublicKey": [n, e]}, Algorithm.RSA, T.CryptographicLength(2048))
    for form, material in [(transparent, [n, d]), (transparent, [n, e, primes]), ("PKCS8", pkcs1)]:
        der = db.material(db.register(T.PrivateKey(key_block(form, material))), T.KeyFormatType.PKCS8)
        assert public_der(ser.load_der_private_key(der, None)) == public_der(RSA)
    for material, field in [([n, e], "Private Exponent"), ([n, T.PrivateExponent(b"1")], "Big Integer"),
                            ([n, T.PrivateExponent(Big(numbers.d + 2)), e], "Key Material")]:
        refused_object("InvalidField", "PrivateKey", T.PrivateKey(key_block(transparent, material)), field)


def curve_formats():
    for reference, curve in [(ec.SECP256R1(), Curve.P_256), (ec.SECP521R1(), Curve.P_521),
                             (ec.SECP256K1(), Curve.SECP256K1), (ec.BrainpoolP256R1(), Curve.BRAINPOOLP256R1),
                             (ec.BrainpoolP384R1(), Curve.BRAINPOOLP384R1), (ec.BrainpoolP512R1(), Curve.BRAINPOOLP512R1)]:
        # Its first bytes are zero, and its first bit could be taken for a sign.
        scalar, families = 2**191 + 5, ["TransparentEC", "TransparentECDSA", "TransparentECDH"]
        key = ec.derive_private_key(scalar, reference)
        point, short = (T.QString(key.public_key().public_bytes(ser.Encoding.X962, form))
                        for form in (ser.PublicFormat.UncompressedPoint, ser.PublicFormat.CompressedPoint))
        convert("PublicKey", {"X509": public_der(key)} | {f"{each}PublicKey": [curve, point] for each in families})
        compressed = T.KeyCompressionType.ECPublicKeyTypeX962CompressedPrime
        public = db.register(T.PublicKey(key_block("TransparentECPublicKey", [curve, short], compressed)))
        assert db.material(public, T.KeyFormatType.X509) == public_der(key)
        refused("KeyCompressionTypeNotSupported", "Get", public, compressed)
        forms = {"PKCS8": private_der(key), "ECPrivateKey": private_der(key, ser.PrivateFormat.TraditionalOpenSSL)}
        convert("PrivateKey", forms | {f"{each}PrivateKey": [curve, T.D(Big(scalar))] for each in families})
        _, public = db.create_pair([Algorithm.ECDSA, T.CryptographicDomainParameters(curve)], [], [])
        assert ser.load_der_public_key(db.material(public)).curve.name == reference.name
    for kind, algorithm, curve in [(ed25519.Ed25519PrivateKey, Algorithm.Ed25519, None),
                                   (ed448.Ed448PrivateKey, Algorithm.Ed448, None),
                                   (x25519.X25519PrivateKey, Algorithm.ECDH, Curve(Enumeration(0x45))),
                                   (x448.X448PrivateKey, Algorithm.EC, Curve(Enumeration(0x46)))]:
        private, public = db.create_pair([algorithm, curve and T.CryptographicDomainParameters(curve)], [], [])
        key = ser.load_der_private_key(db.material(private), None)
        assert isinstance(key, kind) and public_der(key) == db.material(public)
        convert("PrivateKey", {"PKCS8": private_der(kind.generate())}, algorithm)


def secret_formats():
    forms = {"Raw": SECRET, "Opaque": SECRET, "TransparentSymmetricKey": T.Key(SECRET)}
    convert("SymmetricKey", forms, T.KeyCompressionType.ECPublicKeyTypeUncompressed, aes()[:2])
    convert("SymmetricKey", {"Opaque": SECRET * 4}, aes()[:2])
    for value in [SECRET[:16], SECRET * 4]:
        refused_object("InvalidField", "SymmetricKey", T.SymmetricKey(key_block("Raw", value, aes()[:2])), "Length")
    refused_object("InvalidField", "SecretData", secret_data(bytes(70_000)), "65536")
    value = T.KeyValue(T.KeyMaterial(SECRET), old.attributes(aes()))
    assert old.material(old.register(T.SymmetricKey(T.KeyBlock(T.KeyFormatType.Raw, value, aes()[:2])))) == SECRET


for check in [block_modes, signatures, macs, without_keys, streaming, rsa_formats, curve_formats, secret_formats]:
    check()
links_of_copies()
