#!/usr/bin/env python3
"""Writes the files in tests/vectors/acvp. The argument is gen-val/json-files of usnistgov/ACVP-Server."""

import json
import sys
from pathlib import Path

TARGET = Path(__file__).resolve().parent.parent / "tests/vectors/acvp"
ML_DSA = ["ML-DSA-44", "ML-DSA-65", "ML-DSA-87"]
ML_KEM = ["ML-KEM-512", "ML-KEM-768", "ML-KEM-1024"]
# The hashes that the embedded token supports for pre-hash signatures.
HASHES = [f"{family}-{bits}" for family in ["SHA2", "SHA3"] for bits in [224, 256, 384, 512]]


def read(directory, files=("prompt", "expectedResults")):
    """All cases of a directory, with their results and the fields of their groups."""
    cases = {}
    for name in files:
        for group in json.loads(Path(sys.argv[1], directory, f"{name}.json").read_text())["testGroups"]:
            for test in group.pop("tests"):
                cases.setdefault(test["tcId"], {"source": directory}).update(group | test)
    return list(cases.values())


def shortest(cases, count=1, **fields):
    """The cases with these fields that have the shortest messages."""
    matching = [case for case in cases if fields.items() <= case.items()]
    assert len(matching) >= count, fields
    return sorted(matching, key=lambda case: len(case.get("message", "")))[:count]


def write(name, rule, fields, selections):
    fields = ["source", "tcId", "parameterSet", *fields.split()]
    cases = [{field: case[field] for field in fields if field in case} for cases in selections for case in cases]
    (TARGET / f"{name}.json").write_text(json.dumps({"rule": rule, "cases": cases}, indent=1) + "\n")


generation = read("ML-DSA-keyGen-FIPS204") + read("ML-KEM-keyGen-FIPS203")
write(
    "key_generation",
    "The seed (ML-KEM: d, then z) determines the public key (pk, ek) and the private key (sk, dk).",
    "seed d z pk sk ek dk",
    [shortest(generation, parameterSet=name) for name in ML_DSA + ML_KEM],
)

signing = read("ML-DSA-sigGen-FIPS204") + read("SLH-DSA-sigGen-FIPS205")
signing = [case for case in signing if case["deterministic"] and case["signatureInterface"] == "external"]
write(
    "signing",
    "The deterministic signature of the message with this context. With hashAlg, it is a pre-hash signature.",
    "hashAlg sk context message signature",
    [shortest(signing, parameterSet=name, preHash="pure") for name in ML_DSA]
    + [shortest([case for case in signing if case["parameterSet"] in ML_DSA], hashAlg=name) for name in HASHES]
    + [shortest(signing, parameterSet=f"SLH-DSA-{name}", preHash="pure") for name in ["SHA2-128s", "SHA2-128f"]]
    + [shortest(signing, parameterSet="SLH-DSA-SHAKE-128f", hashAlg="SHA2-256")],
)

verification = read("ML-DSA-sigVer-FIPS204") + read("SLH-DSA-sigVer-FIPS205")
pure = [case for case in verification if case.get("preHash") == "pure"]
prehash = [case for case in verification if case.get("hashAlg") in HASHES]
write(
    "verification",
    "The signature of the message with this context is valid if testPassed. With hashAlg, it is a pre-hash signature.",
    "hashAlg testPassed pk context message signature",
    [
        shortest(cases, parameterSet=name, testPassed=passed)
        for cases, names in [(pure, [*ML_DSA, "SLH-DSA-SHAKE-128s"]), (prehash, ["ML-DSA-44", "SLH-DSA-SHA2-128s"])]
        for name in names
        for passed in [True, False]
    ],
)

kem = read("ML-KEM-encapDecap-FIPS203", ["internalProjection"])
write(
    "encapsulation",
    "dk decapsulates c to k. For a modified ciphertext, k is the result of the implicit rejection. ek is the public key.",
    "function reason ek dk c k",
    [
        shortest(kem, parameterSet=name, **kind)
        for name in ML_KEM
        for kind in [{"function": "encapsulation"}, {"reason": "modified ciphertext"}]
    ],
)
for side, key in [("encapsulation", "ek"), ("decapsulation", "dk")]:
    write(
        f"{side}_key_check",
        f"The key {key} is valid if testPassed (FIPS 203, section 7).",
        f"testPassed reason {key}",
        [
            shortest(kem, parameterSet=name, function=f"{side}KeyCheck", testPassed=passed)
            for name in ML_KEM
            for passed in [True, False]
        ],
    )
