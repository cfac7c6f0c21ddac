//! `key encapsulate` and `key decapsulate`.

use super::key_lookup::{KeyLookup, KeyRole};
use super::member_lookup::find_optional_member;
use super::streams;
use crate::cli::{KeyDecapsulate, KeyEncapsulate, KeyKem};
use crate::encoding::Encoding;
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::CommandOutput;
use keyraft_client::objects::SharedSecret;
use serde_json::{Value, json};

pub(super) async fn encapsulate(
    client: Requests<'_>,
    options: &KeyEncapsulate,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let (with, out) = (&options.with, streams::file(options.out.as_deref()));
    // In JSON, each has a field of its own.
    if out == streams::file(with.secret.as_deref()) && (out.is_some() || !json) {
        return Err(CommandError::usage(
            "the ciphertext and the secret would be written to the same place",
            "use --out FILE for the ciphertext, and another file or standard output for --secret",
        ));
    }
    let objects = client.objects()?;
    let row = KeyLookup::new(&objects).find(&with.key, KeyRole::Public).await?;
    let at = find_optional_member(client, with.at.as_ref()).await?;
    let shared = objects.at(at).encapsulate(row.object, row.algorithm).await?;
    // The secret is first: if two paths name one file, the file that is sent to the other side does not contain it.
    let mut fields = write_secret(with, &shared, json)?;
    let encoding = with.encoding.unwrap_or_else(|| streams::default_encoding(out));
    if let Some(text) = streams::write_result(out, &shared.ciphertext, encoding, json)? {
        fields["ciphertext"] = text.into();
    }
    Ok(json.then(|| CommandOutput::line("", fields)))
}

pub(super) async fn decapsulate(
    client: Requests<'_>,
    options: &KeyDecapsulate,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let with = &options.with;
    let objects = client.objects()?;
    let row = KeyLookup::new(&objects).find(&with.key, KeyRole::Private).await?;
    let input = streams::read(options.input.as_deref())?;
    let ciphertext = Encoding::decode_or_raw(with.encoding, &input, "the ciphertext")?;
    let at = find_optional_member(client, with.at.as_ref()).await?;
    let shared = objects.at(at).decapsulate(row.object, row.algorithm, &ciphertext).await?;
    let fields = write_secret(with, &shared, json)?;
    Ok(json.then(|| CommandOutput::line("", fields)))
}

/// Writes the secret to `--secret` or to standard output. Returns the fields for `--json`.
fn write_secret(with: &KeyKem, shared: &SharedSecret, json: bool) -> Result<Value, CommandError> {
    let file = streams::file(with.secret.as_deref());
    if let Some(path) = file {
        streams::make_private(path)?;
    }
    let encoding = with.encoding.unwrap_or_else(|| streams::default_encoding(file));
    let mut fields = json!({"by": shared.by.map(|by| by.to_string())});
    if let Some(text) = streams::write_result(file, &shared.secret.0, encoding, json)? {
        fields["secret"] = text.into();
    }
    Ok(fields)
}
