"""Sends the same drawn sequences of requests to OpenBao and to a group, and compares the answers.

Each request goes to a drawn member. KEYRAFT_HTTP_SEEDS=FIRST..END selects other seeds, and KEYRAFT_HTTP_SHORTENED says
how many failed sequences are shortened.
"""

import collections
import copy
import json
import os
import sys
from dataclasses import dataclass
from urllib.parse import quote

import differences
import sequences
from servers import (
    AUDIENCE,
    ISSUER,
    SUBJECT,
    Issuer,
    Server,
    add_client,
    bind_jwt,
    member_urls,
    openbao,
)
from side import Side

SEEDS = "0..48"
# Shortening a sequence replays it many times.
SHORTENED_MAX = int(os.environ.get("KEYRAFT_HTTP_SHORTENED", "3"))


@dataclass
class Mismatch:
    request: sequences.Request
    # Mismatches of one kind probably have one cause.
    kind: tuple
    text: str


def unequal(expected, actual, path=""):
    """The paths at which two answers differ."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for name in sorted(expected.keys() | actual.keys()):
            part = "N" if name.isdigit() else name
            yield from unequal(expected.get(name, ...), actual.get(name, ...), f"{path}.{part}")
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for parts in zip(expected, actual):
            yield from unequal(*parts, f"{path}[]")
    elif type(expected) is not type(actual) or expected != actual:
        yield path


def listed(server, path):
    answer = server.send("LIST", path)
    return [] if answer.status == 404 else answer.data["keys"]


def erase_everything(server):
    for name in listed(server, "transit/keys"):
        server.change("POST", f"transit/keys/{name}/config", {"deletion_allowed": True})
        server.change("DELETE", f"transit/keys/{name}")
    paths = ["secret/metadata/"]
    for path in paths:
        if path.endswith("/"):
            paths.extend(path + quote(name) for name in listed(server, path))
        else:
            server.change("DELETE", path)


class Comparison:
    def __init__(self, reference, group, jwts):
        self.servers = (reference, group)
        self.jwts = jwts
        self.used_rows = collections.Counter()
        self.statuses = collections.Counter()

    def mismatches(self, requests):
        for server in self.servers:
            erase_everything(server)
        sides = [Side(server, self.jwts) for server in self.servers]
        for request in requests:
            mismatch = self.compare(request, *sides)
            # An intended difference may have given a result to only one side.
            for name in sides[0].results.keys() ^ sides[1].results.keys():
                for side in sides:
                    side.results.pop(name, None)
            if mismatch:
                yield mismatch
                # The states may differ from here on.
                if request.method not in ("GET", "LIST") and request.route.startswith(("transit/keys", "secret/", "auth/")):
                    return

    def compare(self, request, reference, group):
        key = request.key and reference.server.send("GET", f"transit/keys/{request.key}")
        key = key.data if key and key.status == 200 else None
        actual = group.send(request)
        for row, status, applies in differences.REFUSALS:
            if applies(request, key):
                self.used_rows[row] += 1
                if actual.status == status and differences.names_a_reason(actual):
                    return None
                return Mismatch(request, (row, request.route, actual.status), f"the manual: {status} ({row})\nkeyraft: {actual}")
        translated = request
        for row, translate in differences.TRANSLATIONS:
            before, translated = translated, translate(translated, key, reference)
            self.used_rows[row] += before != translated
        expected = reference.send(translated)
        text = "\n".join(f"{name}: {it.status} {json.dumps(it.body)}" for name, it in (("OpenBao", expected), ("keyraft", actual)))
        if reference.bad_signatures or group.bad_signatures:
            text = f"these do not verify:\nOpenBao: {reference.bad_signatures}\nkeyraft: {group.bad_signatures}"
            reference.bad_signatures, group.bad_signatures = [], []
            return Mismatch(request, (request.route, "signature"), text)
        self.statuses[request.route, expected.status] += 1
        for row, adjust in differences.ADJUSTMENTS:
            before = copy.deepcopy((expected, actual))
            adjust(request, expected, actual)
            self.used_rows[row] += before[0] != before[1] and before != (expected, actual)
        fields = sorted(set(unequal(expected.body, actual.body))) if expected.status == actual.status else ["status"]
        if not fields:
            return None
        return Mismatch(request, (request.route, expected.status, actual.status, *fields), f"different: {' '.join(fields)}\n{text}")

    def shorten(self, requests, mismatch):
        """Leaves out requests, first in blocks, as long as the last one has the same kind of mismatch."""
        earlier = requests[: mismatch.request.step]
        size = len(earlier)
        while size:
            for start in reversed(range(0, len(earlier), size)):
                fewer = earlier[:start] + earlier[start + size :]
                last = [*self.mismatches([*fewer, mismatch.request])][-1:]
                if last and (last[0].request, last[0].kind) == (mismatch.request, mismatch.kind):
                    earlier, mismatch = fewer, last[0]
            size //= 2
        return earlier, mismatch


def set_up_logins(reference, issuer):
    """Lets the role `job` log in at both sides, with tokens that last for an hour, and at most for a day."""
    reference.change("POST", "sys/policy/job", {"policy": 'path "secret/*" { capabilities = ["create", "read", "update"] }'})
    reference.change("POST", "sys/auth/jwt", {"type": "jwt"})
    reference.change("POST", "auth/jwt/config", {"jwt_validation_pubkeys": [issuer.pem()], "bound_issuer": ISSUER})
    binding = {"role_type": "jwt", "bound_audiences": [AUDIENCE], "bound_subject": SUBJECT, "user_claim": "sub"}
    reference.change("POST", "auth/jwt/role/job", binding | {"token_policies": ["job"], "token_ttl": "1h", "token_max_ttl": "24h"})
    bind_jwt("job", issuer)
    return {
        "proper": issuer.jwt(),
        "expired": issuer.jwt(exp=1_000_000_000),
        "other issuer": issuer.jwt(iss="https://other.example"),
        "other audience": issuer.jwt(aud=["other"]),
        "other subject": issuer.jwt(sub="other"),
        "other key": Issuer().jwt(),
        "unsigned": issuer.jwt("none"),
    }


def main():
    unknown = differences.rows() - set(differences.rows_of_the_manual())
    assert not unknown, f"the table in docs/reference/http.md lacks these differences: {unknown}"
    seeds = os.environ.get("KEYRAFT_HTTP_SEEDS", SEEDS)
    group = Server(member_urls(), add_client("job"), os.environ["PORT_CA"])
    with openbao() as reference:
        comparison = Comparison(reference, group, set_up_logins(reference, Issuer()))
        found = {}
        for seed in range(*map(int, seeds.split(".."))):
            requests = sequences.draw(seed, len(member_urls()))
            for mismatch in comparison.mismatches(requests):
                found.setdefault(mismatch.kind, (seed, requests, mismatch))
        print(f"{comparison.statuses.total()} answers were compared; intended differences: {dict(comparison.used_rows)}")
        for number, (seed, requests, mismatch) in enumerate(found.values()):
            earlier, mismatch = comparison.shorten(requests, mismatch) if number < SHORTENED_MAX else (["..."], mismatch)
            print(f"\nKEYRAFT_HTTP_SEEDS={seed}..{seed + 1}", *earlier, mismatch.request, mismatch.text, sep="\n")
    if found:
        sys.exit(f"{len(found)} kinds of differences are not in docs/reference/http.md")
    if seeds == SEEDS:
        unused = [row for row in differences.rows() if not comparison.used_rows[row]]
        assert not unused, f"no sequence shows these differences: {unused}"
        routes = {route for route, _ in comparison.statuses if "nowhere" not in route}
        failing = [route for route in routes if not comparison.statuses[route, 200] + comparison.statuses[route, 204]]
        assert not failing, f"no request with these routes has succeeded: {failing}"


if __name__ == "__main__":
    main()
