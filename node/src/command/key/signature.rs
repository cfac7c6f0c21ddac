//! `key sign` and `key verify`.

use super::lookup::{KeyLookup, KeyRole};
use super::operations::{KeyOperation, KeyUse, OperationResult, Streams, choose_mechanism};
use crate::command::member_lookup::find_optional_member;
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use crate::mechanism;
use keyraft_client::objects::{NamedMechanism, Purpose, ecdsa};
use keyraft_core::domain::UseKind;
use zeroize::Zeroizing;

/// The format of an ECDSA signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// DER, as most programs expect it
    Der,
    /// r || s, as in PKCS#11
    Raw,
}

/// Sign
#[derive(Debug, Args)]
pub struct KeySign {
    #[command(flatten)]
    pub with: KeyUse,
    #[command(flatten)]
    pub streams: Streams,
    /// Format of an ECDSA signature
    #[arg(long, value_enum, default_value = "der")]
    pub format: Format,
    /// Context of an ML-DSA or SLH-DSA signature, at most 255 bytes. The signature is valid only with the same one
    #[arg(long, value_name = "TEXT")]
    pub context: Option<String>,
    /// Encoding of the signature. By default raw, as openssl reads it, and base64 on a terminal
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
}

impl Action for KeySign {
    const TASK: Task = Task::UseKey(1);
    const EXAMPLES: &[&str] = &["key sign web --in document --out document.sig"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let row = KeyLookup::new(&client.objects()?).find(&self.with.key, KeyRole::Private).await?;
        streams::check_writable(self.streams.out.as_deref(), Secrecy::Public)?;
        let named = choose_mechanism(&self.with, &row, Purpose::Sign)?;
        let context = self.context.as_deref().unwrap_or_default().as_bytes();
        let method = SignatureMethod { named, context, format: self.format };
        let operation = method.operation(client, &self.with, &row).await?;
        let (raw, by) = operation.run_on_input(client, named, self.streams.input.as_deref()).await?;
        let bytes = method.formatted(&raw);
        let encoding =
            self.encoding.unwrap_or_else(|| streams::default_encoding(self.streams.out.as_deref()));
        OperationResult { name: "signature", bytes: &bytes, encoding, named, by }.write(
            &self.streams,
            Secrecy::Public,
            global.json,
        )
    }
}

/// Verify a signature
#[derive(Debug, Args)]
pub struct KeyVerify {
    #[command(flatten)]
    pub with: KeyUse,
    /// File with the data. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    pub input: Option<StreamPath>,
    /// File with the signature
    #[arg(long, value_name = "FILE")]
    pub signature: StreamPath,
    /// Format of an ECDSA signature
    #[arg(long, value_enum, default_value = "der")]
    pub format: Format,
    /// Context of an ML-DSA or SLH-DSA signature, at most 255 bytes. It must be the one that was signed
    #[arg(long, value_name = "TEXT")]
    pub context: Option<String>,
    /// Encoding of the signature. By default raw, as openssl writes it
    #[arg(long, value_enum)]
    pub encoding: Option<Encoding>,
}

impl KeyVerify {
    pub(super) fn check_inputs(&self) -> Result<()> {
        if streams::file(self.input.as_deref()).or(streams::file(Some(&self.signature))).is_none() {
            let what = "--in and --signature would both read standard input";
            return Err(CommandError::usage(what, "give a file for one of them"));
        }
        Ok(())
    }
}

impl Action for KeyVerify {
    const TASK: Task = Task::UseKey(2);
    const EXAMPLES: &[&str] = &["key verify web --in document --signature document.sig"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let row = KeyLookup::new(&client.objects()?).find(&self.with.key, KeyRole::Public).await?;
        let named = choose_mechanism(&self.with, &row, Purpose::Sign)?;
        let input = streams::read(Some(&self.signature))?;
        let mut signature = Encoding::decode_or_raw(self.encoding, &input, "the signature")?;
        if named.is_ecdsa() && self.format == Format::Der {
            signature = mechanism::signature_from_der(&signature, row.algorithm)?;
        }
        let context = self.context.as_deref().unwrap_or_default().as_bytes();
        let method = SignatureMethod { named, context, format: self.format };
        let signing = method.operation(client, &self.with, &row).await?;
        let operation = KeyOperation { kind: UseKind::Verify(signature), ..signing };
        match operation.run_on_input(client, named, self.input.as_deref()).await {
            Ok((_, by)) => {
                let json = Verified { good: true, by: by.to_string(), mechanism: named.name() };
                Ok(CommandOutput::new(format!("the signature is valid ({}, {by})", named.name()), json))
            }
            Err(problem) if problem.exit == Exit::BadSignature => Err(CommandError::new(
                Exit::BadSignature,
                "the signature is not valid",
                "check the data, the key, --mechanism and --context",
            )),
            Err(problem) => Err(problem),
        }
    }
}

/// How a signature is made.
pub(crate) struct SignatureMethod<'a> {
    pub named: NamedMechanism,
    pub context: &'a [u8],
    pub format: Format,
}

impl SignatureMethod<'_> {
    /// The operation, still without its data.
    async fn operation(&self, client: Requests<'_>, with: &KeyUse, key: &ObjectRow) -> Result<KeyOperation> {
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
pub(crate) async fn signature(
    client: Requests<'_>,
    with: &KeyUse,
    key: &ObjectRow,
    method: SignatureMethod<'_>,
    data: &[u8],
) -> Result<(Vec<u8>, MemberId)> {
    let data = Zeroizing::new(method.named.token_input(data.to_vec()));
    let operation = KeyOperation { data, ..method.operation(client, with, key).await? };
    let (raw, by) = operation.run(client).await?;
    Ok((method.formatted(&raw), by))
}

fields! {
    struct Verified { good: bool, by: String, mechanism: &'static str }
}
