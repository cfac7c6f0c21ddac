"""The module's and KMIP's ways to each effect, for access/effects. The argument is the client.

Each line of the input names a function and its arguments, and is answered with "ok" and its result, or with "error".
"""
import os
import sys

from kmip_wire import Connection, T, aes, aes_key, name, secret_data, usage

import pkcs11
from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass

CLIENT = sys.argv[1]
os.environ["KEYRAFT_CONFIG"] = os.path.abspath(f"{CLIENT}/client.toml")
SESSION = pkcs11.lib(os.environ["KMIP_MODULE"]).get_token().open(rw=True, user_pin="unused")
KMIP = Connection(CLIENT, version=(2, 0))
EXTRACTABLE = {Attribute.EXTRACTABLE: True}


def find(label):
    (found,) = SESSION.get_objects({Attribute.LABEL: label})
    return found


def read(label):
    return find(label)[Attribute.VALUE].hex()


def overwrite(label):
    find(label)[Attribute.VALUE] = b"other"


def rename(label):
    find(label)[Attribute.LABEL] = f"former {label}"


def destroy(label):
    find(label).destroy()


def wrap(label):
    find("kek").wrap_key(find(label))
    return "wrapped"


def encrypt(label):
    find(label).encrypt(bytes(16), mechanism=Mechanism.AES_ECB)


def add_usage(label):
    find(label)[Attribute.SIGN] = True


def generate_pair(label):
    curve = {Attribute.EC_PARAMS: bytes.fromhex("06082a8648ce3d030107")}
    SESSION.create_domain_parameters(KeyType.EC, curve, local=True).generate_keypair(id=label.encode(), store=True)


def copy_another(label):
    SESSION.generate_key(KeyType.AES, 256).copy({Attribute.TOKEN: True, Attribute.LABEL: label})


def unwrap_another(label):
    wrapping = SESSION.generate_key(KeyType.AES, 256)
    wrapped = wrapping.wrap_key(SESSION.generate_key(KeyType.AES, 256, template=EXTRACTABLE))
    wrapping.unwrap_key(ObjectClass.SECRET_KEY, KeyType.AES, wrapped, label=label, store=True)


def rename_another(label):
    SESSION.generate_key(KeyType.AES, 256, store=True)[Attribute.ID] = label.encode()


def locate(label):
    return KMIP.locate(name(label))[0]


def register(label, content):
    KMIP.register(secret_data(content.encode()), name(label))


def kmip_get(label):
    return KMIP.material(locate(label)).hex()


def kmip_rename(label):
    KMIP.call("ModifyAttribute", locate(label), KMIP.attribute(name(f"former {label}")))


def kmip_destroy(label):
    found = locate(label)
    KMIP.batch(("Revoke", found, T.RevocationReason(T.RevocationReasonCode.KeyCompromise)))
    KMIP.call("Destroy", found)


def kmip_encrypt(label):
    KMIP.call("Encrypt", locate(label), T.CryptographicParameters(T.BlockCipherMode.ECB), T.Data(bytes(16)))


def kmip_add_usage(label):
    KMIP.call("ModifyAttribute", locate(label), KMIP.attribute(usage("Encrypt", "Decrypt", "MACGenerate")))


def kmip_register(label):
    KMIP.register(aes_key(bytes(range(32))), aes()[2], name(label))


for line in sys.stdin:
    function, *arguments = line.split()
    try:
        print(f"ok {globals()[function](*arguments) or ''}".strip(), flush=True)
    except (pkcs11.PKCS11Error, AssertionError, LookupError, ValueError) as error:
        # The text of a KMIP error has the time.
        print("error", type(error).__name__, flush=True)
