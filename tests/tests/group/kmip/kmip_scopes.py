"""No sequence of calls through the module or KMIP does what the scope of a grant refuses, for access/scopes."""
import os

from kmip_wire import Connection, T, aes, aes_key, keyraft, name

import pkcs11
from pkcs11 import (
    Attribute,
    GCMParams,
    KeyType,
    Mechanism,
    MechanismFlag,
    ObjectClass,
    exceptions,
)

READABLE = {Attribute.SENSITIVE: False, Attribute.EXTRACTABLE: True}
SECRET = b"sixteen byte key"


def run(line):
    return keyraft("--yes", *line.split(), "--partition", "p")


def allow(entries):
    run("client grant one --role officer --allow " + " --allow ".join(entries.split()))


def refused(error, call):
    try:
        call()
    except error:
        return
    raise AssertionError(f"it is not refused with {error.__name__}")


def forbidden(call):
    """The library has no class for CKR_KEY_FUNCTION_NOT_PERMITTED and CKR_ACTION_PROHIBITED in all versions."""
    try:
        call()
    except pkcs11.PKCS11Error as error:
        assert any(word in repr(error) for word in ("0x68", "0x1b", "NotPermitted", "Prohibited")), repr(error)
        return
    raise AssertionError("it is not refused")


def labels(template=None):
    return sorted(each[Attribute.LABEL] for each in SESSION.get_objects(template or {}))


def find(label, kind=ObjectClass.SECRET_KEY):
    (found,) = SESSION.get_objects({Attribute.LABEL: label, Attribute.CLASS: kind})
    return found


keyraft("partition", "create", "p")
with open("content", "wb") as file:
    file.write(SECRET)
os.chmod("content", 0o600)
for command in (
    "key import aes:128 content --label data --extractable --no-sensitive",
    "key create aes:256 --label kek --only wrap,unwrap",
    "key create aes:256 --label other --id 07",
    "key create rsa:2048 --label rsa",
    "value put app/a --in content",
    "value put db --in content",
    "client add one --out one --role officer",
):
    run(command)
keyraft("client", "set", "one", "--login", "certificate")
with open("one/client.toml", "a", encoding="utf-8") as file:
    file.write("generate_ivs = true\n")
os.environ["KEYRAFT_CONFIG"] = os.path.abspath("one/client.toml")
SESSION = pkcs11.lib(os.environ["KMIP_MODULE"]).get_token().open(rw=True, user_pin="unused")
KMIP = Connection("one", member=1, version=(2, 0))
DATA, KEK, OTHER, DB = find("data"), find("kek"), find("other"), find("db", ObjectClass.DATA)
PRIVATE, PUBLIC = find("rsa", ObjectClass.PRIVATE_KEY), find("rsa", ObjectClass.PUBLIC_KEY)
(DATA_ID,), (OTHER_ID,), (DB_ID,) = (KMIP.locate(name(label)) for label in ("data", "other", "db"))
GCM = T.CryptographicParameters(T.BlockCipherMode.GCM, T.TagLength(16))
RANDOM_IV = T.CryptographicParameters(T.BlockCipherMode.GCM, T.TagLength(16), T.RandomIV(True))


def earlier_copy_ends_with_the_narrowing():
    copy = DATA.copy({Attribute.TOKEN: False, Attribute.LABEL: "copy"})
    for key in (copy, OTHER):
        key.encrypt(SECRET, mechanism=Mechanism.AES_ECB)
    allow("key:data=encrypt key:kek=wrap,unwrap key:rsa=sign,wrap,unwrap values:app/=read")
    refused(exceptions.KeyHandleInvalid, lambda: copy.encrypt(SECRET, mechanism=Mechanism.AES_ECB))
    refused(exceptions.ObjectHandleInvalid, lambda: copy.copy({Attribute.LABEL: "second"}))
    copy.destroy()


def the_rest_does_not_exist():
    assert labels() == ["app/a", "data", "kek", "rsa", "rsa"], labels()
    assert labels({Attribute.VALUE: SECRET}) == ["app/a"]
    assert find("app/a", ObjectClass.DATA)[Attribute.VALUE] == SECRET
    refused(exceptions.KeyHandleInvalid, lambda: OTHER.encrypt(SECRET, mechanism=Mechanism.AES_ECB))
    for hidden in (OTHER, DB):
        refused(exceptions.ObjectHandleInvalid, hidden.destroy)
    assert len(KMIP.locate()) == 5 and not KMIP.locate(name("other"))
    for hidden in (OTHER_ID, DB_ID):
        KMIP.refused("ObjectNotFound", "Get", hidden)
        KMIP.refused("ObjectNotFound", "GetAttributes", hidden)


def encrypting_does_not_decrypt():
    # The module writes the member's IV into the zeroed one.
    nonce = bytes(bytearray(12))
    by_module = DATA.encrypt(SECRET, mechanism=Mechanism.AES_GCM, mechanism_param=GCMParams(nonce))
    assert any(nonce)
    parameters = {"mechanism": Mechanism.AES_GCM, "mechanism_param": GCMParams(nonce)}
    forbidden(lambda: DATA.decrypt(by_module, **parameters))
    refused(exceptions.MechanismParamInvalid, lambda: DATA.encrypt(by_module, **parameters))
    refused(exceptions.MechanismInvalid, lambda: DATA.encrypt(nonce + b"\0\0\0\2", mechanism=Mechanism.AES_ECB))
    refused(exceptions.MechanismInvalid, lambda: DATA.encrypt(SECRET, mechanism_param=bytes(16)))
    forbidden(lambda: DATA.copy({Attribute.TOKEN: False}))
    refused(exceptions.KeyNotWrappable, lambda: KEK.wrap_key(DATA))
    refused(exceptions.AttributeSensitive, lambda: find("data")[Attribute.VALUE])

    by_kmip = KMIP.call("Encrypt", DATA_ID, RANDOM_IV, T.Data(SECRET))
    fields = [GCM, by_kmip["Data"], by_kmip["IVCounterNonce"]]
    assert "key:data=decrypt" in KMIP.refused("PermissionDenied", "Decrypt", DATA_ID, fields, by_kmip["AuthenticatedEncryptionTag"])
    assert "could also decrypt" in KMIP.refused("PermissionDenied", "Encrypt", DATA_ID, fields)
    KMIP.refused("Sensitive", "Get", DATA_ID)

    own = SESSION.create_object({Attribute.CLASS: ObjectClass.SECRET_KEY, Attribute.KEY_TYPE: KeyType.AES, Attribute.VALUE: SECRET,
                                 Attribute.DECRYPT: True})
    assert own.decrypt(by_module, **parameters) == SECRET
    own.destroy()


def unwrapping_and_signing_do_not_decrypt():
    key = SESSION.generate_key(KeyType.AES, 128, template=READABLE, capabilities=MechanismFlag.ENCRYPT)
    for wrapping, unwrapping in ((KEK, KEK), (PUBLIC, PRIVATE)):
        arguments = (ObjectClass.SECRET_KEY, KeyType.AES, wrapping.wrap_key(key))
        refused(exceptions.TemplateInconsistent, lambda by=unwrapping, it=arguments: by.unwrap_key(*it, template=READABLE))
        unwrapped = unwrapping.unwrap_key(*arguments)
        refused(exceptions.AttributeSensitive, lambda it=unwrapped: it[Attribute.VALUE])
        assert unwrapped.encrypt(SECRET, mechanism=Mechanism.AES_ECB) == key.encrypt(SECRET, mechanism=Mechanism.AES_ECB)
    PRIVATE.sign(SECRET)
    refused(exceptions.MechanismInvalid, lambda: PRIVATE.sign(bytes(255) + b"\2", mechanism=Mechanism.RSA_X_509))


def managing_stays_within_its_names():
    forbidden(lambda: SESSION.generate_key(KeyType.AES, 256, label="data", store=True))
    allow("key:data=manage key:new=manage,decrypt key:known=manage,extract values:app/=write")
    new = SESSION.generate_key(KeyType.AES, 256, label="new", store=True, template=READABLE)
    refused(exceptions.AttributeSensitive, lambda: new[Attribute.VALUE])
    own = SESSION.generate_key(KeyType.AES, 256, template=READABLE)
    for way in (
        lambda: DATA.__setitem__(Attribute.LABEL, "new"),
        lambda: new.__setitem__(Attribute.ID, b"\7"),
        lambda: new.__setitem__(Attribute.ID, b"key-ring/later"),
        lambda: SESSION.generate_key(KeyType.AES, 256, label="other", store=True),
        lambda: own.copy({Attribute.TOKEN: True, Attribute.LABEL: "data"}),
        lambda: SESSION.create_object({Attribute.CLASS: ObjectClass.DATA, Attribute.TOKEN: True, Attribute.PRIVATE: True,
                                       Attribute.LABEL: "db", Attribute.VALUE: b"other"}),
        lambda: SESSION.set_pin("unused", "another long PIN"),
    ):
        forbidden(way)
    new.destroy()
    assert "key:new=extract" in KMIP.refused(
        "PermissionDenied", "Register", T.ObjectType.SymmetricKey, KMIP.template(aes(128)[2], name("new")), aes_key(SECRET))
    assert KMIP.material(KMIP.register(aes_key(SECRET), aes(128)[2], name("known"), T.Sensitive(False), T.Extractable(True))) == SECRET


earlier_copy_ends_with_the_narrowing()
the_rest_does_not_exist()
encrypting_does_not_decrypt()
unwrapping_and_signing_do_not_decrypt()
managing_stays_within_its_names()
allow("all")
assert KMIP.material(DATA_ID) == SECRET
