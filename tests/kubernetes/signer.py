"""The application: logs in once, and then signs without ever repeating a call. It prints a line for each signature."""

import hashlib
import signal
import sys
import time
from itertools import count

import PyKCS11 as p11

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
module = p11.PyKCS11Lib()
module.load("/opt/keyraft/glibc/libkeyraft_pkcs11.so")
session = module.openSession(module.getSlotList()[0], p11.CKF_RW_SESSION)
session.login("unused")
(key,) = session.findObjects([(p11.CKA_CLASS, p11.CKO_PRIVATE_KEY), (p11.CKA_LABEL, "web")])
for number in count():
    signature = session.sign(key, hashlib.sha256(b"message").digest(), p11.Mechanism(p11.CKM_ECDSA))
    # One member is enough for a signature. Only a change shows that the quorum is there.
    if number % 10 == 0:
        session.destroyObject(session.createObject([(p11.CKA_CLASS, p11.CKO_DATA), (p11.CKA_TOKEN, True)]))
    print(bytes(signature).hex(), flush=True)
    time.sleep(0.05)
