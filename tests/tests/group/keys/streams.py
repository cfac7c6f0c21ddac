"""Compares long MACs and AES-GCM of the module and the command line with those of Python, and kills their member.

Arguments: the program, the module, the group's directory, the user's PIN, and the process of member a.
"""
import ctypes
import hmac
import os
import signal
import struct
import subprocess
import sys
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import aead, algorithms
from cryptography.hazmat.primitives.cmac import CMAC

import pkcs11
from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass

PROGRAM, MODULE, DIR, PIN, MEMBER = sys.argv[1:6]
DEVICE_ERROR, ENCRYPTED_DATA_INVALID, ENCRYPTED_DATA_LEN_RANGE, KEY_HANDLE_INVALID = 0x30, 0x40, 0x41, 0x60
NOT_INITIALIZED, SIGNATURE_INVALID, BUFFER_TOO_SMALL = 0x91, 0xC0, 0x150
DATA_LEN_RANGE, MECHANISM_PARAM_INVALID = 0x21, 0x71
MIB = 1 << 20
KEY, IV, AAD, DATA = os.urandom(32), os.urandom(12), b"header", os.urandom(MIB + 400_003)
LIBRARY = ctypes.CDLL(MODULE)


def address(data):
    return ctypes.cast(data, ctypes.c_void_p).value


GCM = Mechanism.AES_GCM, struct.pack("PLLPLL", address(IV), 12, 96, address(AAD), len(AAD), 128)
HMAC = Mechanism.SHA256_HMAC, b""
MAC, CIPHERTEXT = hmac.digest(KEY, DATA, "sha256"), aead.AESGCM(KEY).encrypt(IV, DATA, AAD)


class Operation:
    """The C functions of one operation, in a session of its own."""

    def __init__(self, name, mechanism, key, code=0):
        self.name, self.mechanism, self.key, self.session = name, mechanism, key, token.open()
        self.begin(code)

    def begin(self, code=0):
        number, parameter = self.mechanism
        raw = struct.pack("LPL", number, address(parameter) if parameter else 0, len(parameter))
        self.call("Init", ctypes.c_char_p(raw), ctypes.c_ulong(self.key.handle), code=code)
        return self

    def call(self, step, *values, code=0):
        arguments = [ctypes.c_ulong(self.session.handle)]
        for value in values:
            arguments += [value, ctypes.c_ulong(len(value))] if isinstance(value, bytes) else [value]
        found = getattr(LIBRARY, f"C_{self.name}{step}")(*arguments)
        assert found == code, f"C_{self.name}{step} with {self.mechanism[0]!r}: {found:#x}"

    def output(self, step, *data, room=None, code=0):
        """Without `room`, it asks for the length, and tries a buffer that is too short."""
        length = ctypes.c_ulong(room or 0)
        if room is None:
            self.call(step, *data, None, ctypes.byref(length))
        buffer = ctypes.create_string_buffer(length.value)
        if room is None and length.value:
            self.call(step, *data, buffer, ctypes.byref(ctypes.c_ulong(1)), code=BUFFER_TOO_SMALL)
        self.call(step, *data, buffer, ctypes.byref(length), code=code)
        assert room or code or length.value == len(buffer), "the length is not exact"
        return buffer.raw[:length.value]

    def feed(self, data, size=100_001, room=None):
        parts = [data[at:at + size] for at in range(0, len(data), size)]
        if self.mechanism is GCM:
            return b"".join(self.output("Update", part, room=room) for part in parts)
        for part in parts:
            self.call("Update", part)
        return b""


def keyraft(line, data=b""):
    command = [PROGRAM, "--config", f"{DIR}/b/keyraft.toml", *line.split()]
    return subprocess.run(command, input=data, check=True, stdout=subprocess.PIPE).stdout


def create_keys(is_stored):
    template = {Attribute.CLASS: ObjectClass.SECRET_KEY, Attribute.VALUE: KEY, Attribute.TOKEN: is_stored}
    kinds = KeyType.AES, KeyType.GENERIC_SECRET
    return [login.create_object({**template, Attribute.KEY_TYPE: kind, Attribute.LABEL: kind.name}) for kind in kinds]


def check_results(aes, secret):
    cmac = CMAC(algorithms.AES(KEY))
    cmac.update(DATA)
    for mechanism, key, mac in [
        (HMAC, secret, MAC),
        ((Mechanism.AES_CMAC, b""), aes, cmac.finalize()),
        # SoftHSM delegates this one.
        ((Mechanism.SHA256_HMAC_GENERAL, struct.pack("L", 20)), secret, MAC[:20]),
    ]:
        sign, verify = Operation("Sign", mechanism, key), Operation("Verify", mechanism, key)
        assert sign.output("", DATA) == sign.begin().feed(DATA) + sign.output("Final") == mac
        verify.call("", DATA + b".", mac, code=SIGNATURE_INVALID)
        verify.begin().feed(DATA)
        verify.call("Final", mac)
    encrypt, decrypt = Operation("Encrypt", GCM, aes), Operation("Decrypt", GCM, aes)
    assert encrypt.output("", DATA) == CIPHERTEXT
    for size, room in [(100_001, None), (1024, 1024), (len(DATA), None)]:
        assert encrypt.begin().feed(DATA, size, room) + encrypt.output("Final") == CIPHERTEXT
    assert decrypt.feed(CIPHERTEXT) == b"" and decrypt.output("Final") == DATA
    assert not any(decrypt.begin().output("", CIPHERTEXT + b".", code=ENCRYPTED_DATA_INVALID))
    decrypt.begin().output("", bytes(128 * MIB + 17), room=128 * MIB + 1, code=ENCRYPTED_DATA_LEN_RANGE)
    encrypt.begin().output("", bytes(128 * MIB + 1), room=129 * MIB, code=DATA_LEN_RANGE)
    encrypt.begin().feed(DATA, len(DATA))
    encrypt.output("Update", bytes(127 * MIB), room=129 * MIB, code=DATA_LEN_RANGE)


def check_zero_ivs(stored):
    """Zeros are refused with a token key and its copies. A session key and its copies encrypt one message with them."""
    zeros, refused = bytes(16), MECHANISM_PARAM_INVALID
    short, long = [(Mechanism.AES_GCM, struct.pack("PLLPLL", address(zeros), n, 8 * n, 0, 0, 128)) for n in (12, 16)]
    for key in (stored, stored.copy({Attribute.TOKEN: False, Attribute.LABEL: "copy"})):
        Operation("Encrypt", short, key, refused)
        Operation("Encrypt", long, key, refused)
    key = create_keys(False)[0]
    copy = key.copy({Attribute.LABEL: "copy"})
    first, simultaneous = Operation("Encrypt", short, key), Operation("Encrypt", short, copy)
    ciphertext = first.output("", b"once")
    assert ciphertext == aead.AESGCM(KEY).encrypt(zeros[:12], b"once", None)
    simultaneous.output("Update", b"twice", room=99, code=refused)
    first.begin(refused)
    assert Operation("Decrypt", short, stored).output("", ciphertext) == b"once"

    tag = ctypes.create_string_buffer(16)
    parameter = struct.pack("PLLLPL", address(zeros), 12, 0, 0, ctypes.addressof(tag), 128)
    for key, codes in [(stored, [refused]), (create_keys(False)[0], [0, refused])]:
        messages = Operation("MessageEncrypt", (Mechanism.AES_GCM, b""), key)
        messages.name = "Encrypt"
        for code in codes:
            messages.output("Message", parameter, b"", b"once", room=99, code=code)


def check_memory(aes):
    def resident():
        return [int(Path(f"/proc/{process}/statm").read_text().split()[1]) * 4096 for process in ("self", MEMBER)]

    encrypt, sizes = Operation("Encrypt", GCM, aes), []
    for rounds in (8, 32):
        for _ in range(rounds):
            encrypt.feed(DATA, room=100_001)
        sizes.append(resident())
    assert all(after - before < 24 * MIB for before, after in zip(*sizes)), sizes
    encrypt.session.close()


def check_loss(aes, secret):
    """Two operations are within replay_bytes_max, and continue on the other kind of token. One is beyond it."""
    sign, beyond = Operation("Sign", HMAC, secret), Operation("Sign", HMAC, secret)
    encrypt, cut = Operation("Encrypt", GCM, aes), MIB + 7
    sign.feed(DATA)
    beyond.feed(DATA * 2)
    start = encrypt.feed(DATA[:cut])
    keyraft("member activate b")
    keyraft("member standby a")
    os.kill(int(MEMBER), signal.SIGKILL)
    beyond.output("Final", code=DEVICE_ERROR)
    beyond.call("Update", b".", code=NOT_INITIALIZED)
    assert sign.output("Final") == beyond.begin().output("", DATA) == MAC
    assert start and start + encrypt.feed(DATA[cut:]) + encrypt.output("Final") == CIPHERTEXT


def check_deletion(secret):
    sign = Operation("Sign", HMAC, secret)
    sign.feed(DATA)
    secret.destroy()
    sign.output("Final", code=KEY_HANDLE_INVALID)


keyraft("member standby b")
keyraft("member standby c")
token = pkcs11.lib(MODULE).get_token()
login = token.open(rw=True, user_pin=PIN)
stored, temporary = create_keys(True), create_keys(False)
check_results(*stored)
check_zero_ivs(stored[0])
check_memory(stored[0])
check_loss(*temporary)
check_results(*temporary)
# The command line reads 2 MiB at a time.
for message in (DATA, bytes(2 * MIB), DATA * 3):
    keyraft(f"key sign GENERIC_SECRET --out {DIR}/mac", message)
    assert Path(DIR, "mac").read_bytes() == hmac.digest(KEY, message, "sha256")
    keyraft(f"key verify GENERIC_SECRET --signature {DIR}/mac", message)
assert keyraft("key decrypt AES --encoding raw --aad header", IV + CIPHERTEXT) == DATA
check_deletion(stored[1])
