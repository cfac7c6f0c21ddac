//! What the commands that use a key have in common.

use crate::command::member_lookup::find_optional_member;
use crate::command::prelude::*;
use crate::command::report::write_out_with;
use crate::command::streams::{self, JsonText};
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use crate::mechanism;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::input_lengths::can_stream;
use keyraft_core::domain::{Mechanism, ObjectClass, UseKind};
use keyraft_protocol::SecretBytes;
use std::fs::File;
use std::io::Read;
use zeroize::Zeroizing;

/// Input and output files.
#[derive(Debug, Args)]
pub struct Streams {
    /// File with the data. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    pub input: Option<StreamPath>,
    /// File for the result. Standard output by default
    #[arg(long, value_name = "FILE")]
    pub out: Option<StreamPath>,
}

/// The name of a mechanism. Help and errors list all of them.
pub(crate) fn mechanism_name() -> impl TypedValueParser<Value = NamedMechanism> {
    let names = NamedMechanism::ALL.iter().map(|mechanism| mechanism.name());
    PossibleValuesParser::new(names).try_map(|name| name.parse::<NamedMechanism>())
}

/// The key and the mechanism of an operation.
#[derive(Debug, Args)]
pub struct KeyUse {
    /// Object id, or a label that is unique
    pub key: String,
    /// Mechanism. The default depends on the key. For signatures, it is ecdsa-sha256, -384 or -512 according to the
    /// curve, eddsa, rsa-pkcs-sha256, ml-dsa, slh-dsa, the HMAC with an HMAC key's own hash, or hmac-sha256 for a
    /// generic secret. For encryption, it is aes-gcm or rsa-oaep
    #[arg(long, value_parser = mechanism_name())]
    pub mechanism: Option<NamedMechanism>,
    /// Execute the operation on this member only (name or id)
    #[arg(long, value_name = "MEMBER")]
    pub at: Option<MemberName>,
}

impl KeyUse {
    /// The operation that signs with this key, still without its data.
    pub(super) async fn signing(
        &self,
        client: Requests<'_>,
        key: &ObjectRow,
        named: NamedMechanism,
        context: Option<&str>,
    ) -> Result<KeyOperation> {
        Ok(KeyOperation {
            object: key.object,
            kind: UseKind::Sign,
            mechanism: named.with_context(key.algorithm, context.unwrap_or_default().as_bytes())?,
            data: Zeroizing::default(),
            at: find_optional_member(client, self.at.as_ref()).await?,
        })
    }
}

pub(crate) struct KeyOperation {
    pub object: ObjectId,
    pub kind: UseKind,
    pub mechanism: Mechanism,
    pub data: Zeroizing<Vec<u8>>,
    pub at: Option<MemberId>,
}

impl KeyOperation {
    /// Executes it. Returns the output and the member that executed it.
    pub async fn run(&self, client: Requests<'_>) -> Result<(Zeroizing<Vec<u8>>, MemberId)> {
        let objects = client.objects()?.at(self.at);
        let (kind, mechanism) = (self.kind.clone(), self.mechanism.clone());
        let data = SecretBytes(self.data.clone());
        Self::with_member(objects.use_key(self.object, kind, mechanism, data).await?)
    }

    /// The same for a signature or a verification, whose data is a file or standard input.
    pub(crate) async fn run_on_input(
        self,
        client: Requests<'_>,
        named: NamedMechanism,
        input: Option<&Path>,
    ) -> Result<(Zeroizing<Vec<u8>>, MemberId)> {
        let (mut from, name) = streams::open(input)?;
        if can_stream(&self.mechanism) {
            let read = |bytes| streams::read_piece(&mut from, &name, bytes);
            let objects = client.objects()?.at(self.at);
            let mac = Box::pin(objects.mac_input(self.object, self.kind, self.mechanism, read));
            return Self::with_member(mac.await?);
        }
        let (mechanism, data) = read_to_sign(from, &name, named, self.mechanism)?;
        Self { mechanism, data, ..self }.run(client).await
    }

    pub(super) fn with_member(
        (output, by): (SecretBytes, Option<MemberId>),
    ) -> Result<(Zeroizing<Vec<u8>>, MemberId)> {
        by.map(|by| (output.into_inner(), by)).ok_or_else(|| {
            let what = "the answer does not contain the member that executed the operation";
            CommandError::new(Exit::Unexpected, what, "try again")
        })
    }
}

/// What the token gets for a signature of an opened file. If that is a digest, the mechanism is the one for a digest.
pub(crate) fn read_to_sign(
    mut from: File,
    name: &str,
    named: NamedMechanism,
    mechanism: Mechanism,
) -> Result<(Mechanism, Zeroizing<Vec<u8>>)> {
    let max = if can_stream(&mechanism) {
        limits::WHOLE_MESSAGE_MAX_BYTES
    } else {
        limits::OPERATION_DATA_MAX_BYTES
    };
    let Some(mut hasher) = named.hasher() else {
        let help = format!(
            "the token needs the whole data for {}: use an EC or RSA key, or sign a file with the data's checksum",
            named.name()
        );
        return Ok((mechanism, streams::read_opened(&from, name, max, &help)?));
    };
    let start = streams::read_piece(&mut from, name, limits::OPERATION_DATA_MAX_BYTES + 1)?;
    let mut has_more = start.len() > limits::OPERATION_DATA_MAX_BYTES;
    // A key may permit only the RSA mechanism that hashes, so the token hashes what fits into one call.
    if !has_more && !named.is_ecdsa() {
        return Ok((mechanism, start));
    }
    hasher.update(&start);
    let mut piece = start;
    while has_more {
        let bytes = from.read(&mut piece).map_err(|error| streams::unreadable(name, &error))?;
        hasher.update(&piece[..bytes]);
        has_more = bytes > 0;
    }
    let (mechanism, digest) = named.for_digest(&hasher.finish()).expect("it is this mechanism's digest");
    Ok((mechanism, digest.into()))
}

/// The mechanism that `--mechanism` names, or the default for the key.
pub(crate) fn choose_mechanism(with: &KeyUse, row: &ObjectRow, purpose: Purpose) -> Result<NamedMechanism> {
    match with.mechanism {
        Some(named) => mechanism::check_purpose(named, purpose),
        None => Ok(match mechanism::default_for(row.algorithm, purpose)? {
            // Without further options, openssl makes and expects RSA signatures with PKCS#1 v1.5.
            NamedMechanism::RsaPssSha256 => NamedMechanism::RsaPkcsSha256,
            other => other,
        }),
    }
}

pub(crate) struct OperationResult<'a> {
    /// The name of `bytes` in JSON.
    pub name: &'static str,
    pub bytes: &'a [u8],
    pub encoding: Encoding,
    pub named: NamedMechanism,
    pub by: MemberId,
}

impl OperationResult<'_> {
    /// Writes it to `--out` or to standard output. With `--json`, the JSON takes the place of standard output.
    pub fn write(&self, to: &Streams, secrecy: Secrecy, json: bool) -> Result<CommandOutput> {
        let (out, mut result) = (to.out.as_deref(), BTreeMap::new());
        if json && streams::out_file(out).is_none() {
            result.insert(self.name, JsonText(self.bytes, self.encoding));
        } else {
            streams::write(out, self.bytes, self.encoding, secrecy)?;
        }
        if json {
            // A `CommandOutput` would hold several copies of a long result.
            let fields = Executed { by: self.by.to_string(), mechanism: self.named.name(), result };
            write_out_with(|out| {
                serde_json::to_writer_pretty(&mut *out, &fields)
                    .map_err(Into::into)
                    .and_then(|()| writeln!(out))
            })?;
        }
        Ok(CommandOutput::default())
    }
}

/// The public key among these objects.
pub(crate) fn public_key_object(rows: &[ObjectRow]) -> Option<&ObjectRow> {
    rows.iter().find(|row| row.class == ObjectClass::PublicKey)
}

#[derive(serde::Serialize)]
struct Executed<'a> {
    by: String,
    mechanism: &'static str,
    #[serde(flatten)]
    result: BTreeMap<&'static str, JsonText<'a>>,
}
