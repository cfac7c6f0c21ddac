"""The differences from OpenBao that the differential test allows. Each names a row of the manual's table."""

import copy
import json
import re

from sequences import INCREMENTS, LONG_NUMBER
from servers import MANUAL

# (row, keyraft's status, whether it applies to a request and to OpenBao's description of its key).
# OpenBao does not get such a request, so that both sides keep the same state.
REFUSALS = []
# (row, a function that returns the body that means to OpenBao what the request means to keyraft).
TRANSLATIONS = []
# (row, a function that takes the difference out of the answers of OpenBao and of keyraft).
ADJUSTMENTS = []


def rows_of_the_manual():
    table = (MANUAL / "reference/http.md").read_text().split("\n## Differences from OpenBao\n")[1].split("\n## ")[0]
    return [line.split("|")[1].strip() for line in table.splitlines() if line.startswith("| ")][2:]


def rows():
    return {rule[0] for rule in REFUSALS + TRANSLATIONS + ADJUSTMENTS}


def refusal(row, status):
    return lambda applies: REFUSALS.append((row, status, applies))


def translation(row):
    return lambda translate: TRANSLATIONS.append((row, translate))


def adjustment(row):
    return lambda adjust: ADJUSTMENTS.append((row, adjust))


def is_write(request, route):
    return request.route == route and request.method in ("POST", "PUT")


def data_of(answer):
    return answer.body.get("data") or {} if isinstance(answer.body, dict) else {}


def names_a_reason(answer):
    return any(answer.body.get("errors", [])) or all(item.get("error") for item in data_of(answer).get("batch_results", [{}]))


def replace(answer, name, value):
    if name in data_of(answer):
        answer.body["data"][name] = value


def number(value):
    """A field as a number, or None."""
    return int(value) if re.fullmatch(r"-?\d+", str(value)) else None


@adjustment("mounts")
def description_of_a_mount(request, openbao, keyraft):
    if request.route == "sys/internal":
        for answer in (openbao, keyraft):
            answer.body["data"] = {name: answer.data[name] for name in ("path", "type", "options")}


@translation("null")
def null_setting(request, reference):
    if request.route == "transit/keys/config":
        return {name: value for name, value in request.fields.items() if value is not None}
    return request.body


@adjustment("batches")
def items_of_other_types(request, openbao, keyraft):
    if openbao.status == 500 and "failed to parse batch input" in str(openbao.body) and "batch_results" in data_of(keyraft):
        openbao.status, openbao.body = keyraft.status, copy.deepcopy(keyraft.body)


@refusal("namespaces", 403)
def other_namespace(request, key):
    return "X-Vault-Namespace" in request.headers


@refusal("response wrapping", 400)
def response_wrapping(request, key):
    return "X-Vault-Wrap-TTL" in request.headers


@refusal("paths", 400)
def dots_in_a_path(request, key):
    return "/../" in request.path


@refusal("key types", 400)
def chacha20(request, key):
    return is_write(request, "transit/keys") and request.fields.get("type") == "chacha20-poly1305"


@refusal("key types", 400)
def rsa_encryption(request, key):
    routes = ("transit/encrypt", "transit/decrypt", "transit/rewrap", "transit/datakey")
    return key and key["type"].startswith("rsa") and any(is_write(request, route) for route in routes)


@adjustment("key types")
def rsa_description(request, openbao, keyraft):
    if data_of(openbao).get("type", "").startswith("rsa"):
        replace(openbao, "supports_encryption", False)
        replace(openbao, "supports_decryption", False)


@refusal("derived keys", 400)
def derived_key(request, key):
    return is_write(request, "transit/keys") and request.fields.get("derived") is True


@adjustment("derived keys")
def derivation_in_the_description(request, openbao, keyraft):
    replace(openbao, "supports_derivation", False)


@refusal("export", 400)
def export(request, key):
    return request.route in ("transit/export", "transit/backup") or request.fields.get("exportable") is True


@refusal("creation by encrypting", 400)
def creation_by_encrypting(request, key):
    return is_write(request, "transit/encrypt") and key is None


@adjustment("trimming")
def nothing_was_trimmed(request, openbao, keyraft):
    if data_of(openbao).get("min_available_version") == 1:
        replace(openbao, "min_available_version", 0)


@refusal("versions of secrets", 400)
def many_versions(request, key):
    return (number(request.fields.get("max_versions")) or 0) not in range(11)


@refusal("contents of secrets", 400)
def null_content(request, key):
    return is_write(request, "secret/data") and request.fields.get("data", {}) is None


@adjustment("contents of secrets")
def rounded_numbers(request, openbao, keyraft):
    if request.route == "secret/data" and keyraft.status == 200:
        openbao.body = json.loads(json.dumps(openbao.body).replace(str(int(float(LONG_NUMBER))), str(LONG_NUMBER)))


@translation("metadata")
def patch_of_metadata(request, reference):
    if (request.method, request.route) != ("PATCH", "secret/metadata"):
        return request.body
    labels = request.fields.get("custom_metadata", {})
    if isinstance(labels, dict):
        labels = {name: str(value) if isinstance(value, int) else value for name, value in labels.items()}
    return request.fields | {"custom_metadata": labels}


@adjustment("metadata")
def versions_of_metadata(request, openbao, keyraft):
    data_of(openbao).pop("current_metadata_version", None)


@adjustment("policies")
def policies(request, openbao, keyraft):
    for fields in token_fields(request, openbao):
        fields.update({name: ["default"] for name in ("policies", "token_policies") if name in fields})


@adjustment("tokens")
def identity(request, openbao, keyraft):
    for fields in token_fields(request, openbao):
        fields["entity_id"] = ""
        fields["metadata" if "metadata" in fields else "meta"]["client"] = "job"
        if "display_name" in fields:
            fields.update(display_name="job", explicit_max_ttl=24 * 3600)
        for name in ("last_renewal", "last_renewal_time"):
            fields.pop(name, None)


@translation("tokens")
def shorter_renewal(request, reference):
    if request.route == "auth/token/renew-self":
        token = reference.server.send("GET", "auth/token/lookup-self", None, reference.headers(request))
        asked = INCREMENTS.get(request.fields.get("increment", 0))
        if token.status == 200 and asked and asked < token.data["ttl"] - 60:
            return request.body | {"increment": token.data["ttl"]}
    return request.body


def token_fields(request, answer):
    return [answer.body["auth"] or answer.body["data"]] if request.route.startswith("auth/") and answer.status == 200 else []


@adjustment("bad input")
def bad_input(request, openbao, keyraft):
    if (openbao.status, keyraft.status) == (500, 400):
        openbao.status = 400


@adjustment("messages")
def messages(request, openbao, keyraft):
    if openbao.status == 404 and not data_of(openbao) and "errors" not in openbao.body:
        openbao.body = {"errors": openbao.body["warnings"] if openbao.body else []}
    for answer in (openbao, keyraft):
        if isinstance(answer.body, dict):
            if answer.body.get("errors"):
                answer.body["errors"] = ["<text>"]
            if "warnings" in answer.body:
                warnings = answer.body["warnings"] or []
                answer.body["warnings"] = answer.status == 200 and any("no_such_field" in warning for warning in warnings)
        for item in data_of(answer).get("batch_results", []):
            if item.get("error"):
                item["error"] = "<text>"
