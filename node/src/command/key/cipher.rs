//! `key encrypt` and `key decrypt`.

use super::lookup::{KeyLookup, KeyRole};
use super::operations::{KeyOperation, KeyUse, OperationResult, Streams, choose_mechanism};
use crate::command::member_lookup::find_optional_member;
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::output_file::Secrecy;
use crate::secret::fill_random;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::UseKind;
use keyraft_core::domain::input_lengths::can_stream;
use zeroize::Zeroizing;

/// Options of `key encrypt` and `key decrypt`.
#[derive(Debug, Args)]
pub struct KeyCipher {
    /// The key and the mechanism.
    #[command(flatten)]
    pub with: KeyUse,
    /// The data.
    #[command(flatten)]
    pub streams: Streams,
    /// Additional data that AES-GCM authenticates
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub aad: String,
    /// Encoding of the ciphertext, which starts with the nonce or IV for AES
    #[arg(long, value_enum, default_value = "base64")]
    pub encoding: Encoding,
}

/// Encrypt
#[derive(Debug, Args)]
pub struct KeyEncrypt {
    #[command(flatten)]
    cipher: KeyCipher,
}

impl Action for KeyEncrypt {
    const TASK: Task = Task::UseKey(3);
    const EXAMPLES: &[&str] = &["key encrypt archive --in document --out document.enc"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let cipher = &self.cipher;
        let row = KeyLookup::new(&client.objects()?).find(&cipher.with.key, KeyRole::Public).await?;
        let named = choose_mechanism(&cipher.with, &row, Purpose::Encrypt)?;
        check_aad(named, cipher)?;
        streams::check_writable(cipher.streams.out.as_deref(), Secrecy::Public)?;
        let data = streams::read_up_to(cipher.streams.input.as_deref(), data_max_bytes(named))?;
        let at = find_optional_member(client, cipher.with.at.as_ref()).await?;
        let (operation, mut prefix) = encryption(row.object, named, data, cipher.aad.as_bytes(), at)?;
        let (ciphertext, by) = operation.encrypt(client, &mut prefix).await?;
        let bytes = &[&prefix[..], &ciphertext].concat();
        OperationResult { name: "ciphertext", bytes, encoding: cipher.encoding, named, by }.write(
            &cipher.streams,
            Secrecy::Public,
            global.json,
        )
    }
}

/// Decrypt
#[derive(Debug, Args)]
pub struct KeyDecrypt {
    #[command(flatten)]
    cipher: KeyCipher,
}

impl Action for KeyDecrypt {
    const TASK: Task = Task::UseKey(4);
    const EXAMPLES: &[&str] = &["key decrypt archive --in document.enc --out document"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let cipher = &self.cipher;
        let row = KeyLookup::new(&client.objects()?).find(&cipher.with.key, KeyRole::Private).await?;
        let named = choose_mechanism(&cipher.with, &row, Purpose::Encrypt)?;
        check_aad(named, cipher)?;
        streams::check_writable(cipher.streams.out.as_deref(), Secrecy::Secret)?;
        let input = streams::read_up_to(
            cipher.streams.input.as_deref(),
            limits::CIPHERTEXT_FILE_FACTOR * data_max_bytes(named),
        )?;
        let ciphertext = cipher.encoding.decode(&input, "the ciphertext")?;
        let at = find_optional_member(client, cipher.with.at.as_ref()).await?;
        let operation = decryption(row.object, named, &ciphertext, cipher.aad.as_bytes(), at)?;
        let (bytes, by) = operation.run(client).await?;
        OperationResult { name: "plaintext", bytes: &bytes, encoding: Encoding::Raw, named, by }.write(
            &cipher.streams,
            Secrecy::Secret,
            global.json,
        )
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

/// The request for an encryption, and the nonce or IV that precedes the ciphertext.
pub(crate) fn encryption(
    object: ObjectId,
    named: NamedMechanism,
    data: Zeroizing<Vec<u8>>,
    aad: &[u8],
    at: Option<MemberId>,
) -> Result<(KeyOperation, Vec<u8>)> {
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
) -> Result<KeyOperation> {
    let refuse =
        |what| CommandError::usage(what, "use the output of 'keyraft key encrypt', with the same --encoding");
    let parts = input.split_at_checked(named.prefix_bytes());
    let (prefix, ciphertext) = parts.ok_or_else(|| refuse("the ciphertext is too short"))?;
    if ciphertext.len() > data_max_bytes(named) + limits::CIPHER_OVERHEAD_MAX_BYTES {
        return Err(refuse("the ciphertext is too long"));
    }
    let mechanism = named.mechanism(prefix, aad);
    Ok(KeyOperation { object, kind: UseKind::Decrypt, mechanism, data: ciphertext.to_vec().into(), at })
}

fn check_aad(named: NamedMechanism, cipher: &KeyCipher) -> Result<()> {
    if named == NamedMechanism::AesGcm || cipher.aad.is_empty() {
        return Ok(());
    }
    let what = format!("{} has no additional data", named.name());
    Err(CommandError::usage(what, "leave out --aad, or use aes-gcm"))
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
