//! The PKCS#11 module compared with SoftHSM in the application's process, and with SoftHSM through p11-kit
//! remoting. All of them use the same token and the same client library in one run, in alternating rounds.

use crate::goals::{Goal, Limit};
use crate::members::{Group, PIN, Process, TempDirectory, check_time_limit, write_private};
use crate::table::{self, print_progress};
use crate::{Options, load, programs};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::Error;
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use keyraft_core::clock::Clock;
use keyraft_node::exit::{CommandError, Exit};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The alternative that also sends calls to another process.
const P11_KIT: &str = "p11-kit remoting";
/// The number of keys among which one is searched for.
const KEY_COUNT: usize = 1_000;

/// The environment variable of the measuring process. It names the file for the rates of HMAC with one thread.
pub const MODULES: &str = "KEYRAFT_BENCH_MODULES";

/// Starts a group with one member, and p11-kit for the same token. A separate process measures.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    print_progress("the module: starting a group of one");
    let library = options.softhsm.display().to_string();
    let group = Group::form(options, &library, 1).await?;
    let dir = TempDirectory::new(&options.dir, "module", options.log.is_some())?;
    group.set_pin(0, PIN).await?;
    let config = group.client_config()?;
    let conf = group.home(0).join("softhsm2.conf");
    let (_server, address) = p11_kit(&options.softhsm, &conf, dir.path())?;
    let mut command = tokio::process::Command::new(keyraft_node::process::own_path()?);
    let rates_file = dir.path().join("hmac-rates.json");
    command.env(MODULES, &rates_file).env("SOFTHSM2_CONF", conf).env("KEYRAFT_CONFIG", config);
    command.env("P11_KIT_SERVER_ADDRESS", address).kill_on_drop(true).stdin(Stdio::null());
    command.arg("--softhsm").arg(&options.softhsm);
    if options.quick {
        command.arg("--quick");
    }
    let status = command.status().await.map_err(|e| CommandError::io("measuring the module", &e))?;
    if !status.success() {
        return Err(CommandError::unexpected(format!("measuring the module failed: {status}")));
    }
    drop(group);
    record_goal(&rates_file)
}

fn record_goal(rates_file: &Path) -> Result<(), CommandError> {
    let rates = std::fs::read(rates_file).map_err(|e| CommandError::io("reading the rates of HMAC", &e))?;
    let [softhsm, _, keyraft]: [f64; 3] = serde_json::from_slice(&rates).map_err(CommandError::unexpected)?;
    Goal {
        what: "HMAC-SHA256 through the module, one thread".into(),
        measured: format!("{} /s: {:.2}", table::rate(keyraft), keyraft / softhsm),
        other_side: format!("SoftHSM in process: {} /s", table::rate(softhsm)),
        goal: "at least 0.8 of SoftHSM",
        checks: vec![(keyraft / softhsm, Limit::AtLeast(0.8))],
    }
    .record();
    Ok(())
}

/// Starts p11-kit's server for SoftHSM. Returns the address for its client.
fn p11_kit(library: &Path, conf: &Path, dir: &Path) -> Result<(Process, String), CommandError> {
    let socket = dir.join("p11-kit");
    let mut command = Command::new("p11-kit");
    command
        .args(["server", "--foreground", "--provider"])
        .arg(library)
        .arg("--name")
        .arg(&socket)
        .arg("pkcs11:");
    command.env("SOFTHSM2_CONF", conf).stdin(Stdio::null()).stdout(Stdio::null());
    let server = command.spawn().map_err(|e| {
        CommandError::new(
            Exit::Usage,
            format!("p11-kit does not start: {e}"),
            "install it: apt-get install p11-kit",
        )
    })?;
    let server = Process(server);
    let begin = Clock.now();
    while !socket.exists() {
        check_time_limit(begin, "waiting for p11-kit's server")?;
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok((server, format!("unix:path={}", socket.display())))
}

/// A module to compare.
struct TestedModule {
    name: &'static str,
    library: Pkcs11,
    slot: Slot,
    keys: Keys,
}

/// The keys for the operations, and the label for the search.
#[derive(Clone, Copy)]
pub struct Keys {
    pub ec: ObjectHandle,
    pub hmac: ObjectHandle,
    rsa: ObjectHandle,
    pub aes: ObjectHandle,
}

/// The measured operations.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BenchOperation {
    Ecdsa,
    Hmac,
    Rsa,
    Gcm,
    Find,
}

impl BenchOperation {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Ecdsa, "ECDSA P-256 sign"),
        (Self::Hmac, "HMAC-SHA256 sign"),
        (Self::Rsa, "RSA-2048 sign"),
        (Self::Gcm, "AES-GCM encrypt 1 KiB"),
        (Self::Find, "find by label among 1,000"),
    ];
}

/// The measuring process.
pub fn measure(options: &Options, rates_file: &Path) -> Result<(), CommandError> {
    let rates = compare_modules(options).map_err(|e| CommandError::new(Exit::Token, e, ""))?;
    write_private(rates_file, &serde_json::json!(rates).to_string())
}

/// Prints the tables. Returns the rate of each module for HMAC with one thread.
fn compare_modules(options: &Options) -> Result<Vec<f64>, Error> {
    let own_module_path = programs::module();
    let client = PathBuf::from("/usr/lib/x86_64-linux-gnu/pkcs11/p11-kit-client.so");
    print_progress(format!("the module: creating {KEY_COUNT} keys and more"));
    let direct = open("SoftHSM in process", &options.softhsm, None)?;
    let remote = open(P11_KIT, &client, Some(direct.keys))?;
    let keyraft = open("keyraft", &own_module_path, None)?;
    create_extra_keys(&keyraft)?;
    let modules = [direct, remote, keyraft];
    let (rounds, length) = if options.quick { (1, 200) } else { (3, 1_000) };
    let mut hmac_rates = Vec::new();
    for threads in [1, 8] {
        let mut rows = Vec::new();
        for (operation, name) in BenchOperation::ALL {
            print_progress(format!("{name}, {threads} threads"));
            let mut results: Vec<Vec<load::Round>> = modules.iter().map(|_| Vec::new()).collect();
            for _ in 0..rounds {
                for (module, runs) in modules.iter().zip(&mut results) {
                    // p11-kit's protocol does not support the parameters of GCM.
                    if operation == BenchOperation::Gcm && module.name == P11_KIT {
                        continue;
                    }
                    runs.push(round(module, operation, threads, Duration::from_millis(length))?);
                }
            }
            if operation == BenchOperation::Hmac && threads == 1 {
                let rates = results.iter().map(|runs| runs.iter().map(load::Round::rate).collect());
                hmac_rates = rates.map(load::median).collect();
            }
            rows.push(row(name, &mut results));
        }
        let names: Vec<&str> = modules.iter().map(|module| module.name).collect();
        let mut columns = vec!["operation"];
        columns.extend(&names);
        columns.extend(["keyraft / SoftHSM", "keyraft / p11-kit"]);
        let heading = format!("Through a PKCS#11 module, {threads} threads: calls per second (p50, p99)");
        table::print(&heading, &columns, &rows);
    }
    Ok(hmac_rates)
}

fn row(name: &str, results: &mut [Vec<load::Round>]) -> Vec<String> {
    let mut rates = Vec::new();
    let mut cells = vec![name.to_string()];
    for runs in results {
        runs.sort_by(|a, b| a.rate().total_cmp(&b.rate()));
        let Some(median) = runs.get(runs.len() / 2) else {
            rates.push(f64::NAN);
            cells.push("-".into());
            continue;
        };
        rates.push(median.rate());
        let micros = |q| format!("{:.0} us", median.quantile(q).as_secs_f64() * 1e6);
        cells.push(format!("{} ({}, {})", table::rate(median.rate()), micros(0.5), micros(0.99)));
    }
    for rate in &rates[..2] {
        cells.push(if rate.is_nan() { "-".into() } else { format!("{:.2}", rates[2] / rate) });
    }
    cells
}

/// Loads a module, and logs in to its first token.
pub fn log_in(library: &Path) -> Result<(Pkcs11, Slot, Session), Error> {
    let module = Pkcs11::new(library)?;
    module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK))?;
    let slot = module.get_slots_with_initialized_token()?[0];
    let session = module.open_rw_session(slot)?;
    session.login(UserType::User, Some(&AuthPin::new(PIN.into())))?;
    Ok((module, slot, session))
}

fn open(name: &'static str, library: &Path, keys: Option<Keys>) -> Result<TestedModule, Error> {
    let (module, slot, session) = log_in(library)?;
    let keys = match keys {
        None => create_keys(&session)?,
        Some(_) => find_keys(&session)?,
    };
    // The login lasts as long as the process has an open session.
    std::mem::forget(session);
    Ok(TestedModule { name, library: module, slot, keys })
}

fn label(name: &str) -> Attribute {
    Attribute::Label(name.into())
}

/// Creates the keys as token objects.
pub fn create_keys(session: &Session) -> Result<Keys, Error> {
    let token = Attribute::Token(true);
    let curve = Attribute::EcParams(vec![0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07]);
    let sign = || vec![token.clone(), Attribute::Private(true), Attribute::Sign(true)];
    let with = |mut list: Vec<Attribute>, more: &[Attribute]| {
        list.extend_from_slice(more);
        list
    };
    let public = [token.clone(), curve, Attribute::Verify(true)];
    let (_, ec) =
        session.generate_key_pair(&Mechanism::EccKeyPairGen, &public, &with(sign(), &[label("bench-ec")]))?;
    let public =
        [token.clone(), Attribute::ModulusBits(2048.into()), Attribute::PublicExponent(vec![1, 0, 1])];
    let private = with(sign(), &[label("bench-rsa")]);
    let (_, rsa) = session.generate_key_pair(&Mechanism::RsaPkcsKeyPairGen, &public, &private)?;
    let length = Attribute::ValueLen(32.into());
    let hmac = with(sign(), &[length.clone(), Attribute::Verify(true), label("bench-hmac")]);
    let hmac = session.generate_key(&Mechanism::GenericSecretKeyGen, &hmac)?;
    let aes = [
        token.clone(),
        Attribute::Private(true),
        length,
        Attribute::Encrypt(true),
        Attribute::Decrypt(true),
        label("bench-aes"),
    ];
    let aes = session.generate_key(&Mechanism::AesKeyGen, &aes)?;
    Ok(Keys { ec, hmac, rsa, aes })
}

fn find_keys(session: &Session) -> Result<Keys, Error> {
    let one = |name: &str, class| {
        let found = session.find_objects(&[label(name), Attribute::Class(class)])?;
        Ok::<_, Error>(found[0])
    };
    Ok(Keys {
        ec: one("bench-ec", ObjectClass::PRIVATE_KEY)?,
        hmac: one("bench-hmac", ObjectClass::SECRET_KEY)?,
        rsa: one("bench-rsa", ObjectClass::PRIVATE_KEY)?,
        aes: one("bench-aes", ObjectClass::SECRET_KEY)?,
    })
}

/// Creates keys of the group. They are in the token too, so all modules search among the same number of keys.
fn create_extra_keys(module: &TestedModule) -> Result<(), Error> {
    let session = module.library.open_rw_session(module.slot)?;
    for index in 0..KEY_COUNT {
        let name = format!("other-{index}");
        let template =
            [Attribute::Token(true), Attribute::ValueLen(16.into()), label(&name), Attribute::Sign(true)];
        session.generate_key(&Mechanism::GenericSecretKeyGen, &template)?;
    }
    Ok(())
}

/// One round: this number of threads, each with its own session, for this duration.
fn round(
    module: &TestedModule,
    operation: BenchOperation,
    threads: usize,
    length: Duration,
) -> Result<load::Round, Error> {
    let begin = Clock.now();
    let end = begin + length;
    let latencies = std::thread::scope(|scope| {
        let run = || {
            let session = module.library.open_rw_session(module.slot)?;
            let mut times = Vec::new();
            loop {
                let start = Clock.now();
                if start >= end {
                    return Ok::<_, Error>(times);
                }
                run_operation(&session, module.keys, operation)?;
                times.push(Clock.now() - start);
            }
        };
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        let joined =
            running.into_iter().map(|thread| thread.join().expect("a measuring thread does not panic"));
        joined.collect::<Result<Vec<_>, _>>()
    })?;
    Ok(load::Round::new(latencies, Clock.now() - begin))
}

fn run_operation(session: &Session, keys: Keys, operation: BenchOperation) -> Result<(), Error> {
    match operation {
        BenchOperation::Ecdsa => session.sign(&Mechanism::Ecdsa, keys.ec, &[7; 32]).map(drop),
        BenchOperation::Hmac => session.sign(&Mechanism::Sha256Hmac, keys.hmac, &[7; 32]).map(drop),
        BenchOperation::Rsa => session.sign(&Mechanism::Sha256RsaPkcs, keys.rsa, &[7; 32]).map(drop),
        BenchOperation::Gcm => {
            let mut iv = [9; 12];
            let parameters = GcmParams::new(&mut iv, &[], 128.into())?;
            session.encrypt(&Mechanism::AesGcm(parameters), keys.aes, &[7; 1024]).map(drop)
        }
        BenchOperation::Find => session.find_objects(&[label("bench-aes")]).map(drop),
    }
}
