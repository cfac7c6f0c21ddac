//! DigestInfo, the input of CKM_RSA_PKCS for a signature (RFC 8017, 9.2).

use const_oid::ObjectIdentifier;
use spki::AlgorithmIdentifierRef;
use spki::der::asn1::{AnyRef, OctetStringRef};
use spki::der::{Encode, Result, Tag};

/// The DigestInfo of a digest.
pub fn digest_info(hash: ObjectIdentifier, digest: &[u8]) -> Vec<u8> {
    let encode = || -> Result<Vec<u8>> {
        let hash = AlgorithmIdentifierRef { oid: hash, parameters: Some(AnyRef::NULL) };
        let content = [hash.to_der()?, OctetStringRef::new(digest)?.to_der()?].concat();
        AnyRef::new(Tag::Sequence, &content)?.to_der()
    };
    encode().expect("a digest is short enough for DER")
}

#[cfg(test)]
mod tests {
    use super::*;
    use const_oid::db::rfc5912::ID_SHA_256;

    #[test]
    fn digest_is_preceded_by_its_algorithm() {
        let info = digest_info(ID_SHA_256, &[7; 32]);
        let prefix = [0x30, 0x31, 0x30, 0x0D, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1, 5, 0, 4, 0x20];
        assert_eq!(info, [&prefix[..], &[7; 32]].concat());
    }
}
