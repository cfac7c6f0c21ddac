//! `key encrypt` and `key decrypt`, and their counterparts for ML-KEM.

use super::lookup::{KeyLookup, KeyRole};
use super::operations::{KeyOperation, KeyUse, OperationResult, Streams, choose_mechanism};
use crate::command::member_lookup::find_optional_member;
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use keyraft::operations::Cipher;
use keyraft_client::objects::{NamedMechanism, Purpose, SharedSecret};
use keyraft_core::domain::{RuleScope, UseKind, input_lengths};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use zeroize::Zeroizing;

const USE_OUTPUT: &str = "use the output of 'keyraft key encrypt', with the same --encoding";

/// Options of `key encrypt` and `key decrypt`.
#[derive(Debug, Args)]
pub struct KeyCipher {
    #[command(flatten)]
    pub with: KeyUse,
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
        let job = CipherJob::new(client, global, cipher, UseKind::Encrypt).await?;
        let (bytes, by) = job.run().await?;
        let result = OperationResult {
            name: "ciphertext",
            bytes: &bytes,
            encoding: cipher.encoding,
            named: job.named,
            by,
        };
        result.write(&cipher.streams, Secrecy::Public, global.json)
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
        let job = CipherJob::new(client, global, &self.cipher, UseKind::Decrypt).await?;
        let (bytes, by) = job.run().await?;
        let result = OperationResult {
            name: "plaintext",
            bytes: &bytes,
            encoding: Encoding::Raw,
            named: job.named,
            by,
        };
        result.write(&self.cipher.streams, Secrecy::Secret, global.json)
    }
}

/// One run of either command.
struct CipherJob<'a> {
    client: Requests<'a>,
    options: &'a KeyCipher,
    partition: Name,
    kind: UseKind,
    object: ObjectId,
    named: NamedMechanism,
    at: Option<MemberId>,
}

type Output = (Zeroizing<Vec<u8>>, MemberId);

impl<'a> CipherJob<'a> {
    async fn new(
        client: Requests<'a>,
        global: &Global,
        options: &'a KeyCipher,
        kind: UseKind,
    ) -> Result<Self> {
        let (role, secrecy) = match kind {
            UseKind::Encrypt => (KeyRole::Public, Secrecy::Public),
            _ => (KeyRole::Private, Secrecy::Secret),
        };
        let row = KeyLookup::new(&client.objects()?).find(&options.with.key, role).await?;
        let named = choose_mechanism(&options.with, &row, Purpose::Encrypt)?;
        check_aad(named, options)?;
        streams::check_writable(options.streams.out.as_deref(), secrecy)?;
        let at = find_optional_member(client, options.with.at.as_ref()).await?;
        Ok(Self { client, options, partition: global.partition(), kind, object: row.object, named, at })
    }

    /// After the loss of its member, long data goes to another one. Only that of a pipe needs a copy in memory for this.
    async fn run(&self) -> Result<Output> {
        let (mut input, name) = streams::open(self.options.streams.input.as_deref())?;
        let mut start = input.stream_position().ok().filter(|_| is_file(&input));
        let mut objects = self.client.objects()?.at(self.at);
        if start.is_some() {
            objects = objects.without_replay();
        }
        loop {
            let cipher = self.read(&input, &name)?;
            let is_long = cipher.input_bytes() > input_lengths::data_max_bytes(&self.kind);
            let result = if is_long && self.named == NamedMechanism::AesCbcPad {
                self.check_no_rule().await?;
                cipher.run_cbc_in_pieces(&objects).await
            } else {
                cipher.run(&objects).await
            };
            match (result, start.take()) {
                (Err(failure), Some(start)) if is_long && failure.kind == FailureKind::TokenFailed => {
                    input.seek(SeekFrom::Start(start)).map_err(|error| streams::unreadable(&name, &error))?;
                }
                (result, _) => return KeyOperation::with_member(result?),
            }
        }
    }

    /// Each call chooses a new IV, because the file may have changed.
    fn read(&self, input: &File, name: &str) -> Result<Cipher> {
        let Self { object, named, options, .. } = *self;
        // The length of a pipe is unknown, and may be endless.
        let max = if is_file(input) {
            data_max_bytes(named)
        } else {
            data_max_bytes(named).min(limits::WHOLE_MESSAGE_MAX_BYTES)
        };
        let aad = options.aad.as_bytes();
        if self.kind == UseKind::Encrypt {
            let help = match named.prefix_bytes() {
                0 => "encrypt the data with an AES key",
                _ => "split the data, and encrypt each piece",
            };
            return Ok(Cipher::encryption(
                object,
                named,
                streams::read_opened(input, name, max, help)?,
                aad,
            )?);
        }
        let raw_max = named.prefix_bytes() + max + limits::CIPHER_OVERHEAD_MAX_BYTES;
        // Text has room for line breaks, or for colons.
        let file_max = match options.encoding {
            Encoding::Raw => raw_max,
            Encoding::Base64 => raw_max * 3 / 2,
            Encoding::Hex => raw_max * 3,
        };
        let mut ciphertext = streams::read_opened(input, name, file_max, USE_OUTPUT)?;
        options.encoding.decode_in_place(&mut ciphertext, "the ciphertext")?;
        decryption(object, named, ciphertext, aad)
    }

    /// Each piece would need an approval of its own, and would use it up before the next one is requested.
    async fn check_no_rule(&self) -> Result<()> {
        let rules = self.client.request(typed::approval_rules()).await?.active;
        let scopes = [RuleScope::Group, RuleScope::Partition(self.partition.clone())];
        if scopes.iter().any(|scope| rules.contains_key(scope)) {
            let what = "this key needs approval, and data that is sent in parts cannot be approved";
            return Err(CommandError::refused(what, "use less data, or a client"));
        }
        Ok(())
    }
}

fn is_file(input: &File) -> bool {
    input.metadata().is_ok_and(|found| found.is_file())
}

/// The longest plaintext, which is read into memory.
fn data_max_bytes(named: NamedMechanism) -> usize {
    match named {
        NamedMechanism::AesGcm => limits::WHOLE_MESSAGE_MAX_BYTES,
        // No limit but the memory. The length of its encodings still fits into a number.
        NamedMechanism::AesCbcPad => usize::MAX / 4,
        _ => limits::OPERATION_DATA_MAX_BYTES,
    }
}

fn decryption(
    object: ObjectId,
    named: NamedMechanism,
    input: Zeroizing<Vec<u8>>,
    aad: &[u8],
) -> Result<Cipher> {
    let cipher = Cipher::decryption(object, named, input, aad);
    let cipher = cipher.ok_or_else(|| CommandError::usage("the ciphertext is too short", USE_OUTPUT))?;
    let bytes = cipher.input_bytes();
    if bytes > data_max_bytes(named) + limits::CIPHER_OVERHEAD_MAX_BYTES {
        return Err(CommandError::usage("the ciphertext is too long", USE_OUTPUT));
    }
    // A member would name the length of the last piece.
    if named == NamedMechanism::AesCbcPad && !bytes.is_multiple_of(named.prefix_bytes()) {
        let what = format!("the ciphertext has {bytes} bytes after its IV, which are not whole blocks");
        return Err(CommandError::usage(what, USE_OUTPUT));
    }
    Ok(cipher)
}

fn check_aad(named: NamedMechanism, cipher: &KeyCipher) -> Result<()> {
    if named == NamedMechanism::AesGcm || cipher.aad.is_empty() {
        return Ok(());
    }
    let what = format!("{} has no additional data", named.name());
    Err(CommandError::usage(what, "leave out --aad, or use aes-gcm"))
}

// `key encapsulate` and `key decapsulate`.

/// The key and the secret of `key encapsulate` and `key decapsulate`.
#[derive(Debug, Args)]
pub struct KeyKem {
    /// Object id, or a label that is unique
    pub key: String,
    /// File for the secret. Only you can read a new one. Standard output by default
    #[arg(long, value_name = "FILE")]
    pub secret: Option<StreamPath>,
    /// Encoding of the ciphertext and the secret. By default raw, as in openssl, and base64 on a terminal
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
    /// Execute the operation on this member only (name or id)
    #[arg(long, value_name = "MEMBER")]
    pub at: Option<MemberName>,
}

/// Create a secret and its ciphertext with an ML-KEM public key
#[derive(Debug, Args)]
pub struct KeyEncapsulate {
    /// File for the ciphertext. Standard output by default, if the secret goes to a file
    #[arg(long, value_name = "FILE")]
    pub out: Option<StreamPath>,
    #[command(flatten)]
    pub with: KeyKem,
}

impl Action for KeyEncapsulate {
    const TASK: Task = Task::UseKey(5);
    const EXAMPLES: &[&str] = &["key encapsulate partner --out ciphertext --secret sent"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (with, out) = (&self.with, streams::out_file(self.out.as_deref()));
        // In JSON, each has a field of its own.
        if out == streams::out_file(with.secret.as_deref()) && (out.is_some() || !global.json) {
            let what = "the ciphertext and the secret would be written to the same place";
            let help = "use --out FILE for the ciphertext, and another file or standard output for --secret";
            return Err(CommandError::usage(what, help));
        }
        let objects = client.objects()?;
        let row = KeyLookup::new(&objects).find(&with.key, KeyRole::Public).await?;
        let at = find_optional_member(client, with.at.as_ref()).await?;
        let shared = objects.at(at).encapsulate(row.object, row.algorithm).await?;
        // The secret is first: if two paths name one file, the file that is sent to the other side does not contain it.
        let mut fields = write_secret(with, &shared, global.json)?;
        let encoding = with.encoding.unwrap_or_else(|| streams::default_encoding(out));
        fields.ciphertext =
            streams::write_result(out, &shared.ciphertext, encoding, Secrecy::Public, global.json)?;
        Ok(if global.json { CommandOutput::new("", fields) } else { CommandOutput::default() })
    }
}

/// Recover the secret of a ciphertext with an ML-KEM private key. A wrong ciphertext results in another
/// secret, not in an error
#[derive(Debug, Args)]
pub struct KeyDecapsulate {
    /// File with the ciphertext. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    pub input: Option<StreamPath>,
    #[command(flatten)]
    pub with: KeyKem,
}

impl Action for KeyDecapsulate {
    const TASK: Task = Task::UseKey(6);
    const EXAMPLES: &[&str] = &["key decapsulate inbox --in ciphertext --secret received"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let with = &self.with;
        let objects = client.objects()?;
        let row = KeyLookup::new(&objects).find(&with.key, KeyRole::Private).await?;
        streams::check_writable(with.secret.as_deref(), Secrecy::Secret)?;
        let input = streams::read(self.input.as_deref())?;
        let ciphertext = Encoding::decode_or_raw(with.encoding, &input, "the ciphertext")?;
        let at = find_optional_member(client, with.at.as_ref()).await?;
        let shared = objects.at(at).decapsulate(row.object, row.algorithm, &ciphertext).await?;
        let fields = write_secret(with, &shared, global.json)?;
        Ok(if global.json { CommandOutput::new("", fields) } else { CommandOutput::default() })
    }
}

/// Writes the secret to `--secret` or to standard output. Returns the fields for `--json`.
fn write_secret(with: &KeyKem, shared: &SharedSecret, json: bool) -> Result<Shared> {
    let file = streams::out_file(with.secret.as_deref());
    let encoding = with.encoding.unwrap_or_else(|| streams::default_encoding(file));
    let secret = streams::write_result(file, &shared.secret.0, encoding, Secrecy::Secret, json)?;
    Ok(Shared { by: shared.by.map(|by| by.to_string()), secret, ciphertext: None })
}

fields! {
    struct Shared {
        by: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")] secret: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")] ciphertext: Option<String>,
    }
}
