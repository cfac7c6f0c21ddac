//! Recovery keys, and restores.

use crate::Group;
use crate::group::write_private;
use crate::keys::{CreatedKey, DATA, use_key};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{KeySize, PrivateDecryptingKey};
use keyraft_client::objects::Purpose;
use keyraft_core::domain::UseKind;
use keyraft_node::{encoding, mechanism};

/// The arguments that restore a file in the directory of a group.
pub fn restore<'a>(file: &'a str, key: &'a str) -> [&'a str; 8] {
    ["backup", "restore", file, "--recovery-key", key, "--create-token", "--token-so-pin-file", "so-pin"]
}

/// Creates a recovery key, and writes its public and private key. Returns the paths in this order.
pub fn new_key(group: &Group, name: &str) -> (String, String) {
    let key = PrivateDecryptingKey::generate(KeySize::Rsa3072).expect("creates a key");
    let public: PublicKeyX509Der = key.public_key().as_der().expect("has a public half");
    let private: Pkcs8V1Der = key.as_der().expect("is written");
    let paths = [("pem", "PUBLIC KEY", public.as_ref()), ("key", "PRIVATE KEY", private.as_ref())];
    let [public, private] = paths.map(|(extension, label, der)| {
        let path = group.path(&format!("{name}.{extension}"));
        write_private(&path, &encoding::to_pem(label, der));
        path.display().to_string()
    });
    (public, private)
}

/// A text encrypted with a key and a constant nonce, which only the same key reproduces.
pub async fn encrypted(group: &Group, key: &CreatedKey) -> Vec<u8> {
    let named = mechanism::default_for(Some(key.algorithm), Purpose::Encrypt).expect("encrypts");
    let socket = &group.members[0].socket;
    use_key(socket, key.token_object(), UseKind::Encrypt, named, DATA, None).await.expect("encrypts").0
}
