"""Protection and approval rules cover the Names that KMIP clients select by, and not those that PyKMIP makes up."""
import subprocess

from kmip_wire import Connection, aes, aes_key, keyraft, name, secret_data

db = Connection("db")


def is_refused(action, *arguments):
    try:
        action(*arguments)
    except (AssertionError, subprocess.CalledProcessError):
        return True
    return False


def register_key(label):
    return db.register(aes_key(bytes(range(32))), aes()[2], name(label))


keyraft("key", "protect", f"id:{register_key('Symmetric Key').value}", "--partition", "db")
register_key("Symmetric Key")
keyraft("key", "create", "aes:256", "--label", "Private Key", "--protect", "--partition", "db")
assert is_refused(register_key, "Private Key")

keyraft("partition", "create", "other")
keyraft("client", "add", "rival", "--kmip", "--partition", "other", "--out", "rival")
for label in ["disk", "Secret Data"]:
    db.register(secret_data(b"own"), name(label))
    Connection("rival").register(secret_data(b"chosen"), name(label))
keyraft("recovery-key", "create", "--out", "recovery")
keyraft("recovery-key", "add", "recovery/recovery.pem")
for approver in ["ann", "bob"]:
    keyraft("operator", "add", approver, "--out", approver)
keyraft("approval", "set", "--required", "2", "--approvers", "ann,bob", "--partition", "db")
MOVE = ["--partition", "other", "--to", "db", "--allow-duplicate"]
assert is_refused(keyraft, "key", "move", "disk", *MOVE)
assert [db.material(found) for found in db.locate(name("disk"))] == [b"own"]
keyraft("key", "move", "Secret Data", *MOVE)
