"""KMIP requests field by field, for the scripts that script.rs runs. Names and numbers are PyKMIP's.

    db = Connection("db", member=1, version=(2, 1))
    key = db.create(*aes(), name("master"))
    assert db.call("Get", key)["KeyFormatType"] == T.KeyFormatType.Raw
    db.refused("ObjectNotFound", "Get", T.UniqueIdentifier("0"))

`T.Tag(value)` is a field whose type follows from the value, `T.Tag(fields...)` a structure, and `T.Tag.Name` an
enumeration. Among fields, None is left out and a list is spliced in.
"""
import json
import os
import socket
import ssl
import subprocess
from dataclasses import dataclass
from functools import cache
from importlib.machinery import PathFinder
from importlib.util import find_spec, module_from_spec

# `from kmip.core import enums` would load all of PyKMIP, which takes half a second in every script.
SPEC = PathFinder.find_spec("enums", [os.path.dirname(find_spec("kmip").origin) + "/core"])
enums = module_from_spec(SPEC)
SPEC.loader.exec_module(enums)


class Long(int):
    """A Long Integer."""


class Big(int):
    """A Big Integer."""


class Enumeration(int):
    """A value of an enumeration."""


class Date(int):
    """A Date-Time, in seconds since 1970."""


class Interval(int):
    """An Interval, in seconds."""


TYPES = [None, tuple, int, Long, Big, Enumeration, bool, str, bytes, Date, Interval]
LENGTHS = {int: 4, Long: 8, Enumeration: 4, bool: 8, Date: 8, Interval: 4}
UNSIGNED = (Enumeration, Interval)
TAG_NAMES = {tag.value: tag.name for tag in enums.Tags}
ATTRIBUTE_NAMES = {tag.value: text for text, tag in enums.attribute_name_tag_table}
# The tags whose enumeration has another name.
ENUMERATIONS = {"MASK_GENERATOR_HASHING_ALGORITHM": "HashingAlgorithm", "ATTRIBUTE_REFERENCE": "Tags"}


def letters(text):
    return "".join(filter(str.isalnum, text)).lower()


@cache
def members(namespace):
    return {letters(key): value for key, value in getattr(namespace, "__members__", vars(namespace)).items()}


def flatten(fields):
    lists = (flatten(field) if isinstance(field, (list, tuple)) else [field] for field in fields if field is not None)
    return tuple(field for part in lists for field in part)


@dataclass(frozen=True)
class Tag:
    number: int

    def __call__(self, *values):
        is_simple = len(values) == 1 and isinstance(values[0], (int, str, bytes))
        return Field(self, values[0] if is_simple else flatten(values))

    def __getattr__(self, text):
        return self(Enumeration(members(self.enumeration())[letters(text)].value))

    def __repr__(self):
        return TAG_NAMES.get(self.number, hex(self.number))

    def enumeration(self):
        return members(enums).get(letters(ENUMERATIONS.get(repr(self), repr(self))), ())


class Tags:
    def __getattr__(self, text):
        return Tag(members(enums.Tags)[letters(text)].value)

    __getitem__ = __getattr__


T = Tags()


@dataclass(frozen=True)
class Field:
    tag: Tag
    value: object

    def all(self, tag):
        """The outermost fields with this tag, at any depth."""
        fields = self.value if isinstance(self.value, tuple) else ()
        return [found for field in fields for found in ([field] if field.tag == T[tag] else field.all(tag))]

    def __getitem__(self, tag):
        found = self.all(tag)
        assert found, f"no {tag} in {self}"
        return found[0]

    def __contains__(self, tag):
        return bool(self.all(tag))

    def __repr__(self):
        known = self.tag.enumeration() if isinstance(self.value, Enumeration) else ()
        return f"{self.tag}={next((each.name for each in known if each.value == self.value), repr(self.value))}"

    def __bytes__(self):
        kind, body = type(self.value), self.value
        if kind is tuple:
            body = b"".join(map(bytes, body))
        elif kind is str:
            body = body.encode()
        elif kind is not bytes:
            length = LENGTHS.get(kind, body.bit_length() // 64 * 8 + 8)
            body = body.to_bytes(length, "big", signed=kind not in UNSIGNED)
        head = self.tag.number << 40 | TYPES.index(kind) << 32 | len(body)
        return head.to_bytes(8, "big") + body + bytes(-len(body) % 8)


def decode(data):
    fields = []
    while data:
        tag, kind, length = Tag(int.from_bytes(data[:3], "big")), TYPES[data[3]], int.from_bytes(data[4:8], "big")
        body, data = data[8:8 + length], data[8 + length + -length % 8:]
        assert len(body) == length == LENGTHS.get(kind, length), f"the length of {tag}"
        if issubclass(kind, int):
            body = kind(int.from_bytes(body, "big", signed=kind not in UNSIGNED))
        fields.append(Field(tag, decode(body) if kind is tuple else body.decode() if kind is str else body))
    return tuple(fields)


def name(text):
    return T.Name(T.NameValue(text), T.NameType.UninterpretedTextString)


def custom(text, value):
    """The custom attribute "x-name", in the form of KMIP 2."""
    vendor, rest = text.split("-", 1)
    return T.Attribute(T.VendorIdentification(vendor), T.AttributeName(rest), T.AttributeValue(value))


def usage(*names):
    return T.CryptographicUsageMask(sum(members(enums.CryptographicUsageMask)[letters(n)].value for n in names))


def aes(bits=256):
    return [T.CryptographicAlgorithm.AES, T.CryptographicLength(bits), usage("Encrypt", "Decrypt")]


def key_block(form, material, *more):
    return T.KeyBlock(getattr(T.KeyFormatType, form), T.KeyValue(T.KeyMaterial(material)), *more)


def aes_key(value, form="Raw"):
    return T.SymmetricKey(key_block(form, value, aes(len(value) * 8)[:2]))


def secret_data(value):
    return T.SecretData(T.SecretDataType.Password, key_block("Opaque", value))


def protocol_version(major, minor):
    return T.ProtocolVersion(T.ProtocolVersionMajor(major), T.ProtocolVersionMinor(minor))


def payload(result):
    """The payload of a response's batch item, which must have succeeded."""
    assert result["ResultStatus"] == T.ResultStatus.Success, result
    return result["ResponsePayload"]


def keyraft(*arguments, member=0):
    """Runs a command that must succeed, and returns its JSON output."""
    command = [os.environ["KMIP_PROGRAM"], "--json", "--config", f"{chr(ord('a') + member)}/keyraft.toml", *arguments]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def port(member):
    return int(os.environ["KMIP_PORTS"].split()[member])


class Connection:
    """A connection of the client whose files are in this directory. It verifies the server, and its name."""

    def __init__(self, client, member=0, version=(1, 4), host="member.keyraft.internal", tls=ssl.TLSVersion.TLSv1_3,
                 header=()):
        context = ssl.create_default_context(cafile=f"{client}/authority.pem")
        context.load_cert_chain(f"{client}/certificate.pem", f"{client}/key.pem")
        context.maximum_version = tls
        self.version, self.is_kmip_2, self.header = version, version >= (2, 0), header
        plain = socket.create_connection(("127.0.0.1", port(member)), timeout=120)
        self.socket = context.wrap_socket(plain, server_hostname=host)

    def exchange(self, message):
        self.socket.sendall(bytes(message))
        with self.socket.makefile("rb") as stream:
            head = stream.read(8)
            if not head:
                raise ConnectionError("the member has closed the connection")
            return decode(head + stream.read(int.from_bytes(head[4:], "big")))[0]

    def batch(self, *requests, header=()):
        """Sends tuples of an operation and its fields, and returns the response's batch items."""
        ids = [T.UniqueBatchItemID(bytes([n])) if len(requests) > 1 else None for n in range(len(requests))]
        items = [T.BatchItem(getattr(T.Operation, operation), item_id, T.RequestPayload(fields))
                 for item_id, (operation, *fields) in zip(ids, requests)]
        head = T.RequestHeader(protocol_version(*self.version), self.header, header, T.BatchCount(len(items)))
        return self.exchange(T.RequestMessage(head, items)).all("BatchItem")

    def call(self, *request, header=()):
        (result,) = self.batch(request, header=header)
        return payload(result)

    def refused(self, reason, *request, header=()):
        """Expects a failure for this reason, and returns its message."""
        (result,) = self.batch(request, header=header)
        assert result.all("ResultReason") == [getattr(T.ResultReason, reason)], f"not {reason}: {result}"
        return result["ResultMessage"].value

    def attribute(self, field, index=None):
        """An attribute as AddAttribute and ModifyAttribute take it in this version."""
        if self.is_kmip_2:
            return T.NewAttribute(field)
        if field.tag == T.Attribute:
            vendor, rest, field = field.value
            text = f"{vendor.value}-{rest.value}"
        else:
            text = ATTRIBUTE_NAMES.get(field.tag.number) or repr(field.tag).replace("_", " ").title()
        position = None if index is None else T.AttributeIndex(index)
        return T.Attribute(T.AttributeName(text), position, T.AttributeValue(field.value))

    def attributes(self, *fields):
        """Attributes as Locate takes them."""
        return T.Attributes(fields) if self.is_kmip_2 else [self.attribute(field) for field in flatten(fields)]

    def template(self, *fields, of=""):
        """The attributes of a new object. For a key pair, `of` is Common, PrivateKey or PublicKey."""
        return T[f"{of}Attributes"](fields) if self.is_kmip_2 else T[f"{of}TemplateAttribute"](self.attributes(fields))

    def reference(self, text):
        """The name of an attribute, such as "Initial Date" or "x-name"."""
        if not self.is_kmip_2:
            return T.AttributeName(text)
        return T.AttributeReference(custom(text, "").value[:2] if text[1] == "-" else Enumeration(T[text].number))

    def create(self, *attributes):
        return self.call("Create", T.ObjectType.SymmetricKey, self.template(attributes))["UniqueIdentifier"]

    def create_pair(self, common, private, public):
        """Returns the identifiers of the private and the public key."""
        parts = {"Common": common, "PrivateKey": private, "PublicKey": public}
        pair = self.call("CreateKeyPair", [self.template(fields, of=of) for of, fields in parts.items()])
        return [T.UniqueIdentifier(pair[f"{of}KeyUniqueIdentifier"].value) for of in ("Private", "Public")]

    def register(self, managed_object, *attributes):
        # PyKMIP's name for that object type is not the specification's.
        kind = getattr(T.ObjectType, repr(managed_object.tag).replace("OPAQUE_OBJECT", "OPAQUE_DATA"))
        return self.call("Register", kind, self.template(attributes), managed_object)["UniqueIdentifier"]

    def locate(self, *attributes):
        return self.call("Locate", self.attributes(attributes)).all("UniqueIdentifier")

    def material(self, key, *fields):
        return self.call("Get", key, fields)["KeyMaterial"].value

    def get_attributes(self, key, *names):
        """Returns them in the form of KMIP 2 in every version."""
        return attributes_of(self.call("GetAttributes", key, [self.reference(text) for text in names]))


def attributes_of(response):
    if "Attributes" in response:
        return response["Attributes"]
    pairs = [(each["AttributeName"].value, each["AttributeValue"].value) for each in response.all("Attribute")]
    return T.Attributes([custom(text, value) if text[1] == "-" else T[text](value) for text, value in pairs])
