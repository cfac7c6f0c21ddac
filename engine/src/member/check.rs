//! Checks a member before it serves: its data directory, its token, its configuration. Changes nothing.

use super::unlock::unlock;
use super::{MemberConfig, StartError, check_member_name, check_same_epoch, data_dir, open_token};
use crate::envelope::EnvelopeKeys;
use crate::local_changes::LocalChanges;
use crate::raft;
use crate::transport::find_inaccessible_directory;
use crate::virtual_slot::certificate;
use futures::future::BoxFuture;
use keyraft_core::domain::{
    ContentKey, Envelope, GroupId, KeyAlgorithm, TokenCapabilities, UnsupportedReason,
};
use keyraft_custody::envelope;
use keyraft_state::log::RaftLog;
use keyraft_state::store::Store;
use keyraft_token::Token;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Problems that prevent a member from serving (errors), and other observations (notes).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The member must not serve until these are resolved.
    pub errors: Vec<String>,
    /// The member can serve, but an operator may want to know this.
    pub notes: Vec<String>,
}

/// A random PIN of this length has about 60 bits.
const PIN_CHARACTERS_MIN: usize = 12;
const PIN_DIGITS_MIN: usize = 18;

/// The encrypted certificate objects of a store, which only the member's token can open.
#[derive(Default)]
pub struct StoredCertificates(BTreeMap<ContentKey, Envelope>);

impl StoredCertificates {
    fn findings(&self, group: GroupId, keys: &EnvelopeKeys) -> Vec<String> {
        let open = |name: ContentKey| {
            let key = keys.get_even_if_retired(name.generation)?;
            envelope::open(&key, group, name, self.0.get(&name)?).ok().map(|content| content.record)
        };
        certificate::findings(&self.0.keys().copied().collect::<Vec<_>>(), open)
    }
}

/// Checks the store of a member that is not running: its cluster epoch, and whether the configuration belongs
/// to it. Changes nothing.
pub async fn check_store(
    config: &MemberConfig,
    mut log: RaftLog,
    store: Arc<dyn Store>,
) -> Result<StoredCertificates, StartError> {
    let identity = data_dir::load(&config.dir)?;
    let raft::SurvivingLog { state, contents, .. } = raft::read_surviving_log(&mut log, &store).await?;
    check_same_epoch(&identity, &state)?;
    check_member_name(config, identity.member, &state)?;
    let mut in_log: BTreeMap<_, _> = contents.into_iter().collect();
    let read = |name: ContentKey| Some((name, in_log.remove(&name).or_else(|| store.content(name).ok()?)?));
    Ok(StoredCertificates(certificate::contents(&state).into_iter().filter_map(read).collect()))
}

/// Opens the token of a member that is not running. Returns its envelope keys, and the data that it would announce.
pub fn unlock_stopped<'a>(
    config: &'a MemberConfig,
    identity: &'a data_dir::Identity,
) -> BoxFuture<'a, Result<(crate::envelope::EnvelopeKeys, keyraft_core::domain::MemberInfo), StartError>> {
    Box::pin(async move {
        let token = open_token(config).await?;
        token.set_group(identity.group);
        let unlocked = async {
            let keys = unlock(&token, identity).await?;
            Ok((keys, super::engine::own_member_info(config, identity, &token).await?))
        };
        let unlocked = unlocked.await;
        token.close().await;
        unlocked
    })
}

/// The result of a check before a start.
pub struct Examination {
    /// What was found.
    pub findings: Findings,
    /// The token, which is still open, so that a start needs no second login.
    pub token: Option<Token>,
    /// True if the last error is that of a token that may only be away.
    pub is_token_unavailable: bool,
}

/// A warning if the PIN of an embedded token is so short that a copy of its directory would give the keys.
pub fn short_pin_note(token: &keyraft_token::TokenConfig) -> Option<String> {
    let (keyraft_token::ModuleSource::Embedded { dir }, Some(pin)) = (&token.source, &token.pin) else {
        return None;
    };
    let is_number = pin.expose().bytes().all(|byte| byte.is_ascii_digit());
    if pin.expose().chars().count() >= if is_number { PIN_DIGITS_MIN } else { PIN_CHARACTERS_MIN } {
        return None;
    }
    let cost = if keyraft_token::is_pin_stretched(dir) {
        "some tens of milliseconds"
    } else {
        "about a millisecond"
    };
    Some(format!(
        "the embedded token's PIN is short enough to be guessed from a copy of {}, at {cost} for each guess. Configure \
         a random one of at least {PIN_CHARACTERS_MIN} letters and digits, and set it at the stopped member with 'keyraft \
         recover --token-so-pin-file FILE'. The security officer's PIN has to be as strong",
        dir.display()
    ))
}

/// Checks the member of this configuration, which must not be running.
pub async fn check(config: &MemberConfig) -> Findings {
    check_with_certificates(config, &StoredCertificates::default()).await
}

/// The same, with a note for each certificate object that is no certificate.
pub async fn check_with_certificates(config: &MemberConfig, certificates: &StoredCertificates) -> Findings {
    let Examination { findings, token, .. } = examine(config, certificates).await;
    if let Some(token) = token {
        token.close().await;
    }
    findings
}

/// Like [`check_with_certificates`], but leaves the token open.
pub fn examine<'a>(
    config: &'a MemberConfig,
    certificates: &'a StoredCertificates,
) -> BoxFuture<'a, Examination> {
    Box::pin(async move {
        let mut findings = Findings::default();
        let identity = match data_dir::load(&config.dir) {
            Ok(identity) => Some(identity),
            Err(error) => {
                findings.errors.push(error.to_string());
                None
            }
        };
        if !config.socket_users.is_empty() {
            findings.notes.extend(find_inaccessible_directory(&config.socket));
        }
        let token = match open_token(config).await {
            Ok(token) => token,
            Err(error) => {
                findings.errors.push(error.to_string());
                if identity.is_some() && !error.is_pin_refused() {
                    let hint = "if this member's token is lost, 'keyraft recover --create-token --token-so-pin-file \
                                FILE' creates a new one with the group's keys";
                    findings.notes.push(hint.to_string());
                }
                return Examination {
                    findings,
                    token: None,
                    is_token_unavailable: error.is_token_unavailable(),
                };
            }
        };
        findings.notes.extend(short_pin_note(&config.token));
        let profile = token.profile().clone();
        let token_identity = &profile.identity;
        findings.notes.push(format!(
            "token: {} {} '{}'",
            token_identity.manufacturer, token_identity.model, token_identity.label
        ));
        let kinds = KeyAlgorithm::classical().map(|kind| (kind, format!("keys of type {kind}")));
        let odd_secret =
            (KeyAlgorithm::ODD_SECRET, "secrets whose length is not a multiple of 8 bytes".to_string());
        for (kind, description) in kinds.into_iter().chain([odd_secret]) {
            match profile.supports(kind, false) {
                Ok(()) => {}
                Err(reason @ UnsupportedReason::InMemoryOnly) => {
                    findings.notes.push(format!(
                        "{description} can be imported here only through this member's memory: {reason}"
                    ));
                }
                Err(reason) => {
                    findings.notes.push(format!("{description} cannot be imported here: {reason}"))
                }
            }
        }
        findings.notes.extend(post_quantum_notes(&profile));
        if profile.fips {
            findings.notes.push("FIPS mode: the token gets only approved keys and mechanisms".to_string());
        }
        if !profile.unwrap_template {
            findings.notes.push(
                "the token does not enforce an unwrap template on the group's storage master key (SMK)"
                    .to_string(),
            );
        }
        let mut errors = Vec::new();
        if let Some(identity) = &identity {
            token.set_group(identity.group);
            let unlocked = unlock(&token, identity).await.and_then(|keys| {
                findings.notes.extend(certificates.findings(identity.group, &keys));
                Ok(LocalChanges::open(&config.dir, identity.group, identity.member, Arc::new(keys))?)
            });
            errors.extend(unlocked.err());
        }
        match token.inventory().await {
            Ok(inventory) => {
                for (group, count) in &inventory.other_groups {
                    findings.notes.push(format!(
                        "the token also has {count} keys of another group ({group}), which keyraft does not \
                         change"
                    ));
                }
                if inventory.foreign > 0 {
                    let count = inventory.foreign;
                    findings.notes.push(format!(
                        "the token also has {count} objects that keyraft did not create and does not change"
                    ));
                }
            }
            Err(error) => errors.push(StartError::Token(error)),
        }
        findings.errors.extend(errors.iter().map(ToString::to_string));
        let is_token_unavailable = errors.last().is_some_and(StartError::is_token_unavailable);
        Examination { findings, token: Some(token), is_token_unavailable }
    })
}

/// Says which post-quantum keys a token lacks, and which it can only import by value.
fn post_quantum_notes(profile: &TokenCapabilities) -> Vec<String> {
    if profile.is_embedded() && !keyraft_token::HAS_POST_QUANTUM {
        let note = "this build's embedded token has no post-quantum keys: it was built without the feature \
                    'post-quantum', which needs OpenSSL 3.5";
        return vec![note.into()];
    }
    let note = |reason: UnsupportedReason| {
        let is_affected = |kind: &KeyAlgorithm| profile.supports(*kind, profile.is_embedded()) == Err(reason);
        let names: Vec<String> =
            KeyAlgorithm::post_quantum().filter(is_affected).map(|kind| kind.to_string()).collect();
        let keys = match names.len() {
            0 => return None,
            count if count == KeyAlgorithm::post_quantum().count() => "post-quantum keys".into(),
            _ => format!("keys of the types {}", names.join(", ")),
        };
        Some(format!("{keys} cannot be imported here: {reason}"))
    };
    [UnsupportedReason::Kind, UnsupportedReason::InMemoryOnly].into_iter().filter_map(note).collect()
}
