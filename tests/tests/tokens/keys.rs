//! Uses keys in the token of one member, and verifies the results with openssl.

use crate::makes::tool;
use keyraft_client::objects::{NamedMechanism as Named, Purpose, ecdsa};
use keyraft_core::domain::{AttributeType, AttributeValue, KeyAlgorithm, ObjectId, UseKind};
use keyraft_node::exit::Exit;
use keyraft_protocol::CoverageState;
use keyraft_tests::commands::run;
use keyraft_tests::group::Member;
use keyraft_tests::keys::{self, DATA};
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use std::cell::OnceCell;
use std::fs;

/// A private or secret key of a group.
pub struct Key {
    pub label: String,
    algorithm: KeyAlgorithm,
    object: ObjectId,
    /// The public key in PEM, or the output of a secret key. Unless a test knows it, the first use sets it.
    expected: OnceCell<Vec<u8>>,
}

impl Key {
    pub async fn create(group: &Group, at: usize, kind: &str, prefix: &str) -> Self {
        let label = format!("{prefix}-{kind}");
        keyraft(group, at, &format!("key create {kind} --label {label}")).await;
        Self::find(&group.members[at], kind, &label).await
    }

    pub async fn find(member: &Member, kind: &str, label: &str) -> Self {
        let rows = keys::list(&member.socket).await;
        let row = rows.iter().find(|row| row.class.is_resident() && keys::label(row) == label);
        let object = row.unwrap_or_else(|| panic!("{} does not list {label}", member.name)).object;
        Self { label: label.into(), algorithm: kind.parse().expect(kind), object, expected: OnceCell::new() }
    }

    /// A key that was deleted and restored is another object.
    pub async fn find_again(&mut self, member: &Member) {
        self.object = Self::find(member, &self.algorithm.to_string(), &self.label).await.object;
    }

    pub async fn change_id(&self, member: &Member) {
        let id = [(AttributeType::ID, AttributeValue::Bytes(b"changed".into()))].into();
        keys::objects(&member.socket, STEP_LIMIT).set_attributes(self.object, &id).await.expect("is changed");
    }

    pub fn expecting(self, expected: Vec<u8>) -> Self {
        Self { expected: expected.into(), ..self }
    }

    /// Waits until a member holds it or is excluded from it. The error is the reason for the exclusion.
    pub async fn wait_held(&self, member: &Member) -> Result<(), String> {
        eventually(async || {
            let rows = keys::coverage(&member.socket).await;
            let mut cells = rows.iter().filter(|row| row.object == self.object).flat_map(|row| &row.members);
            match cells.find(|cell| cell.member == member.id).map(|cell| &cell.state) {
                Some(CoverageState::Present) => Ok(Ok(())),
                Some(CoverageState::Excluded { why }) => Ok(Err(why.clone())),
                state => Err(format!("{} at {}: {state:?}", self.label, member.name)),
            }
        })
        .await
    }

    pub async fn check(&self, group: &Group, at: usize) {
        let member = &group.members[at];
        let output = match self.algorithm {
            KeyAlgorithm::Aes { .. } => {
                let ciphertext = self.execute(member, UseKind::Encrypt, Named::AesCbcPad, DATA).await;
                assert_eq!(self.execute(member, UseKind::Decrypt, Named::AesCbcPad, &ciphertext).await, DATA);
                ciphertext
            }
            KeyAlgorithm::GenericSecret { .. } => {
                self.execute(member, UseKind::Sign, Named::HmacSha256, DATA).await
            }
            _ => return self.check_private(group, at).await,
        };
        assert_eq!(
            &output,
            self.expected.get_or_init(|| output.clone()),
            "{} at {}",
            self.label,
            member.name
        );
    }

    async fn check_private(&self, group: &Group, at: usize) {
        let (member, label) = (&group.members[at], &self.label);
        if self.expected.get().is_none() {
            let pem = keyraft(group, at, &format!("key show {label} --pem")).await;
            self.expected.set(pem.into()).expect("is empty");
        }
        // openssl would take a name with a colon for a URI.
        let public = format!("{}.pem", label.replace(':', ""));
        write(member, &public, self.expected.get().expect("is set"));
        write(member, "text", DATA);
        let openssl =
            |arguments: &str| tool(member, &format!("openssl pkeyutl -pubin -inkey {public} {arguments}"));

        let Some(named) = Named::default_for(self.algorithm, Purpose::Sign) else {
            openssl("-encap -out ciphertext -secret sent");
            let name = &member.name;
            let files = format!("--in {name}/ciphertext --secret {name}/received");
            let decapsulate = format!("key decapsulate {label} --at {name} {files}");
            if String::from_utf8_lossy(&read(member, "keyraft.toml")).contains("NSS_FIPS") {
                // The command needs a readable secret.
                let words: Vec<_> = decapsulate.split(' ').collect();
                group.run(at, &words).await.assert_error(Exit::Refused, "only sensitive keys");
                return;
            }
            keyraft(group, at, &decapsulate).await;
            assert_eq!(read(member, "received"), read(member, "sent"), "{label} at {name}");
            return fs::remove_file(member.dir.join("received")).expect("removes");
        };
        let signature = self.execute(member, UseKind::Sign, named, &named.token_input(DATA.to_vec())).await;
        write(member, "signature", &if named.is_ecdsa() { ecdsa::to_der(&signature) } else { signature });
        let digest = named.name().split_once("-sha").map(|(_, bits)| format!(" -digest sha{bits}"));
        let padding = if named == Named::RsaPssSha256 { " -pkeyopt rsa_padding_mode:pss" } else { "" };
        openssl(&format!(
            "-verify -rawin -in text -sigfile signature{}{padding}",
            digest.unwrap_or_default()
        ));

        if matches!(self.algorithm, KeyAlgorithm::Rsa { .. }) && self.may_decrypt(member).await {
            openssl("-encrypt -pkeyopt rsa_padding_mode:oaep -in text -out ciphertext");
            let ciphertext = read(member, "ciphertext");
            assert_eq!(self.execute(member, UseKind::Decrypt, Named::RsaOaep, &ciphertext).await, DATA);
        }
    }

    async fn may_decrypt(&self, member: &Member) -> bool {
        keys::show(&member.socket, self.object).await.attributes[&AttributeType::DECRYPT]
            == AttributeValue::Bool(true)
    }

    /// A call that names its member is not delegated.
    async fn execute(&self, member: &Member, kind: UseKind, named: Named, data: &[u8]) -> Vec<u8> {
        let call = format!("{} with {} at {}", named.name(), self.label, member.name);
        let used = keys::use_key(&member.socket, self.object, kind, named, data, Some(member.id)).await;
        let (output, executed_by) = used.unwrap_or_else(|e| panic!("{call}: {e}"));
        assert_eq!(executed_by, member.id, "{call}");
        output
    }
}

/// Uses each key at each of these members.
pub async fn check_all(group: &Group, members: &[usize], keys: &[Key]) {
    for at in members {
        for key in keys {
            key.check(group, *at).await;
        }
    }
}

/// Lets openssl write a key pair into a member's files LABEL.key and LABEL.pem.
pub fn generate_files(member: &Member, kind: &str, label: &str) {
    let algorithm = kind.replace("ec:p", "EC -pkeyopt group:P-").replace("rsa:", "RSA -pkeyopt bits:");
    tool(member, &format!("openssl genpkey -algorithm {algorithm} -out {label}.key"));
    tool(member, &format!("openssl pkey -in {label}.key -pubout -out {label}.pem"));
}

/// Runs a command line that must succeed. Its deadline allows for a busy machine.
pub async fn keyraft(group: &Group, at: usize, line: &str) -> String {
    run(group, at, &format!("{line} --timeout 55"), Exit::Done).await
}

pub fn read(member: &Member, name: &str) -> Vec<u8> {
    fs::read(member.dir.join(name)).expect(name)
}

pub fn write(member: &Member, name: &str, bytes: &[u8]) {
    fs::write(member.dir.join(name), bytes).expect(name);
}
