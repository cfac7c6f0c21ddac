"""Uses a group's KMIP ports with PyKMIP, and the same keys with python-pkcs11 and the command line.

Arguments: the program, the module, the group's directory, the user's PIN, and the ports of the three members. The third
one presents kmip.pem. Results are verified with `cryptography`.
"""
import hashlib
import hmac
import json
import os
import socket
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pkcs11
from cryptography import x509
from cryptography.hazmat.primitives import hashes, keywrap, serialization as ser
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from kmip.core import enums as E, primitives as P, utils
from kmip.core.factories.attributes import AttributeFactory
from kmip.core.objects import TemplateAttribute
from kmip.pie import objects
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure

PROGRAM, MODULE, DIR, PIN = sys.argv[1:5]
PORTS = [int(port) for port in sys.argv[5:]]
os.chdir(DIR)
T, Op, Why, Alg, Use = E.Tags, E.Operation, E.ResultReason, E.CryptographicAlgorithm, E.CryptographicUsageMask
Type, Mode, SHA256 = E.AttributeType, E.BlockCipherMode, E.HashingAlgorithm.SHA_256
DATA = b"sixteen bytes .."
attribute = AttributeFactory().create_attribute


def keyraft(*arguments):
    command = [PROGRAM, "--config", "a/keyraft.toml", *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def connect(name="web", version=E.KMIPVersion.KMIP_1_4, member=0, pin=None, ca=None):
    return ProxyKmipClient(
        "127.0.0.1", PORTS[member], f"{name}/certificate.pem", f"{name}/key.pem", ca or f"{name}/authority.pem",
        username=pin and "anyone", password=pin, config_file="/dev/null", kmip_version=version)


# The reasons of KMIP 1 and 2, where they differ.
WRONG_STATE = Why.PERMISSION_DENIED, Why.WRONG_KEY_LIFECYCLE_STATE
WRONG_USAGE = Why.PERMISSION_DENIED, Why.INCOMPATIBLE_CRYPTOGRAPHIC_USAGE_MASK
NOT_FOUND = Why.ITEM_NOT_FOUND, Why.OBJECT_NOT_FOUND
UNSUPPORTED_MODE = Why.FEATURE_NOT_SUPPORTED, Why.UNSUPPORTED_CRYPTOGRAPHIC_PARAMETERS


def refused(reason, function, *arguments, **named):
    if isinstance(reason, tuple):
        reason = reason[function.__self__.kmip_version == E.KMIPVersion.KMIP_2_0]
    try:
        function(*arguments, **named)
    except KmipOperationFailure as failure:
        assert failure.reason == reason, failure
    else:
        raise AssertionError(f"no {reason}")


def raises(kind, function, *arguments, **named):
    try:
        function(*arguments, **named)
    except kind:
        return
    raise AssertionError(f"no {kind}")


def eventually(function):
    end = time.monotonic() + 20
    while True:
        try:
            return function()
        except (AssertionError, OSError, EOFError):
            if time.monotonic() > end:
                raise
            time.sleep(0.2)


# PyKMIP lacks AddAttribute and KMIP 2.1, and cannot decode a wrapped Key Value. Such requests are built from its primitives.
def encoded(item):
    stream = utils.BytearrayStream()
    item.write(stream)
    return bytes(stream.buffer)


def structure(tag, *items):
    body = b"".join(item if isinstance(item, bytes) else encoded(item) for item in items)
    return tag.value.to_bytes(3, "big") + b"\1" + len(body).to_bytes(4, "big") + body


def enum(tag, value):
    return P.Enumeration(type(value), value, tag)


def send(client, version, *operations):
    """The encoded response to a batch of (operation, fields of the payload)."""
    numbers = P.Integer(version[0], T.PROTOCOL_VERSION_MAJOR), P.Integer(version[1], T.PROTOCOL_VERSION_MINOR)
    count = P.Integer(len(operations), T.BATCH_COUNT)
    header = structure(T.REQUEST_HEADER, structure(T.PROTOCOL_VERSION, *numbers), count)
    items = [structure(T.BATCH_ITEM, enum(T.OPERATION, operation), structure(T.REQUEST_PAYLOAD, *fields))
             for operation, fields in operations]
    client.proxy.protocol.write(structure(T.REQUEST_MESSAGE, header, *items))
    response = bytes(client.proxy.protocol.read().buffer)
    assert structure(T.PROTOCOL_VERSION, *numbers) in response
    assert response.count(encoded(enum(T.RESULT_STATUS, E.ResultStatus.SUCCESS))) == len(items), response
    return response


def values(client, uid, *names):
    found = client.get_attributes(uid, list(names) or None)[1]
    return {item.attribute_name.value: getattr(item.attribute_value, "value", None) for item in found}


def active(client, managed):
    uid = client.register(managed)
    client.activate(uid)
    return uid


def life_cycle(client, name, session):
    key = client.create(Alg.AES, 256, name=name)
    cbc = {"block_cipher_mode": Mode.CBC, "padding_method": E.PaddingMethod.PKCS5, "random_iv": True}
    in_module = session.get_key(label=name)
    assert client.locate(attributes=[attribute(Type.NAME, name)]) == [key]
    found = values(client, key)
    assert (found["State"], found["Cryptographic Length"]) == (E.State.PRE_ACTIVE, 256), found
    assert found["Cryptographic Usage Mask"] == 12 and not in_module[pkcs11.Attribute.WRAP]
    refused(WRONG_STATE, client.encrypt, DATA, key, cbc)
    client.activate(key)
    refused(WRONG_STATE, client.activate, key)
    refused(WRONG_STATE, client.destroy, key)
    refused(Why.NOT_EXTRACTABLE, client.get, key)
    ciphertext, iv = client.encrypt(DATA, key, cbc)
    assert client.encrypt(DATA, key, cbc)[1] != iv
    assert in_module.encrypt(DATA, mechanism_param=iv) == ciphertext

    client.revoke(E.RevocationReasonCode.SUPERSEDED, key)
    assert values(client, key, "State") == {"State": E.State.DEACTIVATED}
    refused(WRONG_STATE, client.encrypt, DATA, key, cbc)
    raises(pkcs11.PKCS11Error, in_module.encrypt, DATA, mechanism_param=iv)
    assert client.decrypt(ciphertext, key, cbc, iv) == DATA == in_module.decrypt(ciphertext, mechanism_param=iv)
    client.revoke(E.RevocationReasonCode.KEY_COMPROMISE, key, "stolen", 1000)
    assert client.locate(attributes=[attribute(Type.STATE, E.State.COMPROMISED)]) == [key]
    refused(WRONG_STATE, client.activate, key)
    client.destroy(key)
    refused(NOT_FOUND, client.get_attributes, key)
    assert not list(session.get_objects({pkcs11.Attribute.LABEL: name}))


def protected_keys(client, session):
    def created(label, protection):
        session.generate_key(pkcs11.KeyType.AES, 128, label=label, store=True, template={protection: False})
        return client.locate(attributes=[attribute(Type.NAME, label)])[0]

    key = created("unmodifiable", pkcs11.Attribute.MODIFIABLE)
    client.revoke(E.RevocationReasonCode.KEY_COMPROMISE, key)
    assert values(client, key, "State") == {"State": E.State.COMPROMISED}
    key = created("undestroyable", pkcs11.Attribute.DESTROYABLE)
    refused(Why.PERMISSION_DENIED, client.revoke, E.RevocationReasonCode.KEY_COMPROMISE, key)
    assert values(client, key, "State") == {"State": E.State.ACTIVE}


def post_quantum_key(client):
    keyraft("key", "create", "ml-dsa:44", "--label", "quantum")
    [private], [public] = (
        client.locate(attributes=[attribute(Type.NAME, "quantum"), attribute(Type.OBJECT_TYPE, kind)])
        for kind in (E.ObjectType.PRIVATE_KEY, E.ObjectType.PUBLIC_KEY))
    signature = client.sign(DATA, private)
    assert len(signature) == 2420 and client.signature_verify(DATA, signature, public) == E.ValidityIndicator.VALID


def symmetric_keys(client):
    value = os.urandom(32)
    uses = [Use.ENCRYPT, Use.DECRYPT, Use.WRAP_KEY]
    key = active(client, objects.SymmetricKey(Alg.AES, 256, value, uses))
    for mode, reference in [(Mode.CBC, modes.CBC(DATA)), (Mode.CTR, modes.CTR(DATA)), (Mode.ECB, modes.ECB())]:
        expected = Cipher(algorithms.AES(value), reference).encryptor().update(DATA)
        assert client.encrypt(DATA, key, {"block_cipher_mode": mode}, DATA)[0] == expected
    sealed = AESGCM(value).encrypt(DATA[:12], DATA, b"context")
    common = [P.TextString(key, T.UNIQUE_IDENTIFIER),
              structure(T.CRYPTOGRAPHIC_PARAMETERS, enum(T.BLOCK_CIPHER_MODE, Mode.GCM)),
              P.ByteString(DATA[:12], T.IV_COUNTER_NONCE),
              P.ByteString(b"context", T.AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA)]
    plain = encoded(P.ByteString(DATA, T.DATA))
    parts = encoded(P.ByteString(sealed[:16], T.DATA)) + encoded(P.ByteString(sealed[16:], T.AUTHENTICATED_ENCRYPTION_TAG))
    assert parts in send(client, (2, 1), (Op.ENCRYPT, [*common, plain]))
    assert plain in send(client, (2, 1), (Op.DECRYPT, [*common, parts]))
    assert sealed in send(client, (1, 2), (Op.ENCRYPT, [*common, plain]))
    refused(Why.CRYPTOGRAPHIC_FAILURE, client.decrypt, sealed, key, {"block_cipher_mode": Mode.GCM}, DATA[:12])
    refused(UNSUPPORTED_MODE, client.encrypt, DATA, key, {"block_cipher_mode": Mode.XTS})
    refused(WRONG_USAGE, client.mac, DATA, key, Alg.AES)

    def create(*more):
        size = [attribute(Type.CRYPTOGRAPHIC_ALGORITHM, Alg.AES), attribute(Type.CRYPTOGRAPHIC_LENGTH, 128)]
        return client.proxy.create(E.ObjectType.SYMMETRIC_KEY, TemplateAttribute(attributes=[*size, *more])).uuid

    def unwrapped(uid):
        mode = structure(T.CRYPTOGRAPHIC_PARAMETERS, enum(T.BLOCK_CIPHER_MODE, Mode.NIST_KEY_WRAP))
        wrapping = structure(T.KEY_WRAPPING_SPECIFICATION, enum(T.WRAPPING_METHOD, E.WrappingMethod.ENCRYPT),
                             structure(T.ENCRYPTION_KEY_INFORMATION, P.TextString(key, T.UNIQUE_IDENTIFIER), mode),
                             enum(T.ENCODING_OPTION, E.EncodingOption.NO_ENCODING))
        response = send(client, (1, 4), (Op.GET, [P.TextString(uid, T.UNIQUE_IDENTIFIER), wrapping]))
        header = encoded(P.ByteString(bytes(24), T.KEY_VALUE))[:8]
        return keywrap.aes_key_unwrap(value, response.split(header)[1][:24])

    readable = create(attribute(Type.SENSITIVE, False))
    assert unwrapped(readable) == client.get(readable).value
    raises(AssertionError, unwrapped, create())
    if client.kmip_version == E.KMIPVersion.KMIP_1_4:
        sensitive = create(attribute(Type.EXTRACTABLE, True))
        refused(Why.SENSITIVE, client.get, sensitive)
        assert len(unwrapped(sensitive)) == 16

    mac = active(client, objects.SymmetricKey(Alg.HMAC_SHA384, 256, value, [Use.MAC_GENERATE]))
    assert client.mac(DATA, mac)[1] == hmac.digest(value, DATA, "sha384")
    assert client.mac(DATA, mac, Alg.HMAC_SHA256)[1] == hmac.digest(value, DATA, "sha256")


def key_pairs(client):
    public, private = client.create_key_pair(
        Alg.ECDSA, 256, public_usage_mask=[Use.VERIFY], private_usage_mask=[Use.SIGN])
    client.activate(public)
    client.activate(private)
    scheme = {"digital_signature_algorithm": E.DigitalSignatureAlgorithm.ECDSA_WITH_SHA256}
    signature = client.sign(DATA, private, scheme)
    ser.load_der_public_key(client.get(public).value).verify(signature, DATA, ec.ECDSA(hashes.SHA256()))
    assert client.signature_verify(DATA, signature, public, scheme) == E.ValidityIndicator.VALID
    assert client.signature_verify(b"other", signature, public, scheme) == E.ValidityIndicator.INVALID
    refused(Why.NOT_EXTRACTABLE, client.get, private)

    der = RSA.private_bytes(ser.Encoding.DER, ser.PrivateFormat.PKCS8, ser.NoEncryption())
    private = active(client, objects.PrivateKey(Alg.RSA, 2048, der, E.KeyFormatType.PKCS_8, [Use.SIGN, Use.DECRYPT]))
    pkcs1 = RSA.public_key().public_bytes(ser.Encoding.DER, ser.PublicFormat.PKCS1)
    public = active(client, objects.PublicKey(Alg.RSA, 2048, pkcs1, E.KeyFormatType.PKCS_1, [Use.ENCRYPT]))
    assert client.get(public).value == pkcs1
    pss = padding.PSS(padding.MGF1(hashes.SHA256()), 32)
    for method, reference in [(E.PaddingMethod.PSS, pss), (E.PaddingMethod.PKCS1v15, padding.PKCS1v15())]:
        signature = client.sign(DATA, private, {"padding_method": method, "hashing_algorithm": SHA256})
        RSA.public_key().verify(signature, DATA, reference, hashes.SHA256())
    digested = [P.TextString(private, T.UNIQUE_IDENTIFIER), P.ByteString(hashlib.sha256(DATA).digest(), T.DIGESTED_DATA),
                structure(T.CRYPTOGRAPHIC_PARAMETERS, enum(T.PADDING_METHOD, E.PaddingMethod.PKCS1v15))]
    assert signature in send(client, (2, 1), (Op.SIGN, digested))
    oaep = {"padding_method": E.PaddingMethod.OAEP, "hashing_algorithm": SHA256}
    ciphertext = client.encrypt(DATA, public, oaep)[0]
    assert RSA.decrypt(ciphertext, padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)) == DATA
    assert client.decrypt(ciphertext, private, oaep) == DATA


def other_objects(client):
    secret = client.get(client.register(objects.SecretData(DATA, E.SecretDataType.SEED)))
    assert (secret.value, secret.data_type) == (DATA, E.SecretDataType.SEED)
    der = x509.load_pem_x509_certificate(Path("kmip.pem").read_bytes()).public_bytes(ser.Encoding.DER)
    assert client.get(client.register(objects.X509Certificate(der))).value == der
    opaque = client.register(objects.OpaqueObject(DATA, E.OpaqueDataType.NONE))
    assert client.get(opaque).value == DATA and "Digest" in client.get_attribute_list(opaque)
    # PyKMIP can decode all that it gets unasked, of every type of object.
    assert all("State" in values(client, uid) for uid in client.locate())
    refused(Why.FEATURE_NOT_SUPPORTED, client.create, Alg.TRIPLE_DES, 168)
    assert len(client.proxy.query(query_functions=[E.QueryFunction.QUERY_OPERATIONS]).operations) == (
        28 if client.kmip_version == E.KMIPVersion.KMIP_2_0 else 26)
    versions = [(version.major, version.minor) for version in client.proxy.discover_versions().protocol_versions]
    assert versions[:3] == [(2, 1), (2, 0), (1, 4)]


def attributes_and_batches(client, session):
    # The second and third operation refer to the key of the first.
    size = structure(T.ATTRIBUTES, enum(T.CRYPTOGRAPHIC_ALGORITHM, Alg.AES), P.Integer(128, T.CRYPTOGRAPHIC_LENGTH))
    name = structure(T.NAME, P.TextString("batch", T.NAME_VALUE), enum(T.NAME_TYPE, E.NameType.UNINTERPRETED_TEXT_STRING))
    send(client, (2, 1), (Op.CREATE, [enum(T.OBJECT_TYPE, E.ObjectType.SYMMETRIC_KEY), size]),
         (Op.ADD_ATTRIBUTE, [structure(T.NEW_ATTRIBUTE, name)]), (Op.ACTIVATE, []))
    [key] = client.locate(attributes=[attribute(Type.NAME, "batch")])
    session.get_key(label="batch").encrypt(DATA, mechanism_param=DATA)

    def add(member):
        with connect(member=member) as other:
            field = structure(T.ATTRIBUTE, P.TextString(f"x-{member}", T.ATTRIBUTE_NAME), P.TextString("v", T.ATTRIBUTE_VALUE))
            assert field in send(other, (1, 4), (Op.ADD_ATTRIBUTE, [P.TextString(key, T.UNIQUE_IDENTIFIER), field]))

    # Neither of two simultaneous changes is lost.
    with ThreadPoolExecutor() as pool:
        list(pool.map(add, [0, 1]))
    assert values(client, key, "x-0", "x-1") == {"x-0": "v", "x-1": "v"}
    everything = client.locate()
    assert everything[0] == key and client.locate(maximum_items=2, offset_items=1) == everything[1:3]

    keyraft("key", "create", "ed25519", "--label", "cli")
    both = [attribute(Type.NAME, "cli"), attribute(Type.OBJECT_TYPE, E.ObjectType.PRIVATE_KEY)]
    [key] = client.locate(attributes=both)
    in_module = session.get_key(pkcs11.ObjectClass.PRIVATE_KEY, label="cli")
    assert client.sign(DATA, key) == in_module.sign(DATA, mechanism=pkcs11.Mechanism.EDDSA)
    return key


def records(who, action):
    lines = [json.loads(line) for line in keyraft("audit", "export").splitlines()]
    return [record for record in lines if (record["who"], record["action"]) == (who, action)]


def is_disconnected(client):
    raises((EOFError, OSError), client.proxy.discover_versions)


def surplus_connection_is_refused():
    """A connection that has just been opened does not give way yet."""
    with connect("db"), connect("db") as surplus:
        is_disconnected(surplus)


def simultaneous_uses_are_spread(key):
    def sign(_):
        with connect() as client:
            for _ in range(10):
                client.sign(DATA, key)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(sign, range(4)))
    assert len({record.get("executed_by") for record in records("client:web", "sign")}) > 1


def logins_and_limits(key):
    keyraft("client", "add", "db", "--out", "db")
    # This waits until the member has applied the change, in case it is not the primary.
    keyraft("client", "list")
    with connect("db") as client:
        # More than would lock the client if they counted as wrong PINs.
        for _ in range(11):
            refused(Why.AUTHENTICATION_NOT_SUCCESSFUL, client.sign, DATA, key)
    with connect("db", pin="wrong") as client:
        for _ in range(11):
            refused(Why.AUTHENTICATION_NOT_SUCCESSFUL, client.sign, DATA, key)
    keyraft("option", "set", "audit_uses", "true")
    keyraft("client", "quota", "set", "db", "--objects", "1", "--connections", "1")
    # The member counts the connection and records the uses only after it has applied both changes.
    keyraft("client", "list")
    eventually(lambda: simultaneous_uses_are_spread(key))
    eventually(surplus_connection_is_refused)
    # Meanwhile the member notices that both are closed.
    keyraft("client", "list")
    with connect("db", pin=PIN) as client:
        for _ in range(30):
            client.sign(DATA, key)
        client.create(Alg.AES, 128)
        refused(Why.GENERAL_FAILURE, client.create, Alg.AES, 128)
        logins = [record["outcome"] for record in records("client:db", "login") if record["outcome"] in ("refused", "ok")]
        assert logins == ["refused", "ok"], logins
        signed = [record for record in records("client:db", "sign") if record["outcome"] == "ok"]
        assert len(signed) >= 30 and {record.get("executed_by") for record in signed} == {None}, signed
        # At the quota, the idle connection gives way.
        with connect("db", pin=PIN) as second:
            second.sign(DATA, key)
            is_disconnected(client)
            keyraft("client", "remove", "db")
            eventually(lambda: is_disconnected(second))
    with connect("db", pin=PIN) as client:
        is_disconnected(client)


def certificates(key):
    keyraft("operator", "add", "ann", "--out", "ann")
    # The name of a client with another key, and a certificate that has nothing to do with the group.
    keyraft("client", "add", "db", "--out", "new-db")
    os.mkdir("stranger")
    os.link("kmip.pem", "stranger/certificate.pem")
    os.link("kmip-key.pem", "stranger/key.pem")
    for name in ["ann", "db", "stranger"]:
        with connect(name, ca="web/authority.pem") as client:
            is_disconnected(client)
    context = ssl.create_default_context(cafile="web/authority.pem")

    def is_closed_after(data):
        plain = socket.create_connection(("127.0.0.1", PORTS[0]), 10)
        with context.wrap_socket(plain, server_hostname="member.keyraft.internal") as stream:
            try:
                stream.sendall(data)
                assert stream.recv(1) == b""
            except (ConnectionError, ssl.SSLError):
                pass

    is_closed_after(structure(T.REQUEST_MESSAGE))
    context.load_cert_chain("web/certificate.pem", "web/key.pem")
    is_closed_after(b"\x42\x00\x78\x01\xff\xff\xff\xf8")

    # A new CA changes what the member presents, but neither a client's access nor a configured certificate.
    keyraft("smk", "rotate", "--wait")

    def sign_with_new_authority():
        authority = keyraft("client", "authority")
        assert authority.split("END")[0] != Path("web/authority.pem").read_text().split("END")[0]
        Path("authority.pem").write_text(authority)
        with connect(ca="authority.pem") as client:
            client.sign(DATA, key)

    eventually(sign_with_new_authority)
    with connect(member=2, ca="kmip.pem") as client:
        client.sign(DATA, key)


RSA = rsa.generate_private_key(65537, 2048)
os.environ["KEYRAFT_CONFIG"] = os.path.abspath("web/client.toml")
with pkcs11.lib(MODULE).get_token().open(rw=True, user_pin=PIN) as module:
    for index, kmip_version in enumerate([E.KMIPVersion.KMIP_1_4, E.KMIPVersion.KMIP_2_0]):
        with connect(version=kmip_version, member=index) as web:
            life_cycle(web, kmip_version.name, module)
            symmetric_keys(web)
            key_pairs(web)
            other_objects(web)
    with connect() as web:
        protected_keys(web, module)
        post_quantum_key(web)
        signing_key = attributes_and_batches(web, module)
logins_and_limits(signing_key)
certificates(signing_key)
