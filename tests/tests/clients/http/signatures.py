"""Verifies transit's signatures without a server."""

import base64

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, utils

HASHES = {
    "sha1": hashes.SHA1,
    "sha2-224": hashes.SHA224,
    "sha2-256": hashes.SHA256,
    "sha2-384": hashes.SHA384,
    "sha2-512": hashes.SHA512,
    "sha3-256": hashes.SHA3_256,
    "sha3-512": hashes.SHA3_512,
}


def split(text):
    """The version and the bytes of `vault:vN:BYTES`, in either kind of base64."""
    prefix, version, encoded = text.split(":")
    assert prefix == "vault" and version.startswith("v"), text
    return int(version[1:]), base64.urlsafe_b64decode(encoded + "==")


def verify(description, text, data, options):
    """Raises InvalidSignature unless `text` is exactly what a request with these options asks for."""
    version, signature = split(text)
    public = description["keys"][str(version)]["public_key"]
    is_jws = options.get("marshaling_algorithm") == "jws"
    assert text.split(":")[2] == (base64.urlsafe_b64encode(signature).rstrip(b"=") if is_jws else base64.b64encode(signature)).decode()
    if description["type"] == "ed25519":
        return ed25519.Ed25519PublicKey.from_public_bytes(base64.b64decode(public, validate=True)).verify(signature, data)
    key = serialization.load_pem_public_key(public.encode())
    hash_name = options.get("hash_algorithm") or options.get("algorithm") or "sha2-256"
    if hash_name == "none" and not isinstance(key, ec.EllipticCurvePublicKey):
        assert key.recover_data_from_signature(signature, padding.PKCS1v15(), None) == data
        return None
    # Without a hash, the drawn input has the length of SHA-256.
    digest = HASHES["sha2-256" if hash_name == "none" else hash_name]()
    algorithm = utils.Prehashed(digest) if options.get("prehashed") in (True, "true") else digest
    if isinstance(key, ec.EllipticCurvePublicKey):
        if is_jws:
            half = (key.key_size + 7) // 8
            assert len(signature) == 2 * half, text
            signature = utils.encode_dss_signature(*(int.from_bytes(part, "big") for part in (signature[:half], signature[half:])))
        return key.verify(signature, data, ec.ECDSA(algorithm))
    if options.get("signature_algorithm") == "pkcs1v15":
        return key.verify(signature, data, padding.PKCS1v15(), algorithm)
    salt = str(options.get("salt_length", "auto"))
    if salt in ("auto", "0"):
        salt_bytes = padding.calculate_max_pss_salt_length(key, digest)
    else:
        salt_bytes = digest.digest_size if salt in ("hash", "-1") else int(salt)
    return key.verify(signature, data, padding.PSS(padding.MGF1(digest), salt_bytes), algorithm)
