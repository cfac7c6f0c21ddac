//! The application's process. It reads rounds from standard input, and prints the result of each.

use super::{Algorithm, Call, Length, Operation, Side, Summary, bare_tls};
use crate::load::Round;
use crate::members::P256;
use crate::{Fallible, embedded_token, pkcs11, programs, slot};
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::object::Attribute;
use cryptoki::session::Session;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{self, AttributeType as A, KeyAlgorithm, ObjectId, Parameters, UseKind};
use keyraft_core::limits::{OPERATION_DATA_MAX_BYTES, STREAM_PART_BYTES};
use keyraft_token::{ModuleSource, Token, UsedKey};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The data of one C_SignUpdate, as a program reads it from a file.
const UPDATE_BYTES: usize = 64 * 1024;

/// Makes one call, and checks its answer.
type Caller<'a> = Box<dyn FnMut() -> Fallible<()> + Send + 'a>;

/// Measures until standard input ends.
pub fn serve(side: &str) -> Fallible<()> {
    let (module, slot, login) = match serde_json::from_str(side)? {
        Side::SoftHsm { library, .. } => pkcs11::create_token(&library)?,
        Side::Module(_) => slot::log_in(&programs::module())?,
        Side::Token(dir) => {
            let token = open_token(&dir)?;
            return run_rounds(|call, _| Ok(Box::new(in_parts(call, |part| token_call(&token, part))?)));
        }
        Side::BareTls(address) => {
            let connect = |part: Operation| bare_tls::connect(address, [part.bytes, part.output_bytes()]);
            return run_rounds(|call, _| Ok(Box::new(in_parts(call, connect)?)));
        }
        Side::Http(target) => {
            return run_rounds(|call, thread| Ok(Box::new(target.prepare(call, thread, new_key_name)?)));
        }
    };
    let mut created = None;
    run_rounds(|call, _| {
        let session = module.open_rw_session(slot)?;
        let operation = match call {
            Call::Use(operation) => operation,
            Call::Create => return Ok(Box::new(move || create_pair(&session))),
            Call::Read | Call::Write => return Err("the module has no KV secrets".into()),
        };
        let keys = *created.insert(created.map_or_else(|| slot::create_keys(&login), Ok)?);
        Ok(Box::new(module_call(session, keys, operation)?))
    })
}

/// Prints the summary or the error of each round. `prepare` gets the index of a thread, and its time is not measured.
fn run_rounds<'a>(mut prepare: impl FnMut(Call, usize) -> Fallible<Caller<'a>>) -> Fallible<()> {
    for line in std::io::stdin().lines() {
        let (call, threads, length): (Call, usize, Length) = serde_json::from_str(&line?)?;
        let callers = (0..threads).map(|thread| prepare(call, thread)).collect::<Fallible<Vec<_>>>()?;
        let begin = Clock.now();
        let latencies: Fallible<Vec<_>> = std::thread::scope(|scope| {
            let running: Vec<_> =
                callers.into_iter().map(|caller| scope.spawn(|| repeat(caller, begin, length))).collect();
            running
                .into_iter()
                .map(|thread| thread.join().expect("a measuring thread does not panic"))
                .collect()
        });
        let summary = latencies.map_err(|error| error.to_string()).map(|latencies| {
            let round = Round::new(latencies, Clock.now() - begin);
            let [p50, p99, longest] = [0.5, 0.99, 1.0].map(|share| round.quantile(share));
            Summary { calls: round.answers(), rate: round.rate(), p50, p99, longest }
        });
        println!("{}", serde_json::to_string(&summary)?);
    }
    Ok(())
}

/// Returns the latency of each call.
fn repeat(mut caller: Caller, begin: Instant, length: Length) -> Fallible<Vec<Duration>> {
    let (mut latencies, mut before) = (Vec::new(), Clock.now());
    loop {
        caller()?;
        let now = Clock.now();
        latencies.push(now - before);
        match length {
            Length::Time(time) if now >= begin + time => return Ok(latencies),
            Length::Calls(calls) if latencies.len() >= calls => return Ok(latencies),
            _ => before = now,
        }
    }
}

/// A name that no other application of the run uses. OpenBao would confirm a repeated one without creating a key.
fn new_key_name() -> String {
    // Asked only once, because system calls are counted.
    static PROCESS: LazyLock<u32> = LazyLock::new(std::process::id);
    static NEXT_NUMBER: AtomicUsize = AtomicUsize::new(0);
    format!("{}-{}", *PROCESS, NEXT_NUMBER.fetch_add(1, Ordering::Relaxed))
}

fn create_pair(session: &Session) -> Fallible<()> {
    let curve = Attribute::EcParams(vec![0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07]);
    let label = Attribute::Label(new_key_name().into());
    let public = [Attribute::Token(true), label.clone(), curve];
    let private = [Attribute::Token(true), label, Attribute::Sensitive(true), Attribute::Sign(true)];
    Ok(session.generate_key_pair(&Mechanism::EccKeyPairGen, &public, &private).map(drop)?)
}

/// Splits a long operation into the parts that the module would send.
fn in_parts<C: FnMut() -> Fallible<()>>(
    call: Call,
    prepare: impl Fn(Operation) -> Fallible<C>,
) -> Fallible<impl FnMut() -> Fallible<()>> {
    let Call::Use(operation) = call else { return Err("this side only uses keys".into()) };
    let bytes = if operation.bytes > OPERATION_DATA_MAX_BYTES { STREAM_PART_BYTES } else { operation.bytes };
    let mut call = prepare(Operation { bytes, ..operation })?;
    Ok(move || (0..operation.bytes / bytes).try_for_each(|_| call()))
}

fn module_call(
    session: Session,
    keys: slot::Keys,
    operation @ Operation { algorithm, decrypts, bytes }: Operation,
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
    Ok(move || match call(decrypts, &data)?.len() {
        length if length == operation.output_bytes() => Ok(()),
        length => Err(format!("an answer has {length} bytes instead of {}", operation.output_bytes()).into()),
    })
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
