"""The requests of the products in docs/how-to/kmip.md, rebuilt from their sources or from published traces.

Each product is a client of its own. It stores its keys at one member, and fetches them at another, as after a restart.
Arguments: the products, by default all.
"""
import os
import ssl
import subprocess
import sys
import time
import traceback
from pathlib import Path

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from kmip.core import enums
from kmip.pie import objects
from kmip.pie.client import ProxyKmipClient
from kmip_wire import (
    Connection,
    Date,
    Enumeration,
    T,
    aes,
    aes_key,
    attributes_of,
    custom,
    key_block,
    keyraft,
    name,
    payload,
    port,
    protocol_version,
    secret_data,
    usage,
)

PRODUCTS = {}
SYMMETRIC = T.ObjectType.SymmetricKey
CBC = [T.BlockCipherMode.CBC, T.PaddingMethod.PKCS5, T.CryptographicAlgorithm.AES]
RSA = [T.CryptographicAlgorithm.RSA, T.CryptographicLength(2048)]
LIBKMIP_HEADER = [T.MaximumResponseSize(8192), T.TimeStamp(Date(time.time()))]
TLS_1_2 = ssl.TLSVersion.TLSv1_2


def product(version, csr=False, **options):
    """Declares a function that takes connections to two members. With `csr`, the product makes its own key."""
    def declare(requests):
        client = requests.__name__.replace("_", "-")

        def run():
            enroll(client, csr)
            requests(*(connect(client, member, version, **options) for member in (1, 2)))
        PRODUCTS[client] = run
    return declare


def enroll(client, csr):
    if csr:
        request = f"openssl req -new -newkey rsa:2048 -nodes -subj /O=Example/CN={client} -keyout own.key -out own.csr"
        subprocess.run(request.split(), check=True, capture_output=True)
    keyraft("client", "add", client, "--kmip", "--out", client, *(["--csr", "own.csr"] if csr else []))
    if csr:
        Path("own.key").rename(f"{client}/key.pem")


def connect(client, member, version, **options):
    # A member refuses a client that it does not know yet. A list of keys waits until it is up to date.
    keyraft("key", "list", member=member)
    return Connection(client, member, version, host="kmip.example.com", **options)


def pykmip(client, member):
    files = (f"{client}/{file}.pem" for file in ("certificate", "key", "authority"))
    return ProxyKmipClient("127.0.0.1", port(member), *files, ssl_version="PROTOCOL_TLSv1_2", config_file="/dev/null")


def query(functions):
    return "Query", [T.QueryFunction(Enumeration(number)) for number in functions]


def state(connection, key):
    return connection.get_attributes(key, "State")["State"]


def activate(connection, key):
    assert connection.call("Activate", key).value == (key,)
    return key


def destroy(connection, key):
    assert connection.call("Destroy", key).value == (key,)
    connection.refused("ObjectNotFound" if connection.is_kmip_2 else "ItemNotFound", "Get", key)


def revoke(connection, key):
    reason = T.RevocationReason(T.RevocationReasonCode.Unspecified, T.RevocationMessage("no longer needed"))
    connection.call("Revoke", key, reason)
    assert state(connection, key) == T.State.Deactivated


def raw_key(first, later, key):
    """The value of an AES-256 key, which both members return alike."""
    response = first.call("Get", key)
    value = response["KeyMaterial"].value
    assert len(value) == 32 and response.value == (SYMMETRIC, key, aes_key(value)), response
    assert later.call("Get", key) == response
    return value


def check_cbc(value, iv, plain, encrypted):
    missing = 16 - len(plain) % 16
    assert Cipher(algorithms.AES(value), modes.CBC(iv)).decryptor().update(encrypted) == plain + bytes([missing] * missing)


def compressed_key(value):
    """A key as Percona's libkmip sent it until April 2025."""
    form, *rest = aes_key(value)["KeyBlock"].value
    return T.SymmetricKey(T.KeyBlock(form, T.KeyCompressionType.ECPublicKeyTypeUncompressed, rest))


def locate_in_pages(connection, *attributes):
    found = []
    while True:
        page = connection.call("Locate", T.MaximumItems(16), T.OffsetItems(len(found)), connection.attributes(attributes))
        keys = page.all("UniqueIdentifier")
        assert len(keys) <= 16 and not set(keys) & set(found), page
        found += keys
        if not keys or T.LocatedItems(len(found)) in page.value:
            return found


def discover_1_4(connection):
    assert connection.call("DiscoverVersions", protocol_version(1, 4)).value == (protocol_version(1, 4),)


@product((1, 0), header=LIBKMIP_HEADER)
def percona_mongodb(first, later):
    # The second key is a rotation of the master key.
    for value in os.urandom(32), os.urandom(32):
        key = activate(first, first.register(aes_key(value), aes()))
        assert state(later, key) == T.State.Active
        assert raw_key(first, later, key) == value


@product((1, 4), header=LIBKMIP_HEADER)
def percona_mysql(first, later):
    assert locate_in_pages(first, SYMMETRIC) == []
    values = {name(f"INNODBKey-{number}"): os.urandom(32) for number in range(18)}
    for number, (label, value) in enumerate(values.items()):
        form, group = (aes_key, "mysql") if number % 2 else (compressed_key, "")
        activate(first, first.register(form(value), aes(), label, T.ObjectGroup(group)))
    secret = activate(first, first.register(secret_data(b"password"), name("secret"), T.ObjectGroup("")))

    keys = {later.get_attributes(key, "Name")["Name"]: key for key in locate_in_pages(later, SYMMETRIC)}
    assert {label: later.material(key) for label, key in keys.items()} == values
    assert len(locate_in_pages(later, SYMMETRIC, T.ObjectGroup("mysql"))) == 9
    assert locate_in_pages(later, T.ObjectType.SecretData) == [secret] and later.material(secret) == b"password"
    revoke(later, keys[label])
    destroy(later, keys[label])
    again = later.register(aes_key(value), aes(), label, T.ObjectGroup(""))
    assert first.locate(label) == [again]


def kmipclient(first, later):
    key = activate(first, first.create(aes(), name("created"), T.ObjectGroup("tests")))
    fetched, attributes = map(payload, later.batch(("Get", key), ("GetAttributes", key)))
    assert fetched["KeyMaterial"].value == raw_key(first, later, key)
    assert {name("created"), T.State.Active} <= set(attributes_of(attributes).value)
    assert locate_in_pages(later, SYMMETRIC, T.ObjectGroup("tests")) == [key]
    value = os.urandom(32)
    for managed in aes_key(value), secret_data(value):
        registered = activate(first, first.register(managed, name("registered")))
        assert later.material(registered) == value
        revoke(later, registered)
        destroy(later, registered)


@product((1, 4))
def kmipclient_1(first, later):
    kmipclient(first, later)


@product((2, 0))
def kmipclient_2(first, later):
    kmipclient(first, later)


@product((1, 4), header=LIBKMIP_HEADER)
def pg_tde(first, later):
    value, label = os.urandom(16), name("principal")
    assert locate_in_pages(first, SYMMETRIC, label) == []
    key = first.register(compressed_key(value), aes(128), label)
    # It refuses a name with two results, so a retry must not make a second key.
    later.refused("InvalidField", "Register", SYMMETRIC, later.template(aes(128), label), compressed_key(os.urandom(16)))
    assert locate_in_pages(later, SYMMETRIC, label) == [key]
    assert later.material(key) == value


@product((1, 0), header=LIBKMIP_HEADER)
def libkmip(first, later):
    key = first.create(aes())
    raw_key(first, later, key)
    destroy(later, key)


@product((1, 1), header=[T.MaximumResponseSize(280000)])
def mysql_okv(first, later):
    raw_key(first, later, activate(first, first.create(aes(), T.StorageStatusMask(1))))


@product((1, 2))
def mongodb_driver(first, later):
    value = os.urandom(96)
    seed = T.SecretData(T.SecretDataType.Seed, key_block("Raw", value))
    assert later.material(activate(first, first.register(seed, usage()))) == value
    delegated = activate(first, first.create(aes()))
    encrypted = first.call("Encrypt", delegated, T.CryptographicParameters(CBC, T.RandomIV(True)), T.Data(value))
    data, iv = encrypted["Data"], encrypted["IVCounterNonce"]
    check_cbc(later.material(delegated), iv.value, value, data.value)
    assert later.call("Decrypt", delegated, T.CryptographicParameters(CBC), data, iv)["Data"].value == value


@product((1, 4))
def scylladb(first, later):
    def search(connection, *namespace):
        wanted = connection.attributes(namespace, SYMMETRIC, aes(), T.State.Active)
        return connection.call("Locate", T.MaximumItems(1), wanted).all("UniqueIdentifier")

    assert {T.Operation.Locate, T.Operation.Get, SYMMETRIC} <= set(first.call(*query([1, 2])).value)
    assert search(first) == [], "it would adopt the key of another product"
    key = activate(first, first.create(aes(), custom("x-key-namespace", "one")))
    assert search(later) == search(later, custom("x-key-namespace", "one")) == [key]
    assert search(later, custom("x-key-namespace", "two")) == []
    results = later.batch(("Get", key, T.KeyFormatType.Raw), ("GetAttributes", key), header=[T.BatchOrderOption(True)])
    fetched, attributes = map(payload, results)
    assert fetched["KeyMaterial"].value == raw_key(first, later, key)
    assert set(aes()) <= set(attributes_of(attributes).value)


@product((1, 1), csr=True, tls=TLS_1_2)
def vcenter(first, later):
    assert protocol_version(1, 1) in first.call("DiscoverVersions").value
    assert first.call(*query([3]))["VendorIdentification"].value
    key = first.create(aes())
    assert first.get_attributes(key, "x-Vendor").value == ()
    texts = {"x-Product_Version": "7.0.3", "x-Vendor": "VMware, Inc.", "x-Product": "VMware vSphere"}
    added = [custom(*pair) for pair in texts.items()]
    results = first.batch(*(("AddAttribute", key, first.attribute(each)) for each in added))
    assert [attributes_of(payload(result))["Attribute"] for result in results] == added
    value = first.material(key)
    assert state(first, key) == T.State.PreActive
    assert state(later, activate(first, key)) == T.State.Active
    assert raw_key(first, later, key) == value
    assert set(later.get_attributes(key, *texts).value) == set(added)


@product((1, 2), csr=True, tls=TLS_1_2)
def idrac(first, later):
    """Only its enrolment is known. The requests show that the certificate works."""
    raw_key(first, later, first.create(aes()))


@product((1, 4))
def veeam(first, later):
    private, public = first.create_pair(RSA, [name("private"), usage("Decrypt")], [name("public"), usage("Encrypt")])
    activate(first, private)
    # It cannot decode attributes in a Key Value.
    (for_backup,), (for_restore,) = first.call("Get", public)["KeyValue"].value, later.call("Get", private)["KeyValue"].value
    encrypted = serialization.load_der_public_key(for_backup.value).encrypt(b"backup", padding.PKCS1v15())
    assert serialization.load_der_private_key(for_restore.value, None).decrypt(encrypted, padding.PKCS1v15()) == b"backup"


@product((1, 2))
def synology(first, later):
    assert {T.Operation.ModifyAttribute, T.ObjectType.SecretData} <= set(first.call(*query(range(1, 7))).value)
    value, provisional, volume = os.urandom(72), name(os.urandom(64).hex()), name("volume")
    assert first.locate(volume) == []
    key = first.register(secret_data(value), usage("Verify"), T.OperationPolicyName("default"), provisional)
    assert attributes_of(first.call("ModifyAttribute", key, first.attribute(volume))).value == (volume,)
    assert (later.locate(volume), later.locate(provisional)) == ([key], [])
    activate(first, key)
    assert {T.AttributeName("Name"), T.AttributeName("State")} <= set(later.call("GetAttributeList", key).value)
    assert set(later.get_attributes(key, "State", "Object Type").value) == {T.State.Active, T.ObjectType.SecretData}
    assert later.call("Get", key)["SecretData"] == secret_data(value)


@product((1, 2), tls=TLS_1_2)
def truenas(observer, _):
    secret = objects.SecretData(os.urandom(32).hex().encode(), enums.SecretDataType.PASSWORD, name="tank/data-1f2e3d4")
    with pykmip("truenas", 1) as first, pykmip("truenas", 2) as later:
        key = first.register(secret)
        first.activate(key)
        assert later.get(key) == secret
        later.revoke(enums.RevocationReasonCode.CESSATION_OF_OPERATION, key)
        later.destroy(key)
    assert observer.locate() == []


@product((1, 2), tls=TLS_1_2)
def barbican(observer, _):
    algorithm, value = enums.CryptographicAlgorithm, os.urandom(32)
    with pykmip("barbican", 1) as first, pykmip("barbican", 2) as later:
        keys = [first.create(algorithm.AES, 256), *first.create_key_pair(algorithm.RSA, 2048)]
        symmetric, public, private = map(later.get, keys)
        assert len(symmetric.value) == 32 and symmetric == first.get(keys[0])
        pair = serialization.load_der_private_key(private.value, None)
        assert pair.public_key() == serialization.load_der_public_key(public.value)
        certificate = objects.X509Certificate(observer.socket.getpeercert(binary_form=True))
        passphrase = objects.SecretData(value, enums.SecretDataType.PASSWORD)
        for secret in symmetric, public, private, certificate, passphrase, objects.OpaqueObject(value, enums.OpaqueDataType.NONE):
            keys.append(first.register(secret))
            assert later.get(keys[-1]) == secret
        for key in keys:
            later.destroy(key)
    assert observer.locate() == []


@product((1, 0), header=LIBKMIP_HEADER)
def ceph_rgw(first, later):
    keyraft("key", "create", "aes:256", "--label", "one", "--partition", "ceph-rgw", "--extractable", "--no-sensitive")
    created = first.create(aes(), name("two"))
    (one,), (two,) = later.locate(name("one")), later.locate(name("two"))
    assert two == created and raw_key(first, later, one) != raw_key(first, later, two)


@product((1, 4))
def ceph_csi(first, later):
    created = keyraft("key", "create", "aes:256", "--label", "csi", "--partition", "ceph-csi")
    key = T.UniqueIdentifier(str(created["objects"][0]["object"]))
    discover_1_4(first)
    parameters, plain, iv = T.CryptographicParameters(CBC), T.Data(b"passphrase"), T.IVCounterNonce(os.urandom(16))
    encrypted = first.call("Encrypt", key, parameters, plain, iv)["Data"]
    assert len(encrypted.value) == 16 and later.call("Decrypt", key, parameters, encrypted, iv)["Data"] == plain


@product((1, 4))
def rook(first, later):
    discover_1_4(first)
    # It declares 256 bits whatever it stores. The passphrase of a disk has 128 bytes.
    for value in os.urandom(32), os.urandom(128):
        key = first.register(T.SymmetricKey(key_block("Opaque", value, aes()[:2])), usage("Export"))
        assert later.call("Get", key)["SymmetricKey"]["KeyMaterial"].value == value
        destroy(later, key)


@product((1, 2))
def cascade(first, later):
    """Cascade itself cannot decode the EC key, because it expects the format Raw."""
    ecdsa = [T.CryptographicAlgorithm.ECDSA, T.CryptographicLength(256)]
    for label, common, method, verification in [
        ("rsa", RSA, T.PaddingMethod.PKCS1v15, [padding.PKCS1v15(), hashes.SHA256()]),
        ("ec", ecdsa, None, [ec.ECDSA(hashes.SHA256())]),
    ]:
        private, public = first.create_pair(common, [name(f"{label}-1"), usage("Sign")], [name(f"{label}-2"), usage("Verify")])
        verifier = serialization.load_der_public_key(first.material(public))
        activate(first, private)
        for key, renamed in (private, name(f"{label}-ksk-pri")), (public, name(f"{label}-ksk-pub")):
            first.call("ModifyAttribute", key, first.attribute(renamed))
            assert later.locate(renamed) == [key]
        parameters = T.CryptographicParameters(method, T.HashingAlgorithm.SHA256, common[0])
        signature = later.call("Sign", private, parameters, T.Data(b"records"))["SignatureData"]
        verifier.verify(signature.value, b"records", *verification)


@product((1, 4))
def vast(first, later):
    old = first.create(aes(), T.OperationPolicyName("default"))
    for attribute in name("group-1"), T.ObjectGroup("vast"), T.OperationPolicyName("default"):
        assert attributes_of(first.call("AddAttribute", old, first.attribute(attribute))).value == (attribute,)
    value = raw_key(first, later, activate(first, old))
    assert first.call("Check", old, usage("Encrypt", "Decrypt")).value == (old,)
    new = first.call("ReKey", old)["UniqueIdentifier"]
    assert later.locate(name("group-1")) == [new] and state(later, new) == T.State.Active
    assert raw_key(first, later, new) != value == later.material(old)


@product((1, 0))
def fortigate(first, later):
    def search(text):
        return later.call("Locate", T.MaximumItems(1), later.template(name(text))).all("UniqueIdentifier")

    one, two = (first.create(aes(), name(text)) for text in ("one", "two"))
    assert (search("one"), search("two"), search("three")) == ([one], [two], [])
    raw_key(first, later, one)


@product((1, 0))
def storage_array(first, later):
    """Get and GetAttributes use the result of Locate."""
    value, own = os.urandom(32), [custom("x-ResourceID", "pool"), custom("x-SystemID", "1")]
    first.register(secret_data(value), own)
    *_, fetched, attributes = map(payload, later.batch(
        query(range(1, 5)), ("Locate", later.attributes(own)), ("Get", T.KeyFormatType.Opaque),
        ("GetAttributes", later.reference("Initial Date"), later.reference("State"))))
    assert fetched["KeyMaterial"].value == value
    assert {each.tag for each in attributes_of(attributes).value} == {T.InitialDate, T.State}


failed = []
for each in sys.argv[1:] or PRODUCTS:
    try:
        PRODUCTS[each]()
    except Exception:  # noqa: BLE001 - one run shows all products that fail
        traceback.print_exc()
        failed.append(each)
assert not failed, failed
