"""One start of a database that keeps its master keys in the group, and only their identifiers on its disk.

Arguments: `start`, or `rotate` to register a new master key first, and the members, each of which must return all keys.
"""
import os
import sys
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from kmip_wire import Connection, T, aes, aes_key

ROWS, NONCE, DISK = b"the rows of a year", bytes(12), Path("tables")

# Like mongod, it does not start with an expired certificate of its own.
own = x509.load_pem_x509_certificate(Path("db/certificate.pem").read_bytes())
assert own.not_valid_before_utc <= datetime.now(UTC) <= own.not_valid_after_utc, "its certificate is not valid"
connections = [Connection("db", int(member), (1, 0), host="kmip.example.com") for member in sys.argv[2:]]

if sys.argv[1] == "rotate":
    value = os.urandom(32)
    key = connections[0].register(aes_key(value), aes())
    connections[0].call("Activate", key)
    DISK.mkdir(exist_ok=True)
    with (DISK / key.value).open("xb") as table:
        table.write(AESGCM(value).encrypt(NONCE, ROWS, None))

tables = list(DISK.iterdir())
for connection in connections:
    for table in tables:
        key = T.UniqueIdentifier(table.name)
        assert connection.get_attributes(key, "State")["State"] == T.State.Active
        assert AESGCM(connection.material(key)).decrypt(NONCE, table.read_bytes(), None) == ROWS
print(len(tables))
