//! Inspects the token of a stopped member independently: SoftHSM with OpenSC's `pkcs11-tool` and through its
//! files, the embedded token by opening its database.

use crate::TokenKind;
use crate::group::{Member, PIN, SOFTHSM};
use keyraft_core::domain::GroupId;
use keyraft_launcher::configure_softhsm;
use keyraft_token::{ModuleSource, Pin, SlotChoice, Token, TokenConfig};
use std::fs;
use std::process::Command;

/// An object in a SoftHSM token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredObject {
    /// Its class and type as printed by `pkcs11-tool`.
    pub kind: String,
    /// CKA_LABEL.
    pub label: String,
    /// CKA_ID, as text if possible.
    pub id: String,
    /// The access to its value.
    pub access: String,
}

/// All objects in a member's SoftHSM token. Panics if there is another file with content, which would be an
/// incomplete object. Empty files are ignored: they remain if the process is killed after SoftHSM has created
/// a file and before it has written to it. SoftHSM does not show them, and no PKCS#11 call removes them.
pub fn softhsm_objects(member: &Member) -> Vec<StoredObject> {
    let objects = list_softhsm(member);
    let mut files = 0;
    for token in fs::read_dir(member.token(TokenKind::SoftHsm)).expect("lists") {
        for file in fs::read_dir(token.expect("lists").path()).expect("lists") {
            let path = file.expect("lists").path();
            let object = path.extension().is_some_and(|e| e == "object") && !path.ends_with("token.object");
            files += usize::from(object && path.metadata().expect("is there").len() > 0);
        }
    }
    assert_eq!(files, objects.len(), "every file is an object that pkcs11-tool lists: {objects:#?}");
    objects
}

/// What `pkcs11-tool` lists in a copy of a member's SoftHSM token. The member may be running.
pub fn list_softhsm(member: &Member) -> Vec<StoredObject> {
    let dir = tempfile::tempdir_in(&member.dir).expect("creates a directory");
    let copy = dir.path().join("softhsm");
    // A running member may delete a file meanwhile, so cp may fail.
    Command::new("cp")
        .arg("--archive")
        .args([&member.token(TokenKind::SoftHsm), &copy])
        .output()
        .expect("runs cp");
    let mut command = Command::new("pkcs11-tool");
    command.env("SOFTHSM2_CONF", configure_softhsm(&copy).expect("configures SoftHSM"));
    command.args(["--module", SOFTHSM, "--token-label", &format!("token-{}", member.name)]);
    command.args(["--login", "--pin", PIN, "--list-objects"]);
    let output = command.output().expect("runs pkcs11-tool: apt-get install opensc");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "pkcs11-tool: {}{text}", String::from_utf8_lossy(&output.stderr));
    parse(&text)
}

/// The first line of an object is not indented. Its attributes follow with indentation.
fn parse(text: &str) -> Vec<StoredObject> {
    let mut objects: Vec<StoredObject> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let Some(attribute) = line.strip_prefix("  ") else {
            // A message of the tool about the selected slot.
            if !line.starts_with("Using slot") {
                objects.push(StoredObject { kind: line.to_string(), ..StoredObject::default() });
            }
            continue;
        };
        let Some(object) = objects.last_mut() else { continue };
        match attribute.split_once(':').map(|(name, value)| (name.trim(), value.trim())) {
            Some(("label", value)) => object.label = value.to_string(),
            Some(("ID", value)) => {
                let bytes = data_encoding::HEXLOWER.decode(value.as_bytes()).unwrap_or_default();
                object.id = String::from_utf8(bytes).unwrap_or_else(|_| value.to_string());
            }
            Some(("Access", value)) => object.access = value.to_string(),
            _ => {}
        }
    }
    objects
}

/// Opens a member's embedded token.
pub async fn open_embedded(member: &Member, group: GroupId) -> Token {
    let config = TokenConfig {
        source: ModuleSource::Embedded { dir: member.token(TokenKind::Embedded) },
        slot: SlotChoice::Only,
        pin: Some(Pin::new(PIN.to_string())),
        residency: None,
        fips: None,
        settings: Default::default(),
    };
    let opened = tokio::task::spawn_blocking(move || Token::open(config)).await.expect("does not panic");
    let token = opened.unwrap_or_else(|e| panic!("the token of {} opens: {e}", member.name));
    token.set_group(group);
    token
}

/// The objects in a member's embedded token, except for its own three keys.
pub async fn embedded_objects(member: &Member, group: GroupId) -> keyraft_token::Inventory {
    let token = open_embedded(member, group).await;
    let found = token.inventory().await.expect("lists");
    token.close().await;
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pkcs11_tool_output_is_parsed() {
        let text = "Using slot 0 with a present token (0x1)\n\
                    Secret Key Object; AES length 32\n  label:      kr1:x\n  ID:         6b72313a78\n  \
                    Usage:      wrap, unwrap\n  Access:     sensitive, always sensitive\n\
                    Private Key Object; RSA \n  label:      \n";
        let key = StoredObject {
            kind: "Secret Key Object; AES length 32".into(),
            label: "kr1:x".into(),
            id: "kr1:x".into(),
            access: "sensitive, always sensitive".into(),
        };
        let bare = StoredObject { kind: "Private Key Object; RSA ".into(), ..StoredObject::default() };
        assert_eq!(parse(text), [key, bare]);
    }
}
