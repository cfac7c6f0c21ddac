//! `key encapsulate` and `key decapsulate`.

use super::lookup::{KeyLookup, KeyRole};
use crate::command::member_lookup::find_optional_member;
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use keyraft_client::objects::SharedSecret;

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
