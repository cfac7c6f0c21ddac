//! Uses each key of the demo at a member. Signatures are verified outside of the tokens. Ciphertexts and MACs
//! of one token are checked by another one.

use super::group::Group;
use super::report::DemoReport;
use super::signature_check;
use crate::command::key::operations::{KeyOperation, public_key_object};
use crate::exit::{CommandError, Result};
use crate::mechanism;
use crate::member_client::Requests;
use keyraft::operations::Cipher;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{KeyAlgorithm, MemberId, ObjectClass, ObjectId, UseKind};
use keyraft_protocol::ObjectRow;
use zeroize::Zeroizing;

const DATA: &[u8] = b"data of keyraft demo";

/// Whether a check has passed, and its description.
type Checked = Result<(bool, String)>;

/// A key of the demo: the secret or private key, and the public key.
#[derive(Clone)]
pub(super) struct DemoKey {
    pub label: String,
    pub algorithm: KeyAlgorithm,
    pub rows: Vec<ObjectRow>,
}

impl DemoKey {
    pub(super) fn ids(&self) -> Vec<ObjectId> {
        self.rows.iter().map(|row| row.object).collect()
    }

    /// The private or secret key.
    fn private_object(&self) -> Result<ObjectId> {
        let inner = self.rows.iter().find(|row| row.class != ObjectClass::PublicKey);
        inner
            .map(|row| row.object)
            .ok_or_else(|| CommandError::unexpected("a key pair was returned without its two objects"))
    }
}

/// Uses all keys at one member, through its own socket. The input for a check by this member's token comes
/// from that of the next running member.
pub(super) async fn use_all_at(
    group: &Group,
    report: &mut DemoReport,
    keys: &[DemoKey],
    members: &[MemberId],
    at: usize,
) -> Result<()> {
    let client = group.members[at].requests();
    let count = members.len();
    let next = (1..count).map(|step| (at + step) % count).find(|other| group.members[*other].is_running());
    let (this_member, other_member) = (members[at], members[next.unwrap_or(at)]);
    for key in keys {
        let (is_correct, description) = match key.algorithm {
            KeyAlgorithm::Aes { .. } => check_encryption(client, key, other_member, this_member).await?,
            KeyAlgorithm::GenericSecret { .. } => check_mac(client, key, other_member, this_member).await?,
            _ => {
                report.verified += 1;
                check_signature(client, key, this_member).await?
            }
        };
        report.check(is_correct, description)?;
    }
    Ok(())
}

/// An operation with a key on the demo's data.
pub(super) fn key_operation(
    key: &DemoKey,
    kind: UseKind,
    named: NamedMechanism,
    at: Option<MemberId>,
) -> Result<KeyOperation> {
    let mechanism = named.mechanism(&[], &[]);
    let data = Zeroizing::new(named.token_input(DATA.to_vec()));
    Ok(KeyOperation { object: key.private_object()?, kind, mechanism, data, at })
}

async fn check_signature(client: Requests<'_>, key: &DemoKey, at: MemberId) -> Checked {
    let named = mechanism::default_for(Some(key.algorithm), Purpose::Sign)?;
    let (signature, by) = key_operation(key, UseKind::Sign, named, Some(at))?.run(client).await?;
    let public = public_key_object(&key.rows).ok_or_else(|| {
        CommandError::unexpected(format!("'{}' was returned without a public key", key.label))
    })?;
    // The answer to a creation may lack attributes, so the object is requested separately.
    let public = client.objects()?.read(public.object).await?;
    let is_valid = signature_check::is_valid_signature(&public, named, DATA, &signature)
        && !signature_check::is_valid_signature(&public, named, b"something else", &signature);
    let name = named.name();
    Ok((
        by == at && is_valid,
        format!("signed by {by} with '{}' ({name}), verified outside the tokens", key.label),
    ))
}

async fn check_encryption(client: Requests<'_>, key: &DemoKey, from: MemberId, to: MemberId) -> Checked {
    let (object, named) = (key.private_object()?, NamedMechanism::AesGcm);
    let encryption = Cipher::encryption(object, named, DATA.to_vec().into(), b"")?;
    let (sealed, encrypted_by) = encryption.run(&client.objects()?.at(Some(from))).await?;
    let decryption = Cipher::decryption(object, named, sealed.0.clone(), b"");
    let decryption = decryption.ok_or_else(|| CommandError::unexpected("the ciphertext is too short"))?;
    let (plaintext, decrypted_by) = decryption.run(&client.objects()?.at(Some(to))).await?;
    let is_correct = encrypted_by == Some(from)
        && decrypted_by == Some(to)
        && plaintext.0.as_slice() == DATA
        && !sealed.0[named.prefix_bytes()..].starts_with(DATA);
    Ok((is_correct, format!("encrypted by {from} with '{}', decrypted by {to}", key.label)))
}

async fn check_mac(client: Requests<'_>, key: &DemoKey, from: MemberId, to: MemberId) -> Checked {
    let (mac, signed_by) =
        key_operation(key, UseKind::Sign, NamedMechanism::HmacSha256, Some(from))?.run(client).await?;
    let verify = key_operation(key, UseKind::Verify(mac.to_vec()), NamedMechanism::HmacSha256, Some(to))?;
    let verified = verify.run(client).await;
    let is_correct = signed_by == from && verified.is_ok_and(|(_, by)| by == to);
    Ok((is_correct, format!("MAC by {from} with '{}', verified by {to}", key.label)))
}
