//! Envelope encryption. Each message has a data key of its own, which a key ring of the group encrypts.
//!
//! `envelope SOCKET... seal CONTEXT` encrypts the standard input, and `envelope SOCKET... open CONTEXT` decrypts it if
//! the context is the same. `envelope SOCKET... rotate` adds a version to the ring.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use keyraft::{KeySpec, blocking::Group};
use std::io::{Read, Write, stdin, stdout};

const USAGE: &str = "usage: envelope SOCKET... seal CONTEXT | open CONTEXT | rotate";
const WRAPPED_KEY_BYTES: usize = 76;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let verb = arguments.iter().position(|word| ["seal", "open", "rotate"].contains(&word.as_str()));
    let (sockets, command) = arguments.split_at(verb.ok_or(USAGE)?);
    let orders = Group::connect(sockets)?.key_ring("orders", KeySpec::aes(256))?;

    // Each data key encrypts once, so the nonce can be fixed.
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    let cipher = |data_key: &[u8]| UnboundKey::new(&AES_256_GCM, data_key).map(LessSafeKey::new);
    let mut data = Vec::new();
    match command {
        [verb, context] if verb == "seal" => {
            stdin().read_to_end(&mut data)?;
            let (data_key, wrapped) = orders.data_key(context.as_bytes())?;
            cipher(&data_key)?.seal_in_place_append_tag(nonce, Aad::empty(), &mut data)?;
            stdout().write_all(&[wrapped, data].concat())?;
        }
        [verb, context] if verb == "open" => {
            stdin().read_to_end(&mut data)?;
            let (wrapped, data) =
                data.split_at_mut_checked(WRAPPED_KEY_BYTES).ok_or("the input is too short")?;
            let data_key = orders.decrypt(wrapped, context.as_bytes())?;
            stdout().write_all(cipher(&data_key)?.open_in_place(nonce, Aad::empty(), data)?)?;
        }
        [verb] if verb == "rotate" => println!("version {}", orders.rotate()?.number()),
        _ => return Err(USAGE.into()),
    }
    Ok(stdout().flush()?)
}
