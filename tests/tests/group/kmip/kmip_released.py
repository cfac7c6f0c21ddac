"""What a KMIP client has stored with a release: `record` stores it, and `check` expects it."""
import sys

from kmip_wire import Connection, Date, Enumeration, T, aes_key, custom, name, usage

KEY = bytes(range(32))
BLOB = T.OpaqueObject(T.OpaqueDataType(Enumeration(0x8000_0001)), T.OpaqueDataValue(b"opaque"))
KEPT = [name("master"), usage("Encrypt", "Export"), T.ActivationDate(Date(1)), T.ProtectStopDate(Date(2))]

db = Connection("db")
if sys.argv[1] == "record":
    key = db.register(aes_key(KEY), KEPT, custom("x-a", "deleted"), custom("x-a", "kept"))
    db.call("DeleteAttribute", key, db.reference("x-a"))
    db.register(BLOB, name("blob"))
else:
    [key] = db.locate(KEPT, T.State.Active)
    assert db.material(key) == KEY
    assert db.call("GetAttributes", key, db.reference("x-a")).value == (key, db.attribute(custom("x-a", "kept"), 1))
    db.refused("PermissionDenied", "Encrypt", key, T.CryptographicParameters(T.BlockCipherMode.ECB), T.Data(bytes(16)))
    assert db.call("Get", db.locate(name("blob")))["OpaqueObject"] == BLOB
    assert len(db.material(db.create(T.CryptographicAlgorithm.AES, T.CryptographicLength(128)))) == 16
