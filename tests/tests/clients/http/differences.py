"""The differences from OpenBao that the differential test allows. Each names a row of the manual's table."""

from servers import MANUAL

# (row, keyraft's status, whether it applies to a request and to OpenBao's description of its key).
# OpenBao does not get such a request, so that both sides keep the same state.
REFUSALS = []
# (row, a function that takes the difference out of the answers of OpenBao and of keyraft).
ADJUSTMENTS = []


def rows_of_the_manual():
    table = (MANUAL / "reference/http.md").read_text().split("\n## Differences from OpenBao\n")[1].split("\n## ")[0]
    return [line.split("|")[1].strip() for line in table.splitlines() if line.startswith("| ")][2:]


def rows():
    return {rule[0] for rule in REFUSALS + ADJUSTMENTS}


def refusal(row, status):
    return lambda applies: REFUSALS.append((row, status, applies))


def adjustment(row):
    return lambda adjust: ADJUSTMENTS.append((row, adjust))


def is_write(request, route):
    return request.route == route and request.method in ("POST", "PUT")


def data_of(answer):
    return answer.body.get("data") or {} if isinstance(answer.body, dict) else {}


def names_a_reason(answer):
    return any(answer.body.get("errors", [])) or all(item.get("error") for item in data_of(answer).get("batch_results", [{}]))


@refusal("key types", 400)
def other_key_type(request, key):
    return is_write(request, "transit/keys") and request.fields.get("type") == "chacha20-poly1305"


@refusal("derived keys", 400)
def derived_key(request, key):
    return is_write(request, "transit/keys") and request.fields.get("derived") is True


@refusal("export", 400)
def export(request, key):
    return request.route in ("transit/export", "transit/backup") or request.fields.get("exportable") is True


@refusal("creation by encrypting", 400)
def creation_by_encrypting(request, key):
    return is_write(request, "transit/encrypt") and key is None


@refusal("response wrapping", 400)
def response_wrapping(request, key):
    return "X-Vault-Wrap-TTL" in request.headers


@refusal("paths", 400)
def dots_in_a_path(request, key):
    return "/../" in request.path


@adjustment("bad input")
def bad_input(request, openbao, keyraft):
    if (openbao.status, keyraft.status) == (500, 400):
        openbao.status = 400


@adjustment("messages")
def messages(request, openbao, keyraft):
    for answer in (openbao, keyraft):
        if isinstance(answer.body, dict):
            if answer.body.get("errors"):
                answer.body["errors"] = ["<text>"]
            if "warnings" in answer.body:
                warnings = answer.body["warnings"] or []
                answer.body["warnings"] = any("no_such_field" in warning for warning in warnings)
        for item in data_of(answer).get("batch_results", []):
            if item.get("error"):
                item["error"] = "<text>"
