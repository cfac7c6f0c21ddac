//! `key sign` and `key verify`.

use super::lookup::{KeyLookup, KeyRole};
use super::operations::{KeyOperation, KeyUse, OperationResult, Streams, choose_mechanism};
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use crate::mechanism;
use keyraft_client::objects::{NamedMechanism, Purpose, ecdsa};
use keyraft_core::domain::UseKind;

/// The format of an ECDSA signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// DER, as most programs expect it
    Der,
    /// r || s, as in PKCS#11
    Raw,
}

impl Format {
    /// A signature as the token has returned it, in this format.
    pub(crate) fn encode(self, named: NamedMechanism, raw: &[u8]) -> Vec<u8> {
        if named.is_ecdsa() && self == Self::Der { ecdsa::to_der(raw) } else { raw.to_vec() }
    }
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
        let operation = self.with.signing(client, &row, named, self.context.as_deref()).await?;
        let (raw, by) = operation.run_on_input(client, named, self.streams.input.as_deref()).await?;
        let bytes = self.format.encode(named, &raw);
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

pub(crate) fn check_verified_inputs(input: Option<&Path>, signature: &Path) -> Result<()> {
    if streams::file(input).or(streams::file(Some(signature))).is_none() {
        let what = "--in and --signature would both read standard input";
        return Err(CommandError::usage(what, "give a file for one of them"));
    }
    Ok(())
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
        let signing = self.with.signing(client, &row, named, self.context.as_deref()).await?;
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

fields! {
    struct Verified { good: bool, by: String, mechanism: &'static str }
}
