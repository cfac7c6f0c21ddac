//! A test as an application that loads the module, and its keys.

use super::{DATA, outside};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::dsa::{HedgeType, SignAdditionalContext};
use cryptoki::object::{
    Attribute, AttributeInfo, AttributeType, KeyType, ObjectClass, ObjectHandle, ParameterSetType,
};
use cryptoki::session::{Session, UserType};
use cryptoki::types::{AuthPin, Ulong};
use keyraft_core::domain::KeyAlgorithm;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{PIN, Target, set_user_pin};
use std::fmt::Debug;
use std::process::Command;

/// Is set in the process that executes a test.
const IS_APPLICATION: &str = "KEYRAFT_TEST_IS_APPLICATION";
const CONFIG: &str = "KEYRAFT_CONFIG";

/// Executes the calling test in a process of its own, because the module's state and the path of its configuration
/// are global to a process.
pub fn run_as_application(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    if std::env::var_os(IS_APPLICATION).is_some() {
        return runtime.block_on(test);
    }
    let dir = tempfile::tempdir().expect("creates a directory");
    let config = dir.path().join("client.toml");
    let thread = std::thread::current();
    let name = thread.name().expect("the thread of a test has its name");
    let mut command = Command::new(std::env::current_exe().expect("a test knows its own path"));
    command.args([name, "--exact", "--nocapture"]).env(IS_APPLICATION, "1").env("KEYRAFT_DEBUG", "1");
    let output = command.env(CONFIG, &config).output().expect("runs");
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the test failed in its process: {}", output.status);
    assert!(config.exists(), "the process has not run the test '{name}'");
}

/// Three members with embedded tokens, and a PIN.
pub async fn form_group() -> Group {
    let group = Group::form(&[Embedded; 3]).await;
    set_user_pin(&group).await;
    group
}

/// The module, with sessions in which the user is logged in.
pub struct Application {
    pub library: Pkcs11,
    /// A session in the group's slot.
    pub session: Session,
    /// A session in the own slot of each running member. No other member executes their calls.
    pub members: Vec<Session>,
}

impl Application {
    /// Loads the module. The running members must be the first ones of the group.
    pub async fn start(group: &Group) -> Self {
        group.wait_applied().await;
        let running = group.members.iter().filter(|member| member.is_running()).count();
        let target = Target::group_as("the group", group, "client.toml", 0..running, "ha_only = false");
        let config = std::env::var_os(CONFIG).expect("the test runs as an application");
        std::fs::copy(group.path("client.toml"), config).expect("copies");
        let library = Pkcs11::new(&target.module).expect("loads the module");
        library.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).expect("initializes it");
        let slots = library.get_slots_with_token().expect("lists the slots");
        let log_in = |label: &str| {
            let mut slots = slots.iter().copied();
            let slot =
                slots.find(|slot| library.get_token_info(*slot).expect("has a token").label() == label);
            let session = library.open_rw_session(slot.expect(label)).expect("opens a session");
            session.login(UserType::User, Some(&AuthPin::new(PIN.into()))).expect("logs in");
            session
        };
        let session = log_in(group.label);
        let members = group.members[..running].iter();
        let members = members.map(|member| log_in(&format!("{}/{}", group.label, member.name))).collect();
        Self { library, session, members }
    }

    /// The members' sessions, once every member has applied the changes so far. In a member's own slot, only a
    /// search waits for them.
    pub fn updated_members(&self) -> &[Session] {
        for member in &self.members {
            member.find_objects(&[Attribute::Class(ObjectClass::DATA)]).expect("searches");
        }
        &self.members
    }

    /// Finalizes the module. The handles of token objects stay valid for the next application.
    pub fn stop(self) {
        drop((self.session, self.members));
        self.library.finalize().expect("finalizes the module");
    }
}

/// A key pair of the group.
pub struct Pair {
    pub algorithm: KeyAlgorithm,
    pub public: ObjectHandle,
    pub private: ObjectHandle,
    /// CKA_VALUE of the public key.
    pub public_value: Vec<u8>,
}

impl Pair {
    /// Generates it with the default attributes.
    pub fn generate(session: &Session, algorithm: KeyAlgorithm) -> Self {
        Self::generate_with(session, algorithm, &[], &[])
    }

    /// Generates it with additional attributes.
    pub fn generate_with(
        session: &Session,
        algorithm: KeyAlgorithm,
        public: &[Attribute],
        private: &[Attribute],
    ) -> Self {
        let mechanism = match algorithm {
            KeyAlgorithm::MlDsa(_) => Mechanism::MlDsaKeyPairGen,
            KeyAlgorithm::MlKem(_) => Mechanism::MlKemKeyPairGen,
            _ => Mechanism::SlhDsaKeyPairGen,
        };
        let public = [&[Attribute::Token(true), parameter_set(algorithm)][..], public].concat();
        let private = [&[Attribute::Token(true)][..], private].concat();
        let generated = session.generate_key_pair(&mechanism, &public, &private);
        let (public, private) = generated.unwrap_or_else(|error| panic!("{algorithm}: {error}"));
        Self { algorithm, public, private, public_value: read(session, public, AttributeType::Value) }
    }

    /// Imports a private key, and then the public key that the group has computed from it.
    pub fn import(session: &Session, algorithm: KeyAlgorithm, attributes: &[Attribute]) -> Self {
        let private = create_key(session, ObjectClass::PRIVATE_KEY, algorithm, attributes);
        let private = private.unwrap_or_else(|error| panic!("{algorithm}: {error}"));
        let spki = Attribute::PublicKeyInfo(read(session, private, AttributeType::PublicKeyInfo));
        let public = create_key(session, ObjectClass::PUBLIC_KEY, algorithm, &[spki]).expect("is imported");
        Self { algorithm, public, private, public_value: read(session, public, AttributeType::Value) }
    }

    /// Uses the private key in each session, and checks the result outside of the tokens.
    pub fn check_usable(&self, sessions: &[Session]) {
        let algorithm = self.algorithm;
        if let KeyAlgorithm::MlKem(set) = algorithm {
            let (ciphertext, secret) = outside::encapsulate(set, &self.public_value);
            for session in sessions {
                assert_eq!(self.decapsulate(session, &ciphertext), secret, "{algorithm}");
            }
            return;
        }
        // Equal signatures have to be verified only once.
        let mechanism =
            signing(algorithm, SignAdditionalContext::new(HedgeType::DeterministicRequired, None));
        let sign = |session: &Session| session.sign(&mechanism, self.private, DATA).expect("signs");
        let signature = sign(&sessions[0]);
        assert!(outside::is_valid(algorithm, &self.public_value, DATA, &signature), "{algorithm}");
        assert!(sessions[1..].iter().all(|session| sign(session) == signature), "{algorithm} differs");
    }

    /// Encapsulates a readable secret. Returns the ciphertext, and the secret.
    pub fn encapsulate(&self, session: &Session) -> (Vec<u8>, Vec<u8>) {
        let (ciphertext, secret) =
            session.encapsulate_key(&Mechanism::MlKem, self.public, &[]).expect("encapsulates");
        (ciphertext, take_value(session, secret))
    }

    /// The secret in a ciphertext.
    pub fn decapsulate(&self, session: &Session, ciphertext: &[u8]) -> Vec<u8> {
        let secret = session.decapsulate_key(&Mechanism::MlKem, self.private, &[], ciphertext);
        take_value(session, secret.expect("decapsulates"))
    }
}

fn parameter_set(algorithm: KeyAlgorithm) -> Attribute {
    let number = Ulong::from(algorithm.parameter_set().expect("is a post-quantum type").number);
    Attribute::ParameterSet(ParameterSetType::try_from(number).expect("accepts any number"))
}

/// Creates a token object from the attributes with its value.
pub fn create_key(
    session: &Session,
    class: ObjectClass,
    algorithm: KeyAlgorithm,
    attributes: &[Attribute],
) -> Result<ObjectHandle, Error> {
    let key_type = Attribute::KeyType(KeyType::try_from(algorithm.key_type()).expect("is a known type"));
    let common = [Attribute::Token(true), Attribute::Class(class), key_type, parameter_set(algorithm)];
    session.create_object(&[&common[..], attributes].concat())
}

/// The mechanism for signatures without a pre-hash.
pub fn signing(algorithm: KeyAlgorithm, parameters: SignAdditionalContext<'_>) -> Mechanism<'_> {
    match algorithm {
        KeyAlgorithm::MlDsa(_) => Mechanism::MlDsa(parameters),
        _ => Mechanism::SlhDsa(parameters),
    }
}

/// An attribute that consists of bytes.
pub fn read(session: &Session, object: ObjectHandle, attribute: AttributeType) -> Vec<u8> {
    match session.get_attributes(object, &[attribute]).expect("reads").pop() {
        Some(Attribute::Value(bytes) | Attribute::Seed(bytes) | Attribute::PublicKeyInfo(bytes)) => bytes,
        other => panic!("{attribute} of object {object}: {other:?}"),
    }
}

/// Reads the value of a secret key, and destroys the key.
fn take_value(session: &Session, secret: ObjectHandle) -> Vec<u8> {
    let value = read(session, secret, AttributeType::Value);
    session.destroy_object(secret).expect("is destroyed");
    value
}

/// True if reading the attribute returns CKR_ATTRIBUTE_SENSITIVE.
pub fn is_sensitive(session: &Session, object: ObjectHandle, attribute: AttributeType) -> bool {
    let info = session.get_attribute_info(object, &[attribute]).expect("reads");
    matches!(info[..], [AttributeInfo::Sensitive])
}

/// The return value of a call that must fail.
#[track_caller]
pub fn refusal<T: Debug>(result: Result<T, Error>) -> RvError {
    match result {
        Err(Error::Pkcs11(code, _)) => code,
        other => panic!("is not refused: {other:?}"),
    }
}
