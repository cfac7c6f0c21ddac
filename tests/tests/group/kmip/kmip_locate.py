"""Locate finds by every attribute what GetAttributes shows, with one call to the member. Argument: the metrics port."""
import http.client
import subprocess
import sys
import time

from kmip_wire import (
    Connection,
    Date,
    Enumeration,
    Long,
    T,
    aes,
    aes_key,
    custom,
    keyraft,
    name,
    secret_data,
    usage,
)

ACCEPTED = """UniqueIdentifier ShortUniqueIdentifier State Digest LeaseTime InitialDate LastChangeDate CompromiseDate
    CompromiseOccurrenceDate RevocationReason CertificateSubjectCN CertificateIssuerOU AlwaysSensitive NeverExtractable
    ObjectType CryptographicAlgorithm CryptographicLength CryptographicUsageMask CertificateType CertificateLength Fresh
    RandomNumberGenerator KeyFormatType OpaqueDataType OperationPolicyName ActivationDate ProcessStartDate ProtectStopDate
    DeactivationDate OriginalCreationDate Sensitive Extractable Name UsageLimits ContactInformation Description Comment
    PKCS12FriendlyName Attribute ObjectGroup ApplicationSpecificInformation CryptographicParameters Link AlternativeName
    NISTKeyType"""
REFUSED = [T.CryptographicDomainParameters, T.ProtectionStorageMask]
NOW, YEAR = int(time.time()), 365 * 86400
db = Connection("db", version=(2, 1))


def calls() -> float:
    metrics = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]))
    metrics.request("GET", "/metrics")
    lines = metrics.getresponse().read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("keyraft_operations_total{"))


def contains(actual, wanted) -> bool:
    if actual.tag != wanted.tag:
        return False
    if isinstance(wanted.value, tuple):
        return all(any(contains(field, part) for field in actual.value) for part in wanted.value)
    if wanted.tag == T.CryptographicUsageMask:
        return actual.value & wanted.value == wanted.value
    return actual.value == wanted.value


def create_objects() -> None:
    plain = [db.create(aes(128 + n % 2 * 128), T.ObjectGroup(f"group-{n % 3}"), custom("x-n", n)) for n in range(8)]
    db.register(aes_key(bytes(range(32))), name("registered"), usage("Encrypt"), T.ActivationDate(Date(NOW - YEAR)))
    db.register(secret_data(b"secret"), T.PKCS12FriendlyName("friend"), T.ObjectGroup("group-1"))
    db.register(T.OpaqueObject(T.OpaqueDataType(Enumeration(0x80000000)), T.OpaqueDataValue(b"opaque")))
    command = "openssl req -x509 -newkey ed25519 -noenc -keyout unused.pem -outform DER -subj /OU=a/OU=b/CN=c"
    der = subprocess.run(command.split(), check=True, capture_output=True).stdout
    db.register(T.Certificate(T.CertificateType.X509, T.CertificateValue(der)))
    db.create_pair([T.CryptographicAlgorithm.EC, T.CryptographicLength(256)], [], [])
    db.create(
        aes(), name("rich"), T.ContactInformation("ann"), T.Description("text"), T.Comment("remark"),
        T.ActivationDate(Date(NOW + YEAR)), T.ProcessStartDate(Date(NOW + 2 * YEAR)),
        T.ProtectStopDate(Date(NOW + 3 * YEAR)), T.DeactivationDate(Date(NOW + 4 * YEAR)),
        T.UsageLimits(T.UsageLimitsTotal(Long(99)), T.UsageLimitsUnit.Byte), T.NISTKeyType(Enumeration(3)),
        T.ApplicationSpecificInformation(T.ApplicationNamespace("LIBRARY-LTO"), T.ApplicationData("tape")),
        T.CryptographicParameters(T.BlockCipherMode.GCM),
        T.AlternativeName(T.AlternativeNameValue("other"), T.AlternativeNameType.UninterpretedTextString),
        T.Link(T.LinkType.ParentLink, T.LinkedObjectIdentifier(plain[0].value)))
    db.call("Revoke", plain[1], T.RevocationReason(T.RevocationReasonCode.KeyCompromise),
            T.CompromiseOccurrenceDate(Date(NOW - 9)))
    db.call("Get", plain[2])


def search_by_all_attributes(client, left_out):
    """Returns the tags of the searches."""
    shown = {key: client.get_attributes(key).value + (key,) for key in client.locate()}
    whole = {field for fields in shown.values() for field in fields if field.tag not in REFUSED + left_out}
    links = {T.Link(part) for field in whole if field.tag == T.Link for part in field.value}
    for wanted in whole | links:
        expected = [key for key, fields in shown.items() if any(contains(field, wanted) for field in fields)]
        before = calls()
        assert (client.locate(wanted), calls() - before) == (expected, 1), (wanted, expected, calls() - before)
    return {field.tag for field in whole}


create_objects()
searched = search_by_all_attributes(db, [])
earlier = Connection("db")
everything, before = earlier.locate(), calls()
assert (earlier.locate(T.OperationPolicyName("default")), calls() - before) == (everything, 1)
missing = [text for text in ACCEPTED.split() if T[text] not in searched | {T.OperationPolicyName}]
assert not missing, missing

# Keys that KMIP has never touched, and a client to which the keys of the first one look sensitive.
keyraft("key", "create", "aes:192", "--label", "foreign", "--partition", "db")
keyraft("key", "create", "ec:p384", "--label", "pair", "--partition", "db")
keyraft("client", "add", "peer", "--kmip", "--partition", "db", "--out", "peer")
search_by_all_attributes(Connection("peer", version=(2, 1)), [T.Fresh, T.Digest])
db.refused("FeatureNotSupported", "Locate", db.attributes(T.Fresh(True)))

# The index follows a change, and a search stops at the newest match before it meets a key without the attribute.
key = db.create(aes(), T.Comment("first"))
db.call("SetAttribute", key, db.attribute(T.Comment("second")))
assert [db.locate(T.Comment(text)) for text in ["first", "second"]] == [[], [key]]
assert db.call("Locate", T.MaximumItems(1), db.attributes(T.Fresh(True))).value == (key,)
