"""Destroyed objects, the names in certificates, and Log."""
import json
import subprocess
import time
from pathlib import Path

from kmip_wire import Connection, Enumeration, T, aes, keyraft, name, secret_data

db, second, stranger = Connection("db", 0, (2, 1)), Connection("db", 1, (2, 1)), Connection("other", 1, (2, 1))
EARLIER = {"ItemNotFound": Connection("db", 1), "ObjectNotFound": Connection("db", 1, (2, 0))}


def destroyed_objects() -> None:
    key, secret = db.create(aes(), name("old")), db.register(secret_data(b"secret"))
    opaque = db.register(T.OpaqueObject(T.OpaqueDataType(Enumeration(0x80000000)), T.OpaqueDataValue(b"opaque")))
    db.refused("NonUniqueNameAttribute", "AddAttribute", key, db.attribute(name("old")))
    db.refused("AttributeSingleValued", "AddAttribute", key, db.attribute(name("second")))
    db.call("Revoke", secret, T.RevocationReason(T.RevocationReasonCode.KeyCompromise))
    began = int(time.time())
    db.call("Destroy", key)
    db.call("Destroy", secret)
    keyraft("key", "delete", opaque.value, "--partition", "db", "--yes")
    for gone, *expected in [
        (key, T.State.Destroyed, T.ObjectType.SymmetricKey),
        (secret, T.State.DestroyedCompromised, T.ObjectType.SecretData),
        (opaque, T.State.Destroyed, T.ObjectType.OpaqueData),
    ]:
        for connection in [db, second, *EARLIER.values()]:
            assert list(connection.get_attributes(gone, "State", "Name", "Object Type").value) == expected
        assert began <= second.get_attributes(gone)["DestroyDate"].value <= time.time()
    assert db.reference("Destroy Date") in db.call("GetAttributeList", key).value
    for operation in ["Get", "Activate", "Destroy", "ReKey", "MAC"]:
        second.refused("ObjectDestroyed", operation, key)
    second.refused("ObjectDestroyed", "GetAttributes", key, db.reference("Name"))
    for reason, connection in EARLIER.items():
        for operation in ["Get", "GetAttributes", "GetAttributeList", "Destroy"]:
            assert "was destroyed" in connection.refused(reason, operation, key)
    assert "destroyed" not in stranger.refused("ObjectNotFound", "GetAttributes", key, db.reference("State"))
    db.refused("ObjectNotFound", "GetAttributes", T.UniqueIdentifier("999999"), db.reference("State"))
    assert [db.create(aes(), name("old"))] == db.locate()


def certificate_names() -> None:
    # These masks make OpenSSL write a UTF8String, a BMPString and a TeletexString.
    for mask in ["utf8only", "pkix", "nombstr"]:
        Path("request.cnf").write_text(f"[req]\nstring_mask = {mask}\ndistinguished_name = name\n[name]\n")
        command = "openssl req -x509 -config request.cnf -newkey ed25519 -noenc -keyout unused.pem -outform DER -utf8"
        command += f" -subj /OU=a/OU=b/CN=Zürich-{mask}"
        der = subprocess.run(command.split(), check=True, capture_output=True).stdout
        certificate = db.register(T.Certificate(T.CertificateType.X509, T.CertificateValue(der)))
        found, common = db.get_attributes(certificate), T.CertificateSubjectCN(f"Zürich-{mask}")
        assert found.all("CertificateSubjectCN") == [common] and "CertificateSubjectO" not in found, found
        assert [unit.value for unit in found.all("CertificateIssuerOU")] == ["a", "b"]
        assert db.locate(common) == [certificate]
        db.refused("AttributeReadOnly", "SetAttribute", certificate, db.attribute(T.CertificateSubjectCN("other")))
        assert all("CertificateSubjectCN" not in each.get_attributes(certificate) for each in EARLIER.values())


def log() -> None:
    text = 'tape "7" is full\n{"action": "forged"}'
    assert db.call("Log", T.LogMessage(text)).value == ()
    assert "512 bytes" in db.refused("InvalidField", "Log", T.LogMessage("x" * 513))
    lines = [line for file in Path("a").glob("**/audit/*.jsonl") for line in file.read_text().splitlines()]
    (record,) = [json.loads(line) for line in lines if "client message" in line]
    assert (record["who"], record["partition"], record["detail"]) == ("client:db", "db", text), record


destroyed_objects()
certificate_names()
log()
