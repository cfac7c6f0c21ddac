"""Draws sequences of requests from a seed. It sends nothing, so a part of a sequence can be replayed.

Most fields get a proper value, some a value of a loose type, and a few a wrong one. A sequence has few names, so that its
requests depend on each other.
"""

import base64
import random
from dataclasses import dataclass, field

from signatures import HASHES

KEY_TYPES = ["aes256-gcm96", "aes128-gcm96", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "ed25519", "rsa-2048", "hmac"]
HASH_BYTES = {name: kind.digest_size for name, kind in HASHES.items()}
MERGE_PATCH = {"Content-Type": "application/merge-patch+json"}
SECRETS = ["a", "a", "a", "a", "a/b", "a/b/c", "Db_1.x", "%C3%A4%20b"]
# What a renewal asks for, in seconds. 0 is the default.
INCREMENTS = {0: 3600, 600: 600, "7200": 7200, "20m": 1200, "3h": 10800, "100h": 360000}
# It has no exact floating-point form.
LONG_NUMBER = 2**53 + 1
ABSENT = object()


@dataclass(frozen=True)
class Result:
    """A field of an earlier answer. Each server gets what it has answered itself."""

    step: int
    field: str
    damage: str = ""

    def __repr__(self):
        return f"<{self.field} of {self.step}{self.damage and ', ' + self.damage}>"


@dataclass
class Request:
    step: int
    member: int
    method: str
    path: str
    body: object = None
    headers: dict = field(default_factory=dict)

    def __str__(self):
        body = "" if self.body is None else f" {self.body!r}"
        return f"{self.step:3} at member {self.member}: {self.method} {self.path}{body} {self.headers or ''}".rstrip()

    @property
    def route(self):
        """Such as `transit/encrypt`, or `transit/keys/config`."""
        parts = self.path.split("?")[0].split("/")
        if parts[0] == "auth":
            return "/".join(parts)
        return "/".join(parts[:2] + (parts[3:4] if parts[1:2] == ["keys"] else []))

    @property
    def key(self):
        """The name of the transit key, if there is one."""
        parts = self.path.split("?")[0].split("/")
        at = 3 if self.route == "transit/datakey" else 2
        is_keyless = parts[0] != "transit" or self.route in ("transit/random", "transit/hash")
        return None if is_keyless or len(parts) <= at else parts[at]

    @property
    def fields(self):
        return self.body if isinstance(self.body, dict) else {}

    @property
    def items(self):
        """The items of its batch, or itself as the only item."""
        batch = self.fields.get("batch_input")
        return batch if isinstance(batch, list) else [self.fields]


def encode(data):
    return base64.b64encode(data).decode()


def present(**fields):
    return {name: value for name, value in fields.items() if value is not ABSENT}


class Sequence:
    def __init__(self, seed, members):
        self.random = random.Random(seed)
        self.members = members
        self.requests = []

    def chance(self, probability):
        return self.random.random() < probability

    def one_of(self, *values):
        return self.random.choice(values)

    def value(self, proper, wrong=(), given=1.0):
        if not self.chance(given):
            return ABSENT
        return self.random.choice(wrong if wrong and self.chance(0.07) else proper)

    def number(self, proper, given=1.0):
        number = self.value(proper, [-1, 99, "many", 1.5, [], None], given)
        return str(number) if isinstance(number, int) and self.chance(0.3) else number

    def flag(self, given):
        return self.value([True, True, False, "true", "false", 1, "0"], ["perhaps", None], given)

    def bytes(self, given=1.0):
        proper = [encode(self.random.randbytes(size)) for size in (0, 1, 16, 17, 32, 40)]
        return self.value(proper, ["not base64!", "YQ", "-_-_", ["YQ=="], None, ABSENT], given)

    def add(self, method, path, body=None, headers=None):
        if method == "write":
            method = self.one_of("POST", "PUT")
        if method == "LIST" and self.chance(0.5):
            method, path = "GET", f"{path}?list=true"
        if isinstance(body, dict) and self.chance(0.03):
            body = body | {"no_such_field": 1}
        member = self.random.randrange(self.members)
        self.requests.append(Request(len(self.requests), member, method, path, body, headers or {}))

    def earlier(self, *routes):
        """One of the recent requests with these routes."""
        found = [request for request in self.requests if request.route in routes and request.method in ("POST", "PUT")]
        return self.random.choice(found[-5:]) if found else None

    def result(self, request, name):
        damage = self.value([""] * 12 + ["last byte changed", "version 2"], ["version 0", "version 77", "cut", "no prefix"])
        return Result(request.step, name, damage)

    def draw(self, weights, count):
        for _ in range(count):
            self.random.choices(list(weights), list(weights.values()))[0]()
        return self.requests

    def stray(self):
        """A request that ignores the conventions."""
        self.add(*self.one_of(
            ("GET", "nowhere/a"),
            ("write", "transit/nowhere/k", {}),
            ("GET", "secret/nowhere/a"),
            ("GET", "transit/encrypt/k"),
            ("DELETE", "transit/keys/k/rotate"),
            ("GET", "secret/destroy/a"),
            ("write", "secret/data/a", b"{"),
            ("write", "secret/data/a", b"[1]"),
            ("write", "transit/random", b"null"),
            ("GET", "secret/data/a", None, {"X-Vault-Token": "wrong"}),
            ("LIST", "transit/keys", None, {"X-Vault-Token": ""}),
            ("GET", "secret/data/a", None, {"X-Vault-Wrap-TTL": "1m"}),
            ("GET", "secret/data/a", None, {"X-Vault-Namespace": "nobody"}),
            ("GET", "secret/data/b/../a"),
            ("GET", "secret/config"),
            ("GET", "sys/internal/ui/mounts/secret/a"),
            ("GET", "transit/export/encryption-key/k"),
            ("GET", "transit/backup/k"),
        ))


class Transit(Sequence):
    def name(self):
        return self.value(["k"] * 12 + ["Other_1.x"], ["absent", "k"])

    def version(self):
        return self.number([0, 1, 1, 2, 3], given=0.25)

    def create(self):
        body = present(
            type=self.value(KEY_TYPES, ["chacha20-poly1305", "des"], given=0.8),
            auto_rotate_period=self.period(given=0.2),
            **{name: self.value([False, "false"], [True], given=0.2) for name in ("derived", "exportable")},
        )
        if body.get("type") == "hmac":
            body["key_size"] = self.number([32, 64])
        self.add("write", f"transit/keys/{self.name()}", body or self.one_of(None, {}))

    def period(self, given):
        return self.value([0, "0", 3600, "7200", "24h", "30d", "1h30m"], ["10m", 5, "soon", -3600], given)

    def read(self):
        self.add(*self.one_of(("GET", f"transit/keys/{self.name()}"), ("LIST", self.one_of("transit/keys", "transit/keys/"))))

    def rotate(self):
        self.add("write", f"transit/keys/{self.name()}/rotate")

    def configure(self):
        self.add("write", f"transit/keys/{self.name()}/config", present(
            min_decryption_version=self.number([0, 1, 2, 2, 3], given=0.6),
            min_encryption_version=self.number([0, 1, 2, 3, 3], given=0.5),
            deletion_allowed=self.flag(given=0.3),
            auto_rotate_period=self.period(given=0.2),
            exportable=self.value([False], [True], given=0.2),
        ))

    def trim(self):
        name = self.name()
        if self.chance(0.6):
            self.add("write", f"transit/keys/{name}/config", {"min_decryption_version": 2, "min_encryption_version": 2})
        self.add("write", f"transit/keys/{name}/trim", present(min_available_version=self.number([0, 1, 2, 2, 2, 3], given=0.95)))

    def delete(self):
        self.add("DELETE", f"transit/keys/{self.name()}")

    def batch(self, item, **common):
        """The fields of one item, or a batch of them."""
        if self.chance(0.7):
            return present(**item(), **common)
        references = [self.value([f"item {index}"], given=0.5) for index in range(self.one_of(0, 1, 2, 2, 3, 3, 4))]
        return present(batch_input=[present(**item(), reference=reference) for reference in references], **common)

    def partial_status(self):
        return self.value([200, 207, "202"], given=0.3)

    def encrypt(self):
        def item():
            return {"plaintext": self.bytes(), "associated_data": self.bytes(given=0.25), "key_version": self.version()}

        body = self.batch(item, context=self.value(["YQ=="], given=0.05), partial_failure_response_code=self.partial_status())
        self.add("write", f"transit/encrypt/{self.name()}", body)

    def ciphertext(self):
        source = self.earlier("transit/encrypt", "transit/rewrap", "transit/datakey")
        if not source or not source.items or self.chance(0.04):
            return {"ciphertext": self.one_of("", "vault:v1:", "vault:v1:YQ==", "vault:vx:YQ==", "vault:v1:!", ABSENT)}
        associated = source.items[0].get("associated_data", ABSENT)
        return {"ciphertext": self.result(source, "ciphertext"), "associated_data": self.value([associated], ["YQ==", ABSENT])}

    def decrypt(self):
        body = self.batch(self.ciphertext, partial_failure_response_code=self.partial_status())
        self.add("write", f"transit/decrypt/{self.name()}", body)

    def rewrap(self):
        body = self.batch(lambda: {"ciphertext": self.ciphertext()["ciphertext"], "key_version": self.version()})
        self.add("write", f"transit/rewrap/{self.name()}", body)

    def data_key(self):
        body = present(bits=self.number([128, 256, 512], given=0.5), associated_data=self.bytes(given=0.2), key_version=self.version())
        self.add("write", f"transit/datakey/{self.value(['plaintext', 'wrapped'], ['other'])}/{self.name()}", body)

    def hash_name(self, given):
        return self.value(["sha2-256", *HASH_BYTES], ["md5", "none"], given)

    def path_and_hash(self, route, names):
        """The hash is named in the path, or in one of these fields."""
        name = self.hash_name(given=0.6)
        if name is not ABSENT and self.chance(0.4):
            return f"{route}/{name}", {}, name
        return route, {self.random.choice(names): name}, name

    def sign(self):
        path, options, hash_name = self.path_and_hash(f"transit/sign/{self.name()}", ["hash_algorithm"] * 3 + ["algorithm"])
        prehashed = self.value([True, "true", False], given=0.4)
        digest_bytes = HASH_BYTES.get(hash_name, 32)

        def item():
            return {"input": encode(self.random.randbytes(digest_bytes)) if prehashed in (True, "true") else self.bytes()}

        self.add("write", path, self.batch(
            item,
            **options,
            prehashed=prehashed,
            key_version=self.version(),
            signature_algorithm=self.value(["pss", "pkcs1v15"], ["other"], given=0.4),
            marshaling_algorithm=self.value(["asn1", "jws"], ["other"], given=0.4),
            salt_length=self.value(["auto", "hash", "0", "-1", "20", 32], ["other", "-2"], given=0.25),
        ))

    def hmac(self):
        path, options, _ = self.path_and_hash(f"transit/hmac/{self.name()}", ["algorithm"])
        self.add("write", path, self.batch(lambda: {"input": self.bytes()}, **options, key_version=self.version()))

    def verify(self):
        source = self.earlier("transit/sign", "transit/hmac")
        if not source or not source.items:
            return self.add("write", f"transit/verify/{self.name()}", present(input=self.bytes()))
        name = "signature" if source.route == "transit/sign" else "hmac"
        unused = ("batch_input", "input", "key_version")
        options = {name: value for name, value in source.fields.items() if name not in unused}
        given = source.items[0].get("input", ABSENT)
        # A digest keeps its length.
        other = given[4:8] + given[4:] if isinstance(given, str) else "YQ=="
        body = self.batch(lambda: {"input": self.value([given] * 5 + [other]), name: self.result(source, name)}, **options)
        return self.add("write", source.path.replace(source.route, "transit/verify"), body)

    def keyless(self):
        output = self.value(["base64", "hex"], ["other"], given=0.5)
        if self.chance(0.5):
            body = present(bytes=self.number([1, 16, 100], given=0.6), format=output)
            return self.add("write", f"transit/random{self.value(['', '', '/7'], ['/0', '/x'])}", body)
        path, options, _ = self.path_and_hash("transit/hash", ["algorithm"])
        return self.add("write", path, present(input=self.bytes(), format=output, **options))

    def sequence(self):
        key_type = self.random.choice(KEY_TYPES + KEY_TYPES[:1] * 2)
        self.add("write", "transit/keys/k", present(type=key_type, key_size=32 if key_type == "hmac" else ABSENT))
        encrypts, signs = (5, 0.2) if key_type.startswith("aes") else (0.2, 0.2 if key_type == "hmac" else 8)
        return self.draw({
            self.encrypt: encrypts, self.decrypt: 1.4 * encrypts, self.rewrap: encrypts / 2, self.data_key: encrypts / 3,
            self.sign: signs, self.hmac: 2, self.verify: 2 + signs,
            # An RSA key takes long to generate.
            self.rotate: 1 if key_type == "rsa-2048" else 3,
            self.create: 1, self.read: 2, self.configure: 3, self.trim: 1, self.delete: 0.5, self.keyless: 1, self.stray: 0.5,
        }, 50)


class Secrets(Sequence):
    def path(self, route):
        return f"secret/{route}/{self.random.choice(SECRETS)}"

    def content(self, depth=0):
        values = ["text", "", "ä\n\"\u2028", 0, -7, 1.5, LONG_NUMBER, True, None, None, [1, None, {"a": None}]]
        names = self.random.sample("abcd", self.random.randrange(4))
        return {name: self.content(depth + 1) if depth < 2 and self.chance(0.3) else self.random.choice(values) for name in names}

    def version_body(self):
        options = present(cas=self.number([0, 1, 1, 2, 3, 4], given=0.8))
        return present(
            data=self.value([self.content()], ["text", [1], None, ABSENT]), options=self.value([options], ["cas", None], given=0.35)
        )

    def put(self):
        self.add("write", self.path("data"), self.version_body())

    def put_many(self):
        for number in range(self.one_of(3, 11)):
            self.add("write", "secret/data/a", {"data": {"number": number}})

    def patch(self):
        self.add("PATCH", self.path("data"), self.version_body(), self.value([MERGE_PATCH], [{"Content-Type": "application/json"}]))

    def get(self):
        version = self.value([0, 1, 1, 2, 3, 5], [99, -1, "x"], given=0.5)
        self.add("GET", self.path("data") + ("" if version is ABSENT else f"?version={version}"))

    def get_subkeys(self):
        self.add("GET", self.path("subkeys") + self.one_of("", "?depth=1", "?version=1&depth=2"))

    def delete(self):
        self.add("DELETE", self.path("data"))

    def change_versions(self):
        proper = [[1], [2], ["1"], [1, 2], ["2", 3], [3, 99], [1, 1], [4, 5, 6], 1, "2"]
        versions = self.value(proper, [[], ["x"], [0], [-1], "1,2", None, ABSENT])
        self.add("write", self.path(self.one_of("delete", "undelete", "undelete", "destroy")), present(versions=versions))

    def settings(self):
        labels = [{}, {"owner": "a"}, {"owner": "b", "team": "ä"}, {"number": 1}]
        return present(
            max_versions=self.number([0, 1, 2, 3, 10, 11], given=0.5),
            cas_required=self.flag(given=0.2),
            delete_version_after=self.value([0, "0s", "1h", 7200, "90m", "30d"], ["soon", "-1h"], given=0.3),
            custom_metadata=self.value(labels, ["text", {"owner": ""}, {"owner": {"a": 1}}, {"owner": None}, None], given=0.4),
        )

    def put_metadata(self):
        self.add("write", self.path("metadata"), self.settings())

    def patch_metadata(self):
        self.add("PATCH", self.path("metadata"), self.settings(), MERGE_PATCH)

    def get_metadata(self):
        self.add("GET", self.path("metadata"))

    def erase(self):
        self.add("DELETE", self.path("metadata"))

    def list(self):
        self.add("LIST", "secret/metadata" + self.one_of("", "/", "/a", "/a/", "/a/b/", "/a/b/c", "/D"))

    def sequence(self):
        return self.draw({
            self.put: 8, self.put_many: 0.5, self.patch: 3, self.get: 8, self.delete: 1.5, self.change_versions: 4,
            self.put_metadata: 2, self.patch_metadata: 1, self.get_metadata: 4, self.erase: 0.7, self.list: 2, self.stray: 0.7,
            self.get_subkeys: 1,
        }, 50)


class Tokens(Sequence):
    def token(self):
        token = Result(self.earlier("auth/jwt/login").step, "client_token")
        return self.one_of({"X-Vault-Token": token}, {"X-Vault-Token": None, "Authorization": ["Bearer ", token]})

    def log_in(self):
        jwt = self.one_of(*["proper"] * 5, "expired", "other issuer", "other audience", "other subject", "other key", "unsigned")
        body = present(role=self.value(["job"], ["absent", ABSENT]), jwt=self.value([Result(-1, jwt)], ["a.b.c", "", ABSENT]))
        self.add("write", "auth/jwt/login", body, {"X-Vault-Token": self.one_of(None, None, "stale")})

    def look_up(self):
        self.add("GET", "auth/token/lookup-self", None, self.token())

    def renew(self):
        body = present(increment=self.value(list(INCREMENTS), ["soon"], given=0.8))
        self.add("write", "auth/token/renew-self", body, self.token())

    def revoke(self):
        self.add("write", "auth/token/revoke-self", None, self.token())

    def use(self):
        self.add(*self.one_of(("write", "secret/data/a", {"data": {"a": 1}}), ("GET", "secret/data/a", None)), self.token())

    def sequence(self):
        self.add("write", "auth/jwt/login", {"role": "job", "jwt": Result(-1, "proper")}, {"X-Vault-Token": None})
        return self.draw({self.log_in: 1.5, self.look_up: 3, self.renew: 3, self.revoke: 0.7, self.use: 3}, 25)


class Rare(Sequence):
    """The intended differences that drawn requests seldom reach."""

    def sequence(self):
        for method, path, body in [
            ("PUT", "transit/keys/k", {"type": "ed25519"}),
            ("PUT", "transit/sign/k/none", {"input": "YQ=="}),
            ("PUT", "transit/keys/k/rotate", None),
            ("PUT", "transit/keys/k/config", {"min_decryption_version": 2, "min_encryption_version": 2}),
            ("PUT", "transit/keys/k/trim", {"min_available_version": 1}),
            ("PUT", "transit/keys/k/trim", {"min_available_version": 2}),
            ("PUT", "transit/keys/k/config", {"min_decryption_version": 1, "auto_rotate_period": "30d"}),
            ("GET", "transit/keys/k", None),
            ("PUT", "secret/metadata/a", {"max_versions": 11}),
            ("GET", "transit/export/encryption-key/k", None),
        ]:
            self.add(method, path, body)
        self.add("GET", "secret/data/b/../a")
        self.add("GET", "secret/data/a", None, {"X-Vault-Wrap-TTL": "1m"})
        self.add("GET", "secret/data/a", None, {"X-Vault-Namespace": "nobody"})
        self.add("GET", "sys/internal/ui/mounts/secret/a")
        return self.requests


def draw(seed, members):
    if seed == 0:
        return Rare(seed, members).sequence()
    kinds = [Transit, Secrets, Transit, Secrets, Transit, Transit, Secrets, Tokens]
    return kinds[seed % len(kinds)](seed, members).sequence()
