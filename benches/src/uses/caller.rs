//! The process of one side. It reads rounds from standard input, and prints the result of each.

use super::{Algorithm, Fallible, Operation, Round, Side, bare_tls};
use crate::members::P256;
use crate::{embedded_token, pkcs11, slot};
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::session::Session;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{self, AttributeType as A, KeyAlgorithm, ObjectId, Parameters, UseKind};
use keyraft_core::limits::{OPERATION_DATA_MAX_BYTES, STREAM_PART_BYTES};
use keyraft_token::{ModuleSource, Token, UsedKey};
use std::path::Path;

/// The data of one C_SignUpdate, as a program reads it from a file.
const UPDATE_BYTES: usize = 64 * 1024;

/// Measures until standard input ends.
pub fn measure(side: &str) -> Fallible<()> {
    let (module, slot, session) = match serde_json::from_str(side)? {
        Side::SoftHsm(library) => pkcs11::create_token(&library)?,
        Side::Module(_) => slot::log_in(&slot::own_module())?,
        Side::Token(dir) => {
            let token = open_token(&dir)?;
            return run_rounds(|operation| in_parts(operation, |part| token_call(&token, part)));
        }
        Side::BareTls(address) => {
            let connect = |part: Operation| bare_tls::connect(address, [part.bytes, part.output_bytes()]);
            return run_rounds(|operation| in_parts(operation, connect));
        }
    };
    let keys = slot::create_keys(&session)?;
    run_rounds(|operation| module_call(module.open_rw_session(slot)?, keys, operation))
}

/// Prints the calls per second of each round. `prepare` returns the call of one thread.
fn run_rounds<C: FnMut() -> Fallible<()> + Send>(prepare: impl Fn(Operation) -> Fallible<C>) -> Fallible<()> {
    for line in std::io::stdin().lines() {
        let Round { operation, threads, length } = serde_json::from_str(&line?)?;
        let calls = (0..threads).map(|_| prepare(operation)).collect::<Fallible<Vec<_>>>()?;
        let begin = Clock.now();
        let repeat = |mut call: C| {
            let mut count = 0.0;
            while count == 0.0 || Clock.now() < begin + length {
                call()?;
                count += 1.0;
            }
            Ok(count)
        };
        let count: Fallible<f64> = std::thread::scope(|scope| {
            let running: Vec<_> = calls.into_iter().map(|call| scope.spawn(|| repeat(call))).collect();
            running.into_iter().map(|thread| thread.join().expect("a measuring thread does not panic")).sum()
        });
        println!("{}", count? / (Clock.now() - begin).as_secs_f64());
    }
    Ok(())
}

/// Splits a long operation into the parts that the module would send.
fn in_parts<C: FnMut() -> Fallible<()>>(
    operation: Operation,
    prepare: impl Fn(Operation) -> Fallible<C>,
) -> Fallible<impl FnMut() -> Fallible<()>> {
    let bytes = if operation.bytes > OPERATION_DATA_MAX_BYTES { STREAM_PART_BYTES } else { operation.bytes };
    let mut call = prepare(Operation { bytes, ..operation })?;
    Ok(move || (0..operation.bytes / bytes).try_for_each(|_| call()))
}

fn module_call(
    session: Session,
    keys: slot::Keys,
    Operation { algorithm, decrypts, bytes }: Operation,
) -> Fallible<impl FnMut() -> Fallible<()>> {
    let call = move |decrypts, data: &[u8]| {
        let mut iv = [9; 12];
        let cipher = match algorithm {
            Algorithm::Ecdsa => return session.sign(&Mechanism::Ecdsa, keys.ec, data),
            Algorithm::Hmac if data.len() == bytes => {
                return session.sign(&Mechanism::Sha256Hmac, keys.hmac, data);
            }
            Algorithm::Hmac => {
                session.sign_init(&Mechanism::Sha256Hmac, keys.hmac)?;
                (0..bytes / data.len()).try_for_each(|_| session.sign_update(data))?;
                return session.sign_final();
            }
            Algorithm::Gcm => Mechanism::AesGcm(GcmParams::new(&mut iv, &[], 128.into())?),
            Algorithm::Cbc => Mechanism::AesCbc([9; 16]),
        };
        if decrypts {
            session.decrypt(&cipher, keys.aes, data)
        } else {
            session.encrypt(&cipher, keys.aes, data)
        }
    };
    let data = vec![7; if bytes > OPERATION_DATA_MAX_BYTES { UPDATE_BYTES } else { bytes }];
    let data = if decrypts { call(false, &data)? } else { data };
    Ok(move || Ok(call(decrypts, &data).map(drop)?))
}

#[tokio::main(flavor = "current_thread")]
async fn open_token(dir: &Path) -> Fallible<Token> {
    let token = embedded_token::open(ModuleSource::Embedded { dir: dir.into() }, Default::default()).await?;
    let keys = [
        (P256, [A::SIGN, A::DERIVE]),
        (KeyAlgorithm::GenericSecret { bytes: 32 }, [A::SIGN, A::VERIFY]),
        (KeyAlgorithm::Aes { bits: 256 }, [A::ENCRYPT, A::DECRYPT]),
    ];
    for (id, (algorithm, usages)) in keys.into_iter().enumerate() {
        let key = embedded_token::generate(&token, algorithm, usages).await?;
        token.import(embedded_token::key_name(id), &key.record, key.wrapped.as_ref()).await?;
    }
    Ok(token)
}

fn token_call(token: &Token, operation: Operation) -> Fallible<impl FnMut() -> Fallible<()>> {
    let gcm = Parameters::Gcm { iv: vec![9; 12], aad: Vec::new(), tag_bits: 128 };
    let (id, mut kind, number, parameters) = match operation.algorithm {
        Algorithm::Ecdsa => (0, UseKind::Sign, MechanismType::ECDSA, Parameters::None),
        Algorithm::Hmac => (1, UseKind::Sign, MechanismType::SHA256_HMAC, Parameters::None),
        Algorithm::Gcm => (2, UseKind::Encrypt, MechanismType::AES_GCM, gcm),
        Algorithm::Cbc => (2, UseKind::Encrypt, MechanismType::AES_CBC, Parameters::Bytes(vec![9; 16])),
    };
    let (key, mechanism) =
        (UsedKey::Replicated(ObjectId(id)), domain::Mechanism { number: *number, parameters });
    // The output is taken, because wiping it is not the token's work.
    let call = move |kind: &UseKind, data: &[u8]| {
        token.operate_blocking(&key, kind, &mechanism, data).map(|mut output| std::mem::take(&mut *output))
    };
    let mut data = vec![7; operation.bytes];
    if operation.decrypts {
        (data, kind) = (call(&kind, &data)?, UseKind::Decrypt);
    }
    Ok(move || Ok(call(&kind, &data).map(drop)?))
}
