//! libp11 0.4.12, OpenSSL's PKCS#11 engine in Debian 12, finds no key at all in a token that has one of a type it lacks.

use crate::member_client::Objects;
use cryptoki_sys::{CKK_EC, CKK_RSA, CKO_PRIVATE_KEY};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, ObjectClass};
use keyraft_protocol::ObjectRow;

const KNOWN_TYPES: [u64; 2] = [CKK_RSA, CKK_EC];

/// Warns on standard error if a new key hides others of its partition from the engine.
pub(crate) async fn warn(objects: &Objects<'_>, created: &[ObjectRow]) {
    if let Some(warning) = warning(objects, created).await {
        eprintln!("warning: {warning}");
    }
}

/// The key exists, so errors are ignored.
async fn warning(objects: &Objects<'_>, created: &[ObjectRow]) -> Option<String> {
    let private_keys = created.iter().filter(|row| row.class == ObjectClass::PrivateKey);
    let unknown =
        private_keys.filter_map(|row| row.algorithm).find(|kind| !KNOWN_TYPES.contains(&kind.key_type()))?;
    for known in KNOWN_TYPES {
        let template = [(A::CLASS, V::Number(CKO_PRIVATE_KEY)), (A::KEY_TYPE, V::Number(known))].into();
        if !objects.find(&template, None).await.ok()?.0.is_empty() {
            return Some(format!(
                "beside a key of type {unknown}, OpenSSL's engine libp11 0.4.12 finds none of this partition's RSA and EC \
                 keys, so a program such as nginx fails at its next start. Move the key to another partition, or set \
                 list_rsa_and_ec_only = true in the client.toml of such programs"
            ));
        }
    }
    None
}
