//! New tokens for the tests, and the processes in which the tests run.

use cryptoki_sys::{CKM_ML_DSA, CKM_SLH_DSA};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, Generation, GroupId,
    KeyAlgorithm, Mechanism, ObjectClass, ObjectId, Residency, UseKind, Version, WrappedKey,
};
use keyraft_token::{
    ModuleSource, Pin, SlotChoice, Token, TokenConfig, TokenError, TokenErrorCause, WrappedNewKey, initialize,
};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub const SOFTHSM: &str = "/usr/lib/softhsm/libsofthsm2.so";
pub const GROUP: GroupId = GroupId([0xA1; 8]);
pub const G1: Generation = Generation(1);
pub const PIN: &str = "user-pin-1";
const FOLDER: &str = "KEYRAFT_CONTRACT_FOLDER";

/// Defines a test that runs its body in a separate process with a new directory.
macro_rules! case {
    ($(#[$attribute:meta])* $name:ident, $body:expr) => {
        $(#[$attribute])*
        #[test]
        fn $name() {
            let module = module_path!().split_once("::").expect("the case is in a module").1;
            $crate::bench::run_case(&format!("{module}::{}", stringify!($name)), $body);
        }
    };
}
pub(crate) use case;

/// The parent process starts the child, which executes the body.
pub fn run_case<F: Future<Output = ()>>(name: &str, body: impl FnOnce(Bench) -> F) {
    if let Some(dir) = std::env::var_os(FOLDER) {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(body(Bench { dir: dir.into() }));
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let status = spawn(name, dir.path()).wait().expect("the case's process");
    assert!(status.success(), "the case failed in its process: {status}");
}

/// Starts this program again for one test with a directory.
pub fn spawn(name: &str, dir: &Path) -> Child {
    assert!(Path::new(SOFTHSM).exists(), "SoftHSM is missing: apt-get install softhsm2");
    let token_dir = dir.join("softhsm");
    std::fs::create_dir_all(&token_dir).expect("a directory for SoftHSM");
    let conf = dir.join("softhsm2.conf");
    std::fs::write(&conf, format!("directories.tokendir = {}\nlog.level = ERROR\n", token_dir.display()))
        .expect("SoftHSM's configuration");
    Command::new(std::env::current_exe().expect("this program"))
        .args([name, "--exact", "--include-ignored", "--nocapture"])
        .env(FOLDER, dir)
        .env("SOFTHSM2_CONF", conf)
        .env("KEYRAFT_SHIM_RULES", dir.join("rules"))
        .env("KEYRAFT_SHIM_PROFILE", dir.join("profile"))
        .stdout(Stdio::inherit())
        .spawn()
        .expect("this program starts again")
}

/// The directory of a test, and the tokens in it.
pub struct Bench {
    pub dir: PathBuf,
}

impl Bench {
    /// A SoftHSM token, which is created if it does not exist.
    pub fn softhsm(&self, label: &str, residency: Residency) -> TokenConfig {
        let source = ModuleSource::Library { path: SOFTHSM.into() };
        self.config(source, label, residency, self.dir.join(format!("{label}.created")))
    }

    /// A SoftHSM token behind the shim, which gives it this manufacturer.
    pub fn shim(&self, manufacturer: &str) -> TokenConfig {
        std::fs::write(self.dir.join("profile"), format!("manufacturer {manufacturer}\n"))
            .expect("a profile");
        let source = ModuleSource::Library { path: keyraft_tests::group::built_module("libkeyraft_shim.so") };
        self.config(source, "shim", Residency::Token, self.dir.join("shim.created"))
    }

    /// An embedded token, which is created if it does not exist.
    pub fn embedded(&self, label: &str, residency: Residency) -> TokenConfig {
        let dir = self.dir.join(label);
        self.config(ModuleSource::Embedded { dir: dir.clone() }, label, residency, dir)
    }

    fn config(
        &self,
        source: ModuleSource,
        label: &str,
        residency: Residency,
        marker: PathBuf,
    ) -> TokenConfig {
        let pin = Pin::new(PIN.to_string());
        if !marker.exists() {
            initialize(&source, label, &Pin::new("so-pin-22".to_string()), &pin).expect("a token is created");
            if matches!(source, ModuleSource::Library { .. }) {
                std::fs::write(marker, "").expect("a marker that the token exists");
            }
        }
        TokenConfig {
            source,
            slot: SlotChoice::Label(label.to_string()),
            pin: Some(pin),
            residency: Some(residency),
            fips: None,
            settings: Default::default(),
        }
    }

    /// All combinations of token types and ways to store keys.
    pub fn all(&self) -> Vec<TokenConfig> {
        vec![
            self.softhsm("soft-token", Residency::Token),
            self.embedded("embedded-session", Residency::Session),
            self.softhsm("soft-session", Residency::Session),
            self.embedded("embedded-token", Residency::Token),
        ]
    }
}

/// Tokens with the same SMK.
pub struct Group {
    pub tokens: Vec<Token>,
    pub self_blob: Vec<u8>,
}

/// The first token generates the SMK, and delivers it to the others.
pub async fn group(configs: Vec<TokenConfig>) -> Group {
    let tokens: Vec<Token> = configs.into_iter().map(|c| Token::open(c).expect("the token opens")).collect();
    for token in &tokens {
        token.set_group(GROUP);
    }
    let self_blob = tokens[0].create_smk(G1, None).await.expect("an SMK").self_blob;
    for token in &tokens[1..] {
        let recipient = token.get_or_create_member_keys().await.expect("member keys").transport_key;
        let wrapped = tokens[0].wrap_smk_for(G1, &self_blob, &recipient).await.expect("a delivery");
        token.import_smk(G1, &wrapped, &self_blob).await.expect("the SMK is accepted");
    }
    Group { tokens, self_blob }
}

pub fn name(object: u64) -> ContentKey {
    ContentKey { object: ObjectId(object), version: Version(1), generation: G1 }
}

/// The attributes of a key: sensitive, not extractable, with all suitable usages.
pub fn key_attributes(algorithm: KeyAlgorithm) -> Attributes {
    let usages: &[A] = match algorithm {
        KeyAlgorithm::Aes { .. } => &[A::ENCRYPT, A::DECRYPT, A::WRAP, A::UNWRAP],
        KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. } => &[A::SIGN, A::VERIFY, A::DERIVE],
        KeyAlgorithm::Rsa { .. } => &[A::SIGN, A::DECRYPT, A::UNWRAP],
        KeyAlgorithm::Ec(_) => &[A::SIGN, A::DERIVE],
        KeyAlgorithm::X25519 | KeyAlgorithm::X448 => &[A::DERIVE],
        KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448 | KeyAlgorithm::MlDsa(_) | KeyAlgorithm::SlhDsa(_) => {
            &[A::SIGN]
        }
        KeyAlgorithm::MlKem(_) => &[A::DECAPSULATE],
    };
    let mut attributes: Attributes = usages.iter().map(|usage| (*usage, V::Bool(true))).collect();
    attributes.insert(A::SENSITIVE, V::Bool(true));
    attributes.insert(A::EXTRACTABLE, V::Bool(false));
    attributes
}

/// The record of a generated key.
pub fn record(algorithm: KeyAlgorithm, requested: &Attributes, new_key: &WrappedNewKey) -> AttributeRecord {
    let mut attributes = requested.clone();
    attributes.extend(new_key.public_attributes.clone());
    let class = if algorithm.is_pair() { ObjectClass::PrivateKey } else { ObjectClass::SecretKey };
    AttributeRecord { class, algorithm: Some(algorithm), attributes }
}

/// The record of its public key.
pub fn public_record(algorithm: KeyAlgorithm, new_key: &WrappedNewKey) -> AttributeRecord {
    let mut attributes = new_key.public_attributes.clone();
    attributes.insert(A::VERIFY, V::Bool(true));
    attributes.insert(A::ENCRYPT, V::Bool(matches!(algorithm, KeyAlgorithm::Rsa { .. })));
    AttributeRecord { class: ObjectClass::PublicKey, algorithm: Some(algorithm), attributes }
}

/// The signing mechanism of a key type for 32 bytes of data. None if there is none.
pub fn signing(algorithm: KeyAlgorithm) -> Option<Mechanism> {
    let number = match algorithm {
        KeyAlgorithm::Aes { .. } | KeyAlgorithm::MlKem(_) | KeyAlgorithm::X25519 | KeyAlgorithm::X448 => {
            return None;
        }
        KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. } => 0x251,
        KeyAlgorithm::Rsa { .. } => 0x40,
        KeyAlgorithm::Ec(_) => 0x1041,
        KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448 => 0x1057,
        KeyAlgorithm::MlDsa(_) => CKM_ML_DSA,
        KeyAlgorithm::SlhDsa(_) => CKM_SLH_DSA,
    };
    Some(Mechanism::plain(number))
}

/// A key that one process leaves for the next one.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub struct StoredKey {
    pub object: u64,
    pub kind: KeyAlgorithm,
    public_attributes: Vec<(A, V)>,
    wrapped: Option<WrappedKey>,
}

impl StoredKey {
    pub fn new(object: u64, kind: KeyAlgorithm, new_key: WrappedNewKey) -> Self {
        Self {
            object,
            kind,
            public_attributes: new_key.public_attributes.into_iter().collect(),
            wrapped: new_key.wrapped,
        }
    }

    pub async fn import(&self, token: &Token) {
        let new_key = WrappedNewKey {
            wrapped: None,
            public_attributes: self.public_attributes.iter().cloned().collect(),
        };
        let record = record(self.kind, &key_attributes(self.kind), &new_key);
        token.import(name(self.object), &record, self.wrapped.as_ref()).await.expect("an import");
    }
}

/// Uses a key in the token.
pub async fn sign(
    token: &Token,
    object: u64,
    mechanism: &Mechanism,
    data: &[u8],
) -> Result<Vec<u8>, TokenError> {
    token.use_key(ObjectId(object), &UseKind::Sign, mechanism, data).await.map(|out| out.to_vec())
}

/// The cause of an expected error.
pub fn error_cause<T>(result: Result<T, TokenError>) -> TokenErrorCause {
    result.err().expect("an error").cause()
}

/// Runs a test with each of these tokens on its own.
pub async fn with_each(configs: impl IntoIterator<Item = TokenConfig>, test: impl AsyncFn(&Token)) {
    for config in configs {
        let token = group(vec![config]).await.tokens.remove(0);
        test(&token).await;
        token.close().await;
    }
}
