//! Sign, verify, encrypt, decrypt.

use super::key_lookup::{KeyLookup, KeyRole};
use super::member_lookup::find_optional_member;
use super::streams;
use crate::cli::{Format, KeyCipher, KeySign, KeyUse, KeyVerify, Streams};
use crate::encoding::Encoding;
use crate::exit::{CommandError, Exit};
use crate::mechanism;
use crate::member_client::Requests;
use crate::output::CommandOutput;
use crate::secret::fill_random;
use keyraft_client::objects::{NamedMechanism, Purpose, ecdsa};
use keyraft_core::domain::input_lengths::can_stream;
use keyraft_core::domain::{Mechanism, MemberId, ObjectClass, ObjectId, UseKind};
use keyraft_core::limits;
use keyraft_protocol::{ObjectRow, SecretBytes};
use serde_json::json;
use std::path::Path;
use zeroize::Zeroizing;

/// An operation with a key.
pub(crate) struct KeyOperation {
    pub object: ObjectId,
    pub kind: UseKind,
    pub mechanism: Mechanism,
    pub data: Zeroizing<Vec<u8>>,
    pub at: Option<MemberId>,
}

impl KeyOperation {
    /// Executes it. Returns the output and the member that executed it.
    pub async fn run(&self, client: Requests<'_>) -> Result<(Zeroizing<Vec<u8>>, MemberId), CommandError> {
        let objects = client.objects()?.at(self.at);
        let (kind, mechanism) = (self.kind.clone(), self.mechanism.clone());
        let data = SecretBytes(self.data.clone());
        Self::with_member(objects.use_key(self.object, kind, mechanism, data).await?)
    }

    /// The same for a signature or a verification, whose data is a file or standard input.
    async fn run_on_input(
        self,
        client: Requests<'_>,
        named: NamedMechanism,
        input: Option<&Path>,
    ) -> Result<(Zeroizing<Vec<u8>>, MemberId), CommandError> {
        if !can_stream(&self.mechanism) {
            let data = Zeroizing::new(named.token_input(streams::read(input)?.to_vec()));
            return Self { data, ..self }.run(client).await;
        }
        let (mut from, name) = streams::open(input)?;
        let read = |bytes| streams::read_piece(&mut from, &name, bytes);
        let objects = client.objects()?.at(self.at);
        Self::with_member(Box::pin(objects.mac_input(self.object, self.kind, self.mechanism, read)).await?)
    }

    /// The same for an [`encryption`]. A token that generates its IVs replaces `iv`.
    async fn encrypt(
        self,
        client: Requests<'_>,
        iv: &mut Vec<u8>,
    ) -> Result<(Zeroizing<Vec<u8>>, MemberId), CommandError> {
        let (objects, data) = (client.objects()?.at(self.at), SecretBytes(self.data));
        Self::with_member(objects.encrypt_with_any_iv(self.object, self.mechanism, iv, data).await?)
    }

    fn with_member(
        (output, by): (SecretBytes, Option<MemberId>),
    ) -> Result<(Zeroizing<Vec<u8>>, MemberId), CommandError> {
        by.map(|by| (output.0, by)).ok_or_else(|| {
            CommandError::new(
                Exit::Unexpected,
                "the answer does not contain the member that executed the operation",
                "try again",
            )
        })
    }
}

/// The mechanism that `--mechanism` names, or the default for the key.
pub(super) fn choose_mechanism(
    with: &KeyUse,
    row: &ObjectRow,
    purpose: Purpose,
) -> Result<NamedMechanism, CommandError> {
    match with.mechanism {
        Some(named) => mechanism::check_purpose(named, purpose),
        None => Ok(match mechanism::default_for(row.algorithm, purpose)? {
            // Without further options, openssl makes and expects RSA signatures with PKCS#1 v1.5.
            NamedMechanism::RsaPssSha256 => NamedMechanism::RsaPkcsSha256,
            other => other,
        }),
    }
}

/// The longest plaintext, which is read into memory.
fn data_max_bytes(named: NamedMechanism) -> usize {
    if can_stream(&named.mechanism(&[], &[])) {
        limits::WHOLE_MESSAGE_MAX_BYTES
    } else {
        limits::OPERATION_DATA_MAX_BYTES
    }
}

/// How a signature is made.
pub(super) struct SignatureMethod<'a> {
    pub named: NamedMechanism,
    pub context: &'a [u8],
    pub format: Format,
}

impl SignatureMethod<'_> {
    /// The operation, still without its data.
    async fn operation(
        &self,
        client: Requests<'_>,
        with: &KeyUse,
        key: &ObjectRow,
    ) -> Result<KeyOperation, CommandError> {
        Ok(KeyOperation {
            object: key.object,
            kind: UseKind::Sign,
            mechanism: self.named.with_context(key.algorithm, self.context)?,
            data: Zeroizing::default(),
            at: find_optional_member(client, with.at.as_ref()).await?,
        })
    }

    fn formatted(&self, raw: &[u8]) -> Vec<u8> {
        if self.named.is_ecdsa() && self.format == Format::Der { ecdsa::to_der(raw) } else { raw.to_vec() }
    }
}

/// Signs data with a key. Returns the signature and the member that made it.
pub(super) async fn signature(
    client: Requests<'_>,
    with: &KeyUse,
    key: &ObjectRow,
    method: SignatureMethod<'_>,
    data: &[u8],
) -> Result<(Vec<u8>, MemberId), CommandError> {
    let data = Zeroizing::new(method.named.token_input(data.to_vec()));
    let operation = KeyOperation { data, ..method.operation(client, with, key).await? };
    let (raw, by) = operation.run(client).await?;
    Ok((method.formatted(&raw), by))
}

/// The result of an operation.
struct OperationResult<'a> {
    /// The name of `bytes` in JSON.
    name: &'static str,
    bytes: &'a [u8],
    encoding: Encoding,
    named: NamedMechanism,
    by: MemberId,
}

impl OperationResult<'_> {
    /// Writes it to `--out` or to standard output. With `--json`, the JSON takes the place of standard output.
    fn write(&self, to: &Streams, json: bool) -> Result<Option<CommandOutput>, CommandError> {
        let mut fields = json!({"by": self.by.to_string(), "mechanism": self.named.name()});
        if let Some(text) = streams::write_result(to.out.as_deref(), self.bytes, self.encoding, json)? {
            fields[self.name] = text.into();
        }
        Ok(json.then(|| CommandOutput::line("", fields)))
    }
}

pub(super) async fn sign(
    client: Requests<'_>,
    sign: &KeySign,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let row = KeyLookup::new(&client.objects()?).find(&sign.with.key, KeyRole::Private).await?;
    let named = choose_mechanism(&sign.with, &row, Purpose::Sign)?;
    let context = sign.context.as_deref().unwrap_or_default().as_bytes();
    let method = SignatureMethod { named, context, format: sign.format };
    let operation = method.operation(client, &sign.with, &row).await?;
    let (raw, by) = operation.run_on_input(client, named, sign.streams.input.as_deref()).await?;
    let bytes = method.formatted(&raw);
    let encoding = sign.encoding.unwrap_or_else(|| streams::default_encoding(sign.streams.out.as_deref()));
    OperationResult { name: "signature", bytes: &bytes, encoding, named, by }.write(&sign.streams, json)
}

pub(super) async fn verify(
    client: Requests<'_>,
    verify: &KeyVerify,
) -> Result<Option<CommandOutput>, CommandError> {
    let row = KeyLookup::new(&client.objects()?).find(&verify.with.key, KeyRole::Public).await?;
    let named = choose_mechanism(&verify.with, &row, Purpose::Sign)?;
    let input = streams::read(Some(&verify.signature))?;
    let mut signature = Encoding::decode_or_raw(verify.encoding, &input, "the signature")?;
    if named.is_ecdsa() && verify.format == Format::Der {
        signature = mechanism::signature_from_der(&signature, row.algorithm)?;
    }
    let context = verify.context.as_deref().unwrap_or_default().as_bytes();
    let method = SignatureMethod { named, context, format: verify.format };
    let signing = method.operation(client, &verify.with, &row).await?;
    let operation = KeyOperation { kind: UseKind::Verify(signature), ..signing };
    match operation.run_on_input(client, named, verify.input.as_deref()).await {
        Ok((_, by)) => {
            let json = json!({"good": true, "by": by.to_string(), "mechanism": named.name()});
            Ok(Some(CommandOutput::line(format!("the signature is valid ({}, {by})", named.name()), json)))
        }
        Err(problem) if problem.exit == Exit::BadSignature => Err(CommandError::new(
            Exit::BadSignature,
            "the signature is not valid",
            "check the data, the key, --mechanism and --context",
        )),
        Err(problem) => Err(problem),
    }
}

/// The request for an encryption, and the nonce or IV that precedes the ciphertext.
pub(crate) fn encryption(
    object: ObjectId,
    named: NamedMechanism,
    data: Zeroizing<Vec<u8>>,
    aad: &[u8],
    at: Option<MemberId>,
) -> Result<(KeyOperation, Vec<u8>), CommandError> {
    let mut prefix = vec![0; named.prefix_bytes()];
    fill_random(&mut prefix)?;
    let mechanism = named.mechanism(&prefix, aad);
    Ok((KeyOperation { object, kind: UseKind::Encrypt, mechanism, data, at }, prefix))
}

/// The request for the decryption of the nonce or IV and the ciphertext of [`encryption`].
pub(crate) fn decryption(
    object: ObjectId,
    named: NamedMechanism,
    input: &[u8],
    aad: &[u8],
    at: Option<MemberId>,
) -> Result<KeyOperation, CommandError> {
    let refuse =
        |what| CommandError::usage(what, "use the output of 'keyraft key encrypt', with the same --encoding");
    let parts = input.split_at_checked(named.prefix_bytes());
    let (prefix, ciphertext) = parts.ok_or_else(|| refuse("the ciphertext is too short"))?;
    if ciphertext.len() > data_max_bytes(named) + limits::CIPHER_OVERHEAD_MAX_BYTES {
        return Err(refuse("the ciphertext is too long"));
    }
    let mechanism = named.mechanism(prefix, aad);
    Ok(KeyOperation {
        object,
        kind: UseKind::Decrypt,
        mechanism,
        data: Zeroizing::new(ciphertext.to_vec()),
        at,
    })
}

pub(super) async fn encrypt(
    client: Requests<'_>,
    cipher: &KeyCipher,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let row = KeyLookup::new(&client.objects()?).find(&cipher.with.key, KeyRole::Public).await?;
    let named = choose_mechanism(&cipher.with, &row, Purpose::Encrypt)?;
    check_aad(named, cipher)?;
    let data = streams::read_up_to(cipher.streams.input.as_deref(), data_max_bytes(named))?;
    let at = find_optional_member(client, cipher.with.at.as_ref()).await?;
    let (operation, mut prefix) = encryption(row.object, named, data, cipher.aad.as_bytes(), at)?;
    let (ciphertext, by) = operation.encrypt(client, &mut prefix).await?;
    let bytes = &[&prefix[..], &ciphertext].concat();
    OperationResult { name: "ciphertext", bytes, encoding: cipher.encoding, named, by }
        .write(&cipher.streams, json)
}

pub(super) async fn decrypt(
    client: Requests<'_>,
    cipher: &KeyCipher,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let row = KeyLookup::new(&client.objects()?).find(&cipher.with.key, KeyRole::Private).await?;
    let named = choose_mechanism(&cipher.with, &row, Purpose::Encrypt)?;
    check_aad(named, cipher)?;
    let input = streams::read_up_to(
        cipher.streams.input.as_deref(),
        limits::CIPHERTEXT_FILE_FACTOR * data_max_bytes(named),
    )?;
    let ciphertext = cipher.encoding.decode(&input, "the ciphertext")?;
    let at = find_optional_member(client, cipher.with.at.as_ref()).await?;
    let operation = decryption(row.object, named, &ciphertext, cipher.aad.as_bytes(), at)?;
    let (bytes, by) = operation.run(client).await?;
    OperationResult { name: "plaintext", bytes: &bytes, encoding: Encoding::Raw, named, by }
        .write(&cipher.streams, json)
}

fn check_aad(named: NamedMechanism, cipher: &KeyCipher) -> Result<(), CommandError> {
    if named == NamedMechanism::AesGcm || cipher.aad.is_empty() {
        return Ok(());
    }
    Err(CommandError::usage(
        format!("{} has no additional data", named.name()),
        "leave out --aad, or use aes-gcm",
    ))
}

/// The public key among these objects.
pub(crate) fn public_key_object(rows: &[ObjectRow]) -> Option<&ObjectRow> {
    rows.iter().find(|row| row.class == ObjectClass::PublicKey)
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::Parameters;

    #[test]
    fn nonce_precedes_the_ciphertext() {
        let data = || Zeroizing::new(b"clear".to_vec());
        let (operation, prefix) =
            encryption(ObjectId(1), NamedMechanism::AesGcm, data(), b"a", None).expect("is created");
        assert_eq!(prefix.len(), 12);
        let Parameters::Gcm { iv, aad, tag_bits } = &operation.mechanism.parameters else { panic!("is GCM") };
        assert_eq!((iv, aad.as_slice(), *tag_bits), (&prefix, &b"a"[..], 128));
        let ciphertext = [&prefix[..], b"cipher"].concat();
        let decryption_request =
            decryption(ObjectId(1), NamedMechanism::AesGcm, &ciphertext, b"a", None).expect("is created");
        assert_eq!(decryption_request.mechanism, operation.mechanism);
        assert_eq!(*decryption_request.data, b"cipher");
        assert!(decryption(ObjectId(1), NamedMechanism::AesGcm, b"short", b"", None).is_err());
        let (operation, prefix) =
            encryption(ObjectId(1), NamedMechanism::RsaOaep, data(), b"", None).expect("is created");
        assert!(prefix.is_empty() && *operation.data == b"clear");
    }
}
