"""One side of the differential test: it sends drawn requests, and replaces what is random in the answers."""

import base64
import re
import time
from datetime import datetime

import signatures
from cryptography.exceptions import InvalidSignature
from sequences import Result, encode
from servers import Answer

TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")


def damaged(text, damage):
    if not damage:
        return text
    _, version, encoded = text.split(":")
    if damage.startswith("version "):
        return f"vault:v{damage.split()[1]}:{encoded}"
    if damage == "no prefix":
        return encoded
    if damage == "cut":
        return f"vault:{version}:{encoded[:8]}"
    # The change is near the end, and leaves the encoding and the structure of DER intact.
    at = len(encoded.rstrip("=")) - 3
    return f"vault:{version}:{encoded[:at]}{'B' if encoded[at] == 'A' else 'A'}{encoded[at + 1:]}"


def from_now(seconds):
    """Drawn durations are multiples of ten minutes, and a sequence takes much less."""
    return f"<in {round((seconds - time.time()) / 600) * 10} minutes>"


class Side:
    def __init__(self, server, jwts):
        self.server = server
        self.jwts = jwts
        # The first value of each field in the answer of each step.
        self.results = {}
        # The names of random values that a later answer may repeat.
        self.names = {}
        self.plaintexts = set()
        self.bad_signatures = []

    def resolve(self, value):
        if isinstance(value, Result):
            if value.step < 0:
                return self.jwts[value.field]
            result = self.results.get((value.step, value.field))
            return damaged(result, value.damage) if result else "vault:v1:AAAA"
        if isinstance(value, dict):
            return {name: self.resolve(part) for name, part in value.items()}
        return [self.resolve(part) for part in value] if isinstance(value, list) else value

    def headers(self, request):
        return {name: "".join(value) if isinstance(value, list) else value for name, value in self.resolve(request.headers).items()}

    def send(self, request):
        if request.route == "transit/encrypt":
            self.plaintexts.update(str(item.get("plaintext")) for item in request.items)
        answer = self.server.send(request.method, request.path, self.resolve(request.body), self.headers(request), request.member)
        if request.route == "transit/sign" and answer.status == 200:
            self.verify_signatures(request, answer.data)
        return Answer(answer.status, self.normalized(request, None, answer.body))

    def verify_signatures(self, request, data):
        description = self.server.send("GET", f"transit/keys/{request.key}", member=request.member + 1).data
        options = request.fields | dict(zip(["hash_algorithm"], request.path.split("/")[3:]))
        for item, result in zip(request.items, data.get("batch_results", [data])):
            if result.get("signature"):
                try:
                    signatures.verify(description, result["signature"], base64.b64decode(item.get("input") or ""), options)
                except (InvalidSignature, AssertionError, KeyError, ValueError) as error:
                    self.bad_signatures.append(f"{result['signature']}: {error!r}")

    def normalized(self, request, name, value):
        if isinstance(value, dict):
            # The content of a secret must come back as it is.
            if name == "data" and request.route == "secret/data" and "metadata" in value:
                return value | {"metadata": self.normalized(request, "metadata", value["metadata"])}
            if name == "keys" and all(isinstance(created, int) for created in value.values()):
                return {version: from_now(created) for version, created in value.items()}
            return {name: self.normalized(request, name, part) for name, part in value.items()}
        if isinstance(value, list):
            return [self.normalized(request, name, part) for part in value]
        if name in ("ttl", "lease_duration") and isinstance(value, int):
            return from_now(time.time() + value)
        if name == "creation_time" and isinstance(value, int):
            return from_now(value)
        return self.normalized_text(request, name, value) if isinstance(value, str) and value else value

    def normalized_text(self, request, name, text):
        if name in ("ciphertext", "signature", "hmac", "client_token"):
            self.results.setdefault((request.step, name), text)
        if name in ("client_token", "accessor") or (name == "plaintext" and request.route == "transit/datakey"):
            size = f", {len(text)} characters" if name == "plaintext" else ""
            self.names.setdefault(text, f"<{name} of {request.step}{size}>")
        if text in self.names:
            return self.names[text]
        if name == "plaintext" and text not in self.plaintexts:
            return f"<a wrapped data key, {len(text)} characters>"
        if name in ("ciphertext", "hmac", "signature"):
            version, data = signatures.split(text)
            # The length of DER varies, and signatures are verified.
            return f"<version {version}>" if name == "signature" else f"<version {version}, {len(data)} bytes, {text.endswith(encode(data))}>"
        if name in ("random_bytes", "public_key"):
            return f"<{len(text)} characters>"
        if name == "request_id":
            return "<id>"
        return from_now(datetime.fromisoformat(text).timestamp()) if TIME.fullmatch(text) else text
