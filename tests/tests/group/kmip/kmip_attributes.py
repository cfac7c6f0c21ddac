"""Names, attributes, dates, Locate and ReKey in KMIP 1 and 2, by clients from `client add --kmip`."""
import hashlib
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

from kmip_wire import (
    Connection,
    Date,
    Enumeration,
    Interval,
    Long,
    T,
    aes,
    aes_key,
    custom,
    keyraft,
    name,
    payload,
    secret_data,
    usage,
)

import pkcs11

ECB = [T.CryptographicParameters(T.BlockCipherMode.ECB), T.Data(bytes(16))]
HOUR = 3600


def at(seconds):
    return Date(time.time() + seconds)


def unique():
    return os.urandom(8).hex()


def refused(c, reasons, *request):
    """`reasons` are those of KMIP 1 and 2. No message has a number for a name, or a term of PKCS#11."""
    message = c.refused(reasons.split()[-c.is_kmip_2], *request)
    assert not re.search(r"0x|CK[AMR]_", message), message
    return message


def creation(c, *attributes):
    return "Create", T.ObjectType.SymmetricKey, c.template(aes(), attributes)


def value(c, key, attribute):
    (found,) = c.get_attributes(key, attribute).value
    return found


def race(c, requests):
    """Sends the requests at the same time to all members, and returns how many have succeeded."""
    connections = [Connection("db", member % 3, c.version) for member in range(len(requests))]
    with ThreadPoolExecutor(len(requests)) as pool:
        results = pool.map(lambda connection, request: connection.batch(request)[0], connections, requests)
        return sum(result["ResultStatus"] == T.ResultStatus.Success for result in results)


def names(c):
    first, second = name(unique()), name(unique())
    assert race(c, [creation(c, first)] * 6) == 1
    [key] = c.locate(first)
    in_use = "InvalidField NonUniqueNameAttribute"
    refused(c, in_use, "Register", T.ObjectType.SecretData, c.template(first), secret_data(b"x"))
    others = [c.create(aes()) for _ in range(4)]
    refused(c, in_use, "AddAttribute", others[0], c.attribute(first))
    assert race(c, [("AddAttribute", other, c.attribute(second)) for other in others] + [creation(c, second)]) == 1
    refused(c, in_use, "ModifyAttribute", key, c.attribute(second))
    stranger = Connection("other", version=c.version)
    assert [stranger.create(aes(), first)] == stranger.locate(first)
    refused(stranger, "ItemNotFound ObjectNotFound", "Get", key)
    c.call("DeleteAttribute", key, c.reference("Name"))
    c.call("Destroy", c.create(aes(), first))
    uri = T.Name(first["NameValue"], T.NameType.URI)
    assert value(c, c.create(aes(), uri), "Name") == uri
    assert len({c.register(secret_data(b"x"), name("Secret Data")) for _ in range(2)}) == 2


def attributes(c):
    a, b, d = map(T.ObjectGroup, "abd")
    key = c.create(aes(), a, b, custom("x-n", 1), T.Description("new in 1.4"))

    def modify(old, index, new):
        return "ModifyAttribute", key, T.CurrentAttribute(old) if c.is_kmip_2 else None, c.attribute(new, index)

    c.call("DeleteAttribute", key, T.CurrentAttribute(a) if c.is_kmip_2 else c.reference("Object Group"))
    refused(c, "ItemNotFound AttributeInstanceNotFound", *modify(a, 0, d))
    c.call(*modify(b, 1, d))
    c.call("AddAttribute", key, c.attribute(b))
    assert c.get_attributes(key, "Object Group").value == (b, d)
    if c.is_kmip_2:
        refused(c, "MultiValuedAttribute", "SetAttribute", key, c.attribute(a))
        for comment in map(T.Comment, "12"):
            c.call("SetAttribute", key, c.attribute(comment))
            assert value(c, key, "Comment") == comment
    # Together these exceed what an object can store.
    for letter in "abcd":
        c.call("ModifyAttribute", key, c.attribute(custom("x-n", letter * 30_000)))
    assert value(c, key, "x-n") == custom("x-n", "d" * 30_000)
    added = [custom(f"x-{n}", n) for n in range(9)]
    assert race(c, [("AddAttribute", key, c.attribute(each)) for each in added]) == 9
    assert set(added) <= set(c.get_attributes(key).value)
    c.call("DeleteAttribute", key, c.reference("x-n"))
    listed = c.call("GetAttributeList", key).value
    assert [listed.count(c.reference(text)) for text in ["x-n", "x-1", "Object Group", "Digest"]] == [0, 1, 1, 1]
    assert "Description" not in Connection("db", version=(1, 0)).get_attributes(key)
    refused(c, "InvalidField AttributeNotFound", "ModifyAttribute", key, c.attribute(custom("x-n", 1)))
    for fixed in [T.State.Active, T.CryptographicLength(128), T.InitialDate(at(0)), T.OriginalCreationDate(at(9))]:
        refused(c, "PermissionDenied AttributeReadOnly", "ModifyAttribute", key, c.attribute(fixed))
    refused(c, "PermissionDenied AttributeReadOnly", "DeleteAttribute", key, c.reference("Initial Date"))

    assert value(c, key, "Fresh").value
    digest = value(c, key, "Digest")
    assert digest["DigestValue"].value == hashlib.sha256(c.material(key)).digest()
    assert not value(c, key, "Fresh").value
    assert value(c, key, "Original Creation Date").value == value(c, key, "Initial Date").value
    c.call("ModifyAttribute", key, c.attribute(T.Sensitive(True)))
    refused(c, "Sensitive", "Get", key)
    refused(c, "PermissionDenied AttributeReadOnly", "ModifyAttribute", key, c.attribute(T.Sensitive(False)))
    assert value(c, key, "Digest") == digest
    c.call("ModifyAttribute", key, c.attribute(T.Extractable(False)))
    assert "Digest" not in c.get_attributes(key, "Digest")


def dates(c, module):
    wrong_state, label = "PermissionDenied WrongKeyLifecycleState", unique()
    key = c.create(aes(), name(label), T.ActivationDate(at(HOUR)), T.DeactivationDate(at(2 * HOUR)))

    def encrypts():
        works = "Data" in c.batch(("Encrypt", key, ECB))[0]
        try:
            module.get_key(label=label).encrypt(bytes(16), mechanism=pkcs11.Mechanism.AES_ECB)
        except pkcs11.PKCS11Error:
            return works, False
        return works, True

    assert encrypts() == (False, False)
    for tag, state, works in [(T.ActivationDate, T.State.Active, True), (T.DeactivationDate, T.State.Deactivated, False)]:
        date = at(2)
        c.call("ModifyAttribute", key, c.attribute(tag(date)))
        while time.time() < date:
            time.sleep(0.1)
        assert encrypts() == (works, works) and c.locate(name(label), state) == [key]
        assert value(c, key, "Last Change Date").value >= date
        refused(c, wrong_state, "ModifyAttribute", key, c.attribute(tag(at(HOUR))))
    c.call("Decrypt", key, ECB)
    c.call("Destroy", key)
    for date, works, fails in [(T.ProcessStartDate(at(HOUR)), "Encrypt", "Decrypt"),
                               (T.ProtectStopDate(at(-1)), "Decrypt", "Encrypt")]:
        key = c.create(aes(), T.ActivationDate(at(-HOUR)), date)
        c.call(works, key, ECB)
        assert "Date" in refused(c, wrong_state, fails, key, ECB)
    refused(c, wrong_state, "ModifyAttribute", key, c.attribute(T.ProtectStopDate(at(HOUR))))


def limits_and_check(c):
    key = c.create(aes(), T.ActivationDate(at(-1)), T.UsageLimits(T.UsageLimitsTotal(Long(50)), T.UsageLimitsUnit.Byte))
    assert race(c, [("Encrypt", key, ECB)] * 6) == 3
    assert c.call("Check", key, T.UsageLimitsCount(Long(2)), usage("Encrypt")).value == (key,)
    refused(c, "PermissionDenied UsageLimitExceeded", "Check", key, T.UsageLimitsCount(Long(3)))
    refused(c, "PermissionDenied AttributeReadOnly", "DeleteAttribute", key, c.reference("Usage Limits"))
    refused(c, "PermissionDenied IncompatibleCryptographicUsageMask", "MAC", key, T.Data(b"x"))
    results = c.batch(creation(c), ("Check", usage("Sign")), ("Get",), header=[T.BatchErrorContinuationOption.Continue])
    assert ["ResultReason" in result for result in results] == [False, True, True]
    assert c.call("ObtainLease", key)["LeaseTime"] == value(c, key, "Lease Time")


def locate(c):
    group, data = T.ObjectGroup(unique()), T.ApplicationData("tape")
    key = c.create(aes()[:2], usage("Encrypt", "Export"), group,
                   T.ApplicationSpecificInformation(T.ApplicationNamespace("LIBRARY-LTO"), data))
    secret = c.register(secret_data(b"secret"), group, usage("Verify"))
    blob = T.OpaqueObject(T.OpaqueDataType(Enumeration(0x8000_0001)), T.OpaqueDataValue(b"opaque"))
    opaque = c.register(blob, group)
    assert c.call("Get", opaque).value == (T.ObjectType.OpaqueData, opaque, blob)
    private, public = c.create_pair([T.CryptographicAlgorithm.EC, T.CryptographicLength(256)], [], [])
    assert c.locate(T.Link(T.LinkedObjectIdentifier(public.value))) == [private]
    for wanted, expected in [
        ([T.InitialDate(at(-HOUR)), T.InitialDate(at(HOUR))], [opaque, secret, key]),
        ([T.InitialDate(at(-2 * HOUR)), T.InitialDate(at(-HOUR))], []),
        (T.OperationPolicyName("default"), [opaque, secret, key]),
        (T.ApplicationSpecificInformation(data), [key]),
        (usage("Export"), [key]),
        (usage("Verify"), [secret]),
        (T.ObjectType.SecretData, [secret]),
        (T.ObjectType.OpaqueData, [opaque]),
        (T.Digest(T.DigestValue(hashlib.sha256(b"secret").digest())), [secret]),
        (T.Fresh(True), [secret, key]),
        (secret, [secret]),
    ]:
        assert c.locate(group, wanted) == expected, wanted
    assert c.call("Locate", T.MaximumItems(1), T.OffsetItems(1), c.attributes(group)).value == (T.LocatedItems(3), secret)
    newest = c.locate(group)[0]
    assert c.call("Locate", T.MaximumItems(1), c.attributes(group)).value == (T.LocatedItems(3), newest)
    assert c.call("Locate", T.MaximumItems(1))["LocatedItems"].value == len(c.locate())
    refused(c, "FeatureNotSupported UnsupportedAttribute", "Locate", c.attributes(T.ArchiveDate(at(0))))
    refused(c, "FeatureNotSupported", "Locate", T.ObjectGroupMember.GroupMemberDefault)
    refused(c, "InvalidField", "Locate", c.attributes(T.ObjectGroup(5)))


def rekey(c):
    label, start = name(unique()), at(-HOUR)
    old = c.register(aes_key(bytes(32)), label, usage("Encrypt"), custom("x-a", "b"), T.ActivationDate(start),
                     T.DeactivationDate(Date(start + 5 * HOUR)))
    _, rekeyed, fetched = map(payload, c.batch(("Locate", c.attributes(label)), ("ReKey",), ("Get",)))
    new = rekeyed["UniqueIdentifier"]
    assert c.material(old) == bytes(32) != fetched["KeyMaterial"].value == c.material(new)
    assert c.locate(label) == [new] == c.locate(label, custom("x-a", "b"), T.State.Active, T.ActivationDate(start))
    for key, kind, other in [(old, T.LinkType.ReplacementObjectLink, new), (new, T.LinkType.ReplacedObjectLink, old)]:
        assert value(c, key, "Link") == T.Link(kind, T.LinkedObjectIdentifier(other.value))
    later = c.call("ReKey", new, T.Offset(Interval(HOUR)))["UniqueIdentifier"]
    initial, begins, ends = (value(c, later, f"{kind} Date").value for kind in ["Initial", "Activation", "Deactivation"])
    assert (begins - initial, ends - begins, value(c, later, "State")) == (HOUR, 5 * HOUR, T.State.PreActive)
    keyraft("key", "protect", later.value, "--partition", "db")
    refused(c, "PermissionDenied", "ReKey", later)
    assert c.locate(label) == [later] and len(c.material(later)) == 32
    sensitive = c.call("ReKey", c.create(aes(), T.Extractable(False)))["UniqueIdentifier"]
    refused(c, "NotExtractable", "Get", sensitive)


def fields(c):
    harmless = (*creation(c, T.ObjectType.SymmetricKey), T.ProtectionStorageMasks(T.ProtectionStorageMask(1)))
    _, fetched = map(payload, c.batch(harmless, ("Get", T.UniqueIdentifier(Enumeration(1)), T.KeyWrapType.NotWrapped)))
    key = fetched["UniqueIdentifier"]
    refused(c, "InvalidMessage", "Destroy", key, key)
    (undone,) = c.batch(("Destroy", key), ("Query",), header=[T.BatchErrorContinuationOption.Undo])
    assert undone["ResultReason"] == T.ResultReason.FeatureNotSupported and c.material(key)
    assert "Derive Key" in refused(c, "OperationNotSupported", "DeriveKey")
    refused(c, "InvalidField", *creation(c, T.ObjectGroup(5)))
    refused(c, "InvalidField InvalidAttributeValue", *creation(c, name("n" * 5000)))
    refused(c, "InvalidField", "Register", T.ObjectType.SecretData, secret_data(bytes(70_000)))
    refused(c, "InvalidField InvalidAttributeValue", "Register", T.ObjectType.SymmetricKey, c.template(aes(256)),
            aes_key(bytes(16)))


def defaults(c):
    """They apply to an open connection, and only to new keys. Nobody else gets a readable key, or its digest."""
    readable = c.create(aes())
    keyraft("client", "set", "db", "--keys", "protected")
    refused(c, "NotExtractable", "Get", c.create(aes()))
    assert c.material(readable) and c.material(c.register(aes_key(bytes(16)))) == bytes(16)
    neighbour = Connection("neighbour")
    refused(neighbour, "PermissionDenied", "Get", readable)
    assert "Digest" not in neighbour.get_attributes(readable, "Digest")
    refused(neighbour, "FeatureNotSupported", "Locate", neighbour.attributes(value(c, readable, "Digest")))
    keyraft("client", "grant", "client:neighbour", "--partition", "db", "--role", "officer")
    assert "belongs to client:db" in refused(neighbour, "PermissionDenied", "ReKey", readable)


keyraft("client", "add", "neighbour", "--partition", "db", "--out", "neighbour")
keyraft("client", "set", "neighbour", "--login", "certificate")
os.environ["KEYRAFT_CONFIG"] = os.path.abspath("neighbour/client.toml")
with pkcs11.lib(os.environ["KMIP_MODULE"]).get_token(token_label="db").open(user_pin="unused") as session:
    for member, version in [(1, (1, 4)), (2, (2, 1))]:
        db = Connection("db", member, version)
        for check in [names, attributes, limits_and_check, locate, rekey, fields]:
            check(db)
        dates(db, session)
defaults(db)
