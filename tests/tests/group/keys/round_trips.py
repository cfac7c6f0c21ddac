"""Encrypts data around the limit of one operation with the module, KMIP and the command line, and decrypts it again.

Arguments: the program, the module, the group's directory, the user's PIN, and the KMIP port.
"""
import json
import os
import random
import socket
import ssl
import subprocess
import sys
from functools import partial

from kmip.core.enums import BlockCipherMode, Operation, PaddingMethod, ResultStatus
from kmip.core.enums import Tags as T

import pkcs11
from pkcs11 import CTRParams, GCMParams, KeyType, Mechanism

PROGRAM, MODULE, DIR, PIN, PORT = sys.argv[1:6]
os.chdir(DIR)
LIMIT = 1 << 20
IV = bytes(range(16))
PROBLEMS = []


def sweep(name, encrypt, decrypt, refusal):
    """Up to the limit, all data is encrypted. Whatever is encrypted, also beyond it, is decrypted."""
    for length in (LIMIT - random.randint(1, 17), LIMIT, LIMIT + random.randint(1, 17)):
        data, ciphertext = random.randbytes(length), None
        try:
            ciphertext = encrypt(data)
            if decrypt(ciphertext) != data:
                PROBLEMS.append(f"{name}: {length} bytes return changed")
        except refusal as error:
            if ciphertext is not None or length <= LIMIT:
                PROBLEMS.append(f"{name}: {length} bytes: {error!r}")


def in_parts(function, size):
    def run(data):
        return b"".join(function((data[at:at + size] for at in range(0, len(data), size)), buffer_size=2 * LIMIT))

    return run


def module_modes(key):
    for mechanism, parameter in [
        (Mechanism.AES_GCM, GCMParams(IV[:12])),
        (Mechanism.AES_CBC_PAD, IV),
        (Mechanism.AES_CTR, CTRParams(IV[:12])),
    ]:
        both = [partial(call, mechanism=mechanism, mechanism_param=parameter) for call in (key.encrypt, key.decrypt)]
        sweep(mechanism.name, *both, pkcs11.DataLenRange)
        sweep(f"{mechanism.name} in parts", *(in_parts(call, 300_001) for call in both), pkcs11.DataLenRange)


def module_counters(key):
    """The key stream of a narrow counter is used to its end, and not again."""
    for counter_bytes, part in [(1, None), (1, 4080), (1, 1000), (2, None)]:
        # python-pkcs11 starts the counter at 1.
        parameter, space = CTRParams(IV[:-counter_bytes]), 16 * (256**counter_bytes - 1)
        for function in (key.encrypt, key.decrypt):
            run = partial(function, mechanism=Mechanism.AES_CTR, mechanism_param=parameter)
            run = in_parts(run, part) if part else run
            assert len(run(bytes(space))) == space
            for length in (space + 1, 2 * space):
                try:
                    run(bytes(length))
                    PROBLEMS.append(f"a counter of {counter_bytes} bytes overflows with {length} in parts of {part}")
                except pkcs11.PKCS11Error as error:
                    if not isinstance(error, pkcs11.DataLenRange):
                        PROBLEMS.append(f"an overflow with {length} bytes in parts of {part}: {error!r}")


def item(tag, kind, body):
    return tag.value.to_bytes(3, "big") + bytes([kind]) + len(body).to_bytes(4, "big") + body + bytes(-len(body) % 8)


def structure(tag, *items):
    return item(tag, 1, b"".join(items))


def integer(tag, number):
    return item(tag, 2, number.to_bytes(4, "big"))


def enumeration(tag, member):
    return item(tag, 5, member.value.to_bytes(4, "big"))


def kmip(stream, uid, parameters, operation, data):
    """The Data of a response. PyKMIP takes minutes to encode this much. KMIP 1.2 leaves the tag of GCM in the data."""
    version = integer(T.PROTOCOL_VERSION_MAJOR, 1), integer(T.PROTOCOL_VERSION_MINOR, 2)
    header = structure(T.REQUEST_HEADER, structure(T.PROTOCOL_VERSION, *version), integer(T.BATCH_COUNT, 1))
    fields = item(T.UNIQUE_IDENTIFIER, 7, uid), structure(T.CRYPTOGRAPHIC_PARAMETERS, *parameters)
    payload = structure(T.REQUEST_PAYLOAD, *fields, item(T.DATA, 8, data), item(T.IV_COUNTER_NONCE, 8, IV))
    batch = structure(T.BATCH_ITEM, enumeration(T.OPERATION, operation), payload)
    stream.write(structure(T.REQUEST_MESSAGE, header, batch))
    stream.flush()
    response = stream.read(int.from_bytes(stream.read(8)[4:], "big"))
    if enumeration(T.RESULT_STATUS, ResultStatus.SUCCESS) not in response[:200]:
        raise ValueError(response[-120:])
    rest = response.partition(item(T.DATA, 8, b"")[:4])[2]
    return rest[4:4 + int.from_bytes(rest[:4], "big")]


def kmip_modes(uid):
    context = ssl.create_default_context(cafile="web/authority.pem")
    context.check_hostname = False
    context.load_cert_chain("web/certificate.pem", "web/key.pem")
    with context.wrap_socket(socket.create_connection(("127.0.0.1", int(PORT)))) as connection:
        stream = connection.makefile("rwb")
        for mode, padding in [(BlockCipherMode.GCM, PaddingMethod.NONE), (BlockCipherMode.CBC, PaddingMethod.PKCS5)]:
            parameters = enumeration(T.BLOCK_CIPHER_MODE, mode), enumeration(T.PADDING_METHOD, padding)
            both = [partial(kmip, stream, uid, parameters, call) for call in (Operation.ENCRYPT, Operation.DECRYPT)]
            sweep(f"KMIP {mode.name}", *both, ValueError)


def keyraft(line, data=b""):
    command = [PROGRAM, "--config", "a/keyraft.toml", *line.split()]
    return subprocess.run(command, input=data, check=True, stdout=subprocess.PIPE).stdout


os.environ["KEYRAFT_CONFIG"] = os.path.abspath("web/client.toml")
with pkcs11.lib(MODULE).get_token().open(rw=True, user_pin=PIN) as session:
    aes = session.generate_key(KeyType.AES, 256, label="aes", store=True)
    module_modes(aes)
    module_counters(aes)

kmip_modes(str(json.loads(keyraft("--json key show aes"))["object"]).encode())

for options in ("--encoding base64", "--encoding raw", "--encoding hex --mechanism aes-cbc-pad"):
    commands = [partial(keyraft, f"key {verb} aes {options}") for verb in ("encrypt", "decrypt")]
    sweep(options, *commands, subprocess.CalledProcessError)

assert not PROBLEMS, "\n".join(PROBLEMS)
