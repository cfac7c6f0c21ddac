"""Register and Get of wrapped keys, compared with pyca/cryptography, and the Digest of sensitive keys."""
import ctypes
import hashlib
import os
import struct
import subprocess
from pathlib import Path
from unittest import TestCase

from cryptography.hazmat.primitives import hashes, keywrap
from cryptography.hazmat.primitives import serialization as ser
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from kmip_wire import (
    Connection,
    Date,
    Field,
    T,
    aes,
    aes_key,
    key_block,
    keyraft,
    name,
    usage,
)

import pkcs11

keyraft("client", "add", "neighbour", "--partition", "db", "--role", "officer", "--out", "neighbour")
keyraft("client", "set", "neighbour", "--login", "certificate")
db, neighbour, stranger = (Connection(client, 1, (2, 1)) for client in ["db", "neighbour", "other"])
ACTIVE, BARE = T.ActivationDate(Date(1)), T.EncodingOption.NoEncoding
AES, HMAC = T.CryptographicAlgorithm.AES, T.CryptographicAlgorithm.HMAC_SHA256
KW, KWP = T.BlockCipherMode.NISTKeyWrap, T.BlockCipherMode.AESKeyWrapPadding
KEK, VALUE = bytes(range(32)), bytes(range(100, 132))
WRAPPED = keywrap.aes_key_wrap(KEK, VALUE)
ENCODED = keywrap.aes_key_wrap(KEK, bytes(T.KeyValue(T.KeyMaterial(VALUE))))
A, KMIP_ATTRIBUTES = pkcs11.Attribute, 0xCB520002
TEMPLATE = {A.CLASS: pkcs11.ObjectClass.SECRET_KEY, A.KEY_TYPE: pkcs11.KeyType.AES, A.VALUE: KEK, A.TOKEN: True}
TRUSTED_PAIR = rsa.generate_private_key(65537, 2048)
kek = db.register(aes_key(KEK), usage("WrapKey", "UnwrapKey"), ACTIVE, T.CryptographicParameters(KW))


def by(key: Field, parameter: Field | None = KW, encoding: Field | None = BARE) -> list:
    information = T.EncryptionKeyInformation(key, parameter and T.CryptographicParameters(parameter))
    return [T.WrappingMethod.Encrypt, information, encoding]


def symmetric(wrapped: bytes | Field, wrapping: list, *described: Field) -> Field:
    block = T.KeyBlock(T.KeyFormatType.Raw, T.KeyValue(wrapped), described or aes()[:2], T.KeyWrappingData(wrapping))
    return T.SymmetricKey(block)


def refused(reason: str, key: Field, *attributes: Field, client: Connection = db) -> str:
    before = client.locate()
    message = client.refused(reason, "Register", T.ObjectType.SymmetricKey, db.template(attributes), key)
    assert client.locate() == before
    return message


def get(key: Field, wrapping: list | None = None) -> bytes:
    return db.call("Get", key, wrapping and T.KeyWrappingSpecification(wrapping))["KeyValue"].value


def digest(key: Field, client: Connection = db) -> bytes | None:
    found = client.get_attributes(key, "Digest").all("DigestValue")
    assert (client.reference("Digest") in client.call("GetAttributeList", key).value) == bool(found)
    assert client.get_attributes(key).all("DigestValue") == found
    return found[0].value if found else None


def with_aes() -> None:
    key = db.register(symmetric(WRAPPED, by(kek)), name("wrapped"), usage("Encrypt"), ACTIVE)
    assert db.call("Get", key)["SymmetricKey"] == symmetric(WRAPPED, by(kek), AES, T.CryptographicLength(256))
    assert get(key, by(kek, KWP)) == keywrap.aes_key_wrap_with_padding(KEK, VALUE)
    db.refused("Sensitive", "Get", key, T.KeyWrapType.NotWrapped)
    neighbour.refused("PermissionDenied", "Get", key)
    block = [T.CryptographicParameters(T.BlockCipherMode.ECB), T.Data(bytes(16))]
    assert db.call("Encrypt", key, block)["Data"] == db.call("Encrypt", db.register(aes_key(VALUE), ACTIVE), block)["Data"]
    db.refused("IncompatibleCryptographicUsageMask", "Decrypt", key, block)
    refused("NonUniqueNameAttribute", symmetric(WRAPPED, by(kek)), name("wrapped"))

    # A release gives the key to another client, and leaves it sensitive.
    keyraft("key", "release", key.value, "--partition", "db", "--to", "neighbour", "--yes")
    neighbour.refused("Sensitive", "Get", key, T.KeyWrapType.NotWrapped)
    assert (digest(key), digest(key, neighbour)) == (None, hashlib.sha256(VALUE).digest())

    assert get(db.register(symmetric(T.KeyMaterial(WRAPPED), by(kek, None)))) == WRAPPED
    db.refused("NotExtractable", "Get", db.register(symmetric(WRAPPED, by(kek)), T.Extractable(False)))


def wrong_requests() -> None:
    for damaged in [WRAPPED[::-1], WRAPPED[:-3], b"", ENCODED]:
        refused("CryptographicFailure", symmetric(damaged, by(kek)))
    refused("InvalidField", symmetric(bytes(20000), by(kek)))
    refused("InvalidAttributeValue", symmetric(WRAPPED, by(kek), AES, T.CryptographicLength(128)))
    refused("MissingData", symmetric(WRAPPED, by(kek), T.CryptographicLength(256)))
    refused("FeatureNotSupported", symmetric(WRAPPED, [*by(kek), T.MACSignature(b"unchecked")]))
    refused("WrappingObjectNotFound", symmetric(WRAPPED, by(kek)), client=stranger)
    only_wraps, inactive = db.register(aes_key(KEK), usage("WrapKey"), ACTIVE), db.register(aes_key(KEK))
    refused("IncompatibleCryptographicUsageMask", symmetric(WRAPPED, by(only_wraps)))
    refused("WrongKeyLifecycleState", symmetric(WRAPPED, by(inactive)))
    key = db.register(symmetric(WRAPPED, by(db.register(aes_key(KEK), usage("UnwrapKey"), ACTIVE))))
    assert "Key Wrapping Specification" in db.refused("IncompatibleCryptographicUsageMask", "Get", key)
    assert get(key, by(kek)) == WRAPPED
    db.call("Destroy", inactive)
    refused("WrappingObjectDestroyed", symmetric(WRAPPED, by(inactive)))


def with_pairs() -> None:
    """As p11kmip does, the requests name the public key, and no length."""
    pair, algorithm = rsa.generate_private_key(65537, 2048), T.CryptographicAlgorithm.RSA
    der = pair.public_key().public_bytes(ser.Encoding.DER, ser.PublicFormat.PKCS1)
    public = db.register(T.PublicKey(key_block("PKCS1", der, algorithm)), usage("WrapKey"), ACTIVE)
    refused("WrappingObjectNotFound", symmetric(bytes(256), by(public, T.PaddingMethod.OAEP)))
    for private, kind in [(pair, algorithm), (ec.generate_private_key(ec.SECP384R1()), T.CryptographicAlgorithm.EC)]:
        der = private.private_bytes(ser.Encoding.DER, ser.PrivateFormat.PKCS8, ser.NoEncryption())
        wrapped = T.KeyValue(keywrap.aes_key_wrap_with_padding(KEK, der))
        block = T.KeyBlock(T.KeyFormatType.PKCS8, wrapped, kind, T.KeyWrappingData(by(kek, KWP)))
        key = db.register(T.PrivateKey(block), usage("UnwrapKey", "Sign"), ACTIVE)
        assert db.call("Get", key)["CryptographicLength"].value == private.key_size
    signature = db.call("Sign", key, T.Data(b"data"))["SignatureData"].value
    private.public_key().verify(signature, b"data", ec.ECDSA(hashes.SHA384()))
    oaep = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)
    for method, scheme in [(T.PaddingMethod.OAEP, oaep), (T.PaddingMethod.PKCS1v15, padding.PKCS1v15())]:
        for value in [VALUE[:16], VALUE]:
            wrapped = pair.public_key().encrypt(value, scheme)
            key = db.register(symmetric(wrapped, by(public, method), AES))
            assert (pair.decrypt(get(key), scheme), digest(key)) == (value, hashlib.sha256(value).digest())
    refused("MissingData", symmetric(wrapped, by(public, method), HMAC))


def with_ttlv() -> None:
    readable, sensitive = db.register(aes_key(VALUE)), db.create(aes(), T.Sensitive(True))
    for wrapping in [by(kek, encoding=None), by(kek, encoding=T.EncodingOption.TTLVEncoding)]:
        assert get(readable, wrapping) == ENCODED
        key = db.register(symmetric(ENCODED, wrapping))
        assert (get(key), db.material(key, T.KeyWrapType.NotWrapped)) == (ENCODED, VALUE)
    neighbour.refused("PermissionDenied", "Get", readable, T.KeyWrappingSpecification(wrapping))
    db.refused("EncodingOptionError", "Get", sensitive, T.KeyWrappingSpecification(wrapping))
    for protection in [T.Sensitive(True), T.Extractable(False)]:
        refused("EncodingOptionError", symmetric(ENCODED, wrapping), protection)
        inner = bytes(T.KeyValue(T.KeyMaterial(VALUE), T.Attributes(protection)))
        refused("EncodingOptionError", symmetric(keywrap.aes_key_wrap(KEK, inner), wrapping))
    assert "No Encoding" in refused("EncodingOptionError", symmetric(WRAPPED, wrapping, *aes(128)[:2]))


def sensitive_key_stays_sensitive() -> None:
    wrapped = get(db.create(aes(), T.Sensitive(True)), by(kek))
    refused("PermissionDenied", symmetric(wrapped, by(kek)), T.Sensitive(False))
    assert "length" in refused("EncodingOptionError", symmetric(wrapped, by(kek, encoding=None)))
    refused("MissingData", symmetric(wrapped, by(kek, encoding=None), AES))
    copy = db.register(symmetric(wrapped, by(kek)))
    keyraft("key", "release", copy.value, "--partition", "db", "--to", "db", "--yes")
    db.refused("Sensitive", "Get", copy, T.KeyWrapType.NotWrapped)


def digests() -> None:
    for described, has_digest in [(aes(), True), *[([HMAC, T.CryptographicLength(n)], n == 512) for n in (512, 576)]]:
        key = db.create(described, T.Sensitive(True))
        expected = hashlib.sha256(keywrap.aes_key_unwrap(KEK, get(key, by(kek)))).digest() if has_digest else None
        assert [digest(key), digest(key, Connection("db")), digest(key, neighbour)] == [expected, expected, None]
    assert digest(db.create(aes(), T.Extractable(False))) is None


def restrictions_of_the_module(session: pkcs11.Session) -> None:
    true = ctypes.c_bool(True)
    demands = struct.pack("LPL", A.SENSITIVE, ctypes.addressof(true), 1)
    session.create_object({**TEMPLATE, A.LABEL: "strict", A.UNWRAP_TEMPLATE: demands})
    (strict,) = db.locate(name("strict"))
    for restricted in [strict, db.locate(name("trusted"))[0]]:
        assert "Extractable = false" in refused("PermissionDenied", symmetric(WRAPPED, by(restricted)))
        refused("PermissionDenied", symmetric(ENCODED, by(restricted, encoding=None)))
        key = db.register(symmetric(WRAPPED, by(restricted)), T.Extractable(False))
        assert digest(key) is None
        with TestCase().assertRaises(subprocess.CalledProcessError):
            keyraft("key", "release", key.value, "--partition", "db", "--to", "db", "--yes")
        db.refused("NotExtractable", "Get", key, T.KeyWrappingSpecification(by(kek)))

    wrapped = TRUSTED_PAIR.public_key().encrypt(VALUE, padding.PKCS1v15())
    der = TRUSTED_PAIR.private_bytes(ser.Encoding.DER, ser.PrivateFormat.PKCS8, ser.NoEncryption())
    private = db.register(T.PrivateKey(key_block("PKCS8", der, T.CryptographicAlgorithm.RSA)), ACTIVE)
    for half in [private, db.locate(name("trusted pair"))[0]]:
        assert "trusted" in refused("PermissionDenied", symmetric(wrapped, by(half, T.PaddingMethod.PKCS1v15)))

    key = neighbour.register(aes_key(VALUE), name("readable"))
    session.get_key(label="readable")[A.WRAP_WITH_TRUSTED] = True
    neighbour.refused("EncodingOptionError", "Get", key, T.KeyWrappingSpecification(by(kek, encoding=None)))

    key = neighbour.register(aes_key(VALUE), T.Sensitive(True), name("guarded"))
    assert digest(key, neighbour) == hashlib.sha256(VALUE).digest()
    guarded = session.get_key(label="guarded")
    with TestCase().assertRaises(pkcs11.AttributeReadOnly):
        guarded[KMIP_ATTRIBUTES] += bytes(T.KeyWrappingData(by(strict)))
    guarded[A.WRAP_WITH_TRUSTED] = True
    assert digest(key, neighbour) is None


for check in [with_aes, wrong_requests, with_pairs, with_ttlv, sensitive_key_stays_sensitive, digests]:
    check()
os.environ["KEYRAFT_CONFIG"] = os.path.abspath("neighbour/client.toml")
Path("officer-pin").write_text("officer-1234")
Path("officer-pin").chmod(0o600)
keyraft("pin", "set", "--role", "so", "--partition", "db", "--pin-file", "officer-pin")
token = pkcs11.lib(os.environ["KMIP_MODULE"]).get_token(token_label="db")
with token.open(rw=True, so_pin="officer-1234") as opened:
    opened.create_object({**TEMPLATE, A.LABEL: "trusted", A.PRIVATE: False, A.TRUSTED: True})
    opened.create_object({
        A.CLASS: pkcs11.ObjectClass.PUBLIC_KEY, A.KEY_TYPE: pkcs11.KeyType.RSA, A.TOKEN: True, A.LABEL: "trusted pair",
        A.MODULUS: TRUSTED_PAIR.public_key().public_numbers().n.to_bytes(256, "big"), A.PUBLIC_EXPONENT: b"\1\0\1",
        A.TRUSTED: True})
mapper = pkcs11.attributes.AttributeMapper()
for attribute in [A.UNWRAP_TEMPLATE, KMIP_ATTRIBUTES]:
    mapper.register_handler(attribute, bytes, bytes)
with token.open(rw=True, user_pin="unused", attribute_mapper=mapper) as opened:
    restrictions_of_the_module(opened)
