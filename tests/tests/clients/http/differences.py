"""The differences from OpenBao that the differential test allows. Each names a row of the manual's table."""

import copy
import json
import re
from dataclasses import replace

from sequences import INCREMENTS, LONG_NUMBER, MERGE_PATCH
from servers import MANUAL

# (row, keyraft's status, whether it applies to a request and to OpenBao's description of its key).
# OpenBao does not get such a request, so that both sides keep the same state.
REFUSALS = []
# (row, a function that returns the request that means to OpenBao what the drawn one means to keyraft).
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


def set_field(answer, name, value):
    if name in data_of(answer):
        answer.body["data"][name] = value


def without(request, names):
    return replace(request, body={name: value for name, value in request.body.items() if name not in names}) if names else request


def number(value):
    """A field as a number, or None."""
    return int(value) if re.fullmatch(r"-?\d+", str(value)) else None


@adjustment("mounts")
def description_of_a_mount(request, openbao, keyraft):
    if request.route == "sys/internal":
        for answer in (openbao, keyraft):
            answer.body["data"] = {name: answer.data[name] for name in ("path", "type", "options")}


@translation("null")
def null_setting(request, key, reference):
    names = {"transit/keys/config": request.fields, "transit/random": ["bytes"], "transit/datakey": ["bits"]}
    nulls = [name for name in names.get(request.route, []) if request.fields.get(name, 0) is None]
    return without(request, nulls)


@translation("refused settings")
def minimum_below_the_trimmed_versions(request, key, reference):
    if key and request.route == "transit/keys/config":
        minimums = [number(request.fields.get(name)) for name in ("min_decryption_version", "min_encryption_version")]
        if any(minimum is not None and minimum < key["min_available_version"] for minimum in minimums):
            return without(request, request.fields.keys() & {"auto_rotate_period", "deletion_allowed"})
    return request


@adjustment("HMACs")
def short_hmac_keys(request, openbao, keyraft):
    if "key_size" in data_of(openbao):
        set_field(openbao, "key_size", max(64, data_of(openbao)["key_size"]))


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


@refusal("key types", 200)
def rsa_rewrapping_in_a_batch(request, key):
    return key and key["type"].startswith("rsa") and is_write(request, "transit/rewrap") and request.fields.get("batch_input")


@refusal("key types", 400)
def rsa_encryption(request, key):
    routes = ("transit/encrypt", "transit/decrypt", "transit/rewrap", "transit/datakey")
    return key and key["type"].startswith("rsa") and any(is_write(request, route) for route in routes)


@adjustment("key types")
def rsa_description(request, openbao, keyraft):
    if data_of(openbao).get("type", "").startswith("rsa"):
        set_field(openbao, "supports_encryption", False)
        set_field(openbao, "supports_decryption", False)


@refusal("derived keys", 400)
def derived_key(request, key):
    return is_write(request, "transit/keys") and request.fields.get("derived") is True


@adjustment("derived keys")
def derivation_in_the_description(request, openbao, keyraft):
    set_field(openbao, "supports_derivation", False)


@refusal("export", 400)
def export(request, key):
    return request.route in ("transit/export", "transit/backup") or request.fields.get("exportable") is True


@refusal("creation by encrypting", 400)
def creation_by_encrypting(request, key):
    return is_write(request, "transit/encrypt") and key is None


@translation("trimming")
def trimming_of_nothing(request, key, reference):
    is_permitted = key and key["min_encryption_version"] and not key["min_available_version"]
    if is_permitted and request.route == "transit/keys/trim" and number(request.fields.get("min_available_version")) == 1:
        return replace(without(request, ["min_available_version"]), path=f"transit/keys/{request.key}/config")
    return request


@refusal("versions of secrets", 400)
def many_versions(request, key):
    return (number(request.fields.get("max_versions")) or 0) not in range(11)


@refusal("contents of secrets", 400)
def null_content(request, key):
    is_patch = request.method == "PATCH" and request.headers == MERGE_PATCH
    return request.route == "secret/data" and (is_patch or is_write(request, "secret/data")) and request.fields.get("data", {}) is None


@adjustment("contents of secrets")
def rounded_numbers(request, openbao, keyraft):
    if request.route == "secret/data" and keyraft.status == 200:
        openbao.body = json.loads(json.dumps(openbao.body).replace(str(int(float(LONG_NUMBER))), str(LONG_NUMBER)))


@adjustment("contents of secrets")
def null_in_a_list_of_a_patch(request, openbao, keyraft):
    if request.route == "secret/data" and keyraft.status == 200:
        openbao.body = json.loads(json.dumps(openbao.body).replace("[1, null, {}]", '[1, null, {"a": null}]'))


@translation("metadata")
def patch_of_metadata(request, key, reference):
    if (request.method, request.route) != ("PATCH", "secret/metadata"):
        return request
    labels = request.fields.get("custom_metadata", {})
    if isinstance(labels, dict):
        labels = {name: str(value) if isinstance(value, int) else value for name, value in labels.items()}
    return replace(request, body=request.fields | {"custom_metadata": labels})


@adjustment("metadata")
def versions_of_metadata(request, openbao, keyraft):
    data_of(openbao).pop("current_metadata_version", None)


@adjustment("settings of all secrets")
def default_of_max_versions(request, openbao, keyraft):
    if request.route == "secret/config" and data_of(openbao).get("max_versions") == 0:
        set_field(openbao, "max_versions", 10)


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
def shorter_renewal(request, key, reference):
    if request.route == "auth/token/renew-self":
        token = reference.server.send("GET", "auth/token/lookup-self", None, reference.headers(request))
        asked = INCREMENTS.get(request.fields.get("increment", 0))
        if token.status == 200 and asked and asked < token.data["ttl"] - 60:
            return replace(request, body=request.body | {"increment": token.data["ttl"]})
    return request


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
