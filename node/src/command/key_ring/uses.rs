//! `key-ring encrypt`, `decrypt`, `rewrap`, `sign` and `verify`.

use super::RingPlace;
use crate::command::key::operations::{Streams, mechanism_name, read_to_sign};
use crate::command::key::signature::{Format, check_verified_inputs};
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use crate::mechanism;
use keyraft_client::objects::rings::Versioned;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{KeyAlgorithm, Mechanism};
use zeroize::Zeroizing;

/// The options of `decrypt`, which `encrypt` and `rewrap` have too.
#[derive(Debug, Args)]
pub struct RingCipher {
    #[command(flatten)]
    ring: RingPlace,
    #[command(flatten)]
    streams: Streams,
    /// Additional data that AES-GCM authenticates
    #[arg(long, value_name = "TEXT", default_value = "")]
    aad: String,
    /// Encoding of a ciphertext that is not in the form vault:vN:...
    #[arg(long, value_enum, default_value = "base64")]
    encoding: Encoding,
}

#[derive(Debug, Args)]
pub struct RingEncrypt {
    #[command(flatten)]
    cipher: RingCipher,
    /// Write the form vault:vN:..., which clients of the HTTP port decrypt
    #[arg(long)]
    text: bool,
}

impl RingCipher {
    pub(super) async fn decrypt(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (ring, objects) = self.ring.open(client).await?;
        let out = self.streams.out.as_deref();
        streams::check_writable(out, Secrecy::Secret)?;
        let plaintext = ring.decrypt_any(&objects, &self.read_ciphertext()?, self.aad.as_bytes()).await?;
        let plaintext = streams::write_result(out, &plaintext, Encoding::Raw, Secrecy::Secret, global.json)?;
        Ok(fields_if_json(global, Decrypted { plaintext }))
    }

    fn read_ciphertext(&self) -> Result<Zeroizing<Vec<u8>>> {
        // Hexadecimal text has room for colons.
        let (max, help) =
            (3 * limits::WHOLE_CIPHERTEXT_MAX_BYTES, "use the output of 'keyraft key-ring encrypt'");
        let mut ciphertext = streams::read_or_advise(self.streams.input.as_deref(), max, help)?;
        self.encoding.keep_printable(&mut ciphertext);
        if !Versioned::is_text(&ciphertext) {
            self.encoding.decode_in_place(&mut ciphertext, "the ciphertext")?;
        }
        Ok(ciphertext)
    }

    fn write_ciphertext(&self, ciphertext: Vec<u8>, global: &Global) -> Result<CommandOutput> {
        let ciphertext = write_public(&self.streams, ciphertext, self.encoding, global)?;
        Ok(fields_if_json(global, Encrypted { ciphertext }))
    }
}

impl RingEncrypt {
    pub(super) async fn encrypt(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let RingCipher { ring, streams: files, aad, .. } = &self.cipher;
        let (ring, objects) = ring.open(client).await?;
        streams::check_writable(files.out.as_deref(), Secrecy::Public)?;
        let help = "split the data, and encrypt each piece";
        let data = streams::read_or_advise(files.input.as_deref(), limits::WHOLE_MESSAGE_MAX_BYTES, help)?;
        let ciphertext = match self.text {
            true => ring.encrypt(&objects, None, &data, aad.as_bytes()).await?.to_string().into(),
            false => ring.encrypt_with_header(&objects, &data, aad.as_bytes()).await?,
        };
        self.cipher.write_ciphertext(ciphertext, global)
    }

    pub(super) async fn rewrap(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let cipher = &self.cipher;
        let (ring, objects) = cipher.ring.open(client).await?;
        streams::check_writable(cipher.streams.out.as_deref(), Secrecy::Public)?;
        let ciphertext =
            ring.rewrap(&objects, &cipher.read_ciphertext()?, cipher.aad.as_bytes(), self.text).await?;
        cipher.write_ciphertext(ciphertext, global)
    }
}

/// What `sign` and `verify` have in common.
#[derive(Debug, Args)]
struct Signing {
    #[command(flatten)]
    ring: RingPlace,
    /// Mechanism. By default ecdsa-sha256, -384 or -512 according to the curve, eddsa, rsa-pss-sha256 or hmac-sha256. An
    /// HMAC in a ring of AES keys or pairs is made with the version's HMAC key
    #[arg(long, value_parser = mechanism_name())]
    mechanism: Option<NamedMechanism>,
    /// Format of an ECDSA signature
    #[arg(long, value_enum, default_value = "der")]
    format: Format,
    /// Encoding of a signature that is not in the form vault:vN:... By default raw, and base64 on a terminal
    #[arg(long, value_enum)]
    encoding: Option<Encoding>,
}

impl Signing {
    /// The mechanism by its name and for the token, and the token's input.
    fn read(
        &self,
        key: KeyAlgorithm,
        input: Option<&Path>,
    ) -> Result<(NamedMechanism, Mechanism, Zeroizing<Vec<u8>>)> {
        let named = match self.mechanism {
            Some(named) => mechanism::check_purpose(named, Purpose::Sign)?,
            None => mechanism::default_for(Some(key), Purpose::Sign)?,
        };
        let (from, name) = streams::open(input)?;
        let (mechanism, data) = read_to_sign(from, &name, named, named.mechanism(&[], &[]))?;
        Ok((named, mechanism, data))
    }
}

#[derive(Debug, Args)]
pub struct RingSign {
    #[command(flatten)]
    with: Signing,
    #[command(flatten)]
    streams: Streams,
    /// Write the form vault:vN:..., which names the version, and which the HTTP port verifies
    #[arg(long, conflicts_with = "encoding")]
    text: bool,
    /// Sign with this version, such as the one whose kid the data already names
    #[arg(long, value_name = "NUMBER")]
    key_version: Option<u32>,
}

impl RingSign {
    pub(super) async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (ring, objects) = self.with.ring.open(client).await?;
        let out = self.streams.out.as_deref();
        streams::check_writable(out, Secrecy::Public)?;
        let algorithm = ring.key_type(&objects).await?;
        let (named, mechanism, data) = self.with.read(algorithm, self.streams.input.as_deref())?;
        let Versioned { number, bytes } = ring.sign(&objects, self.key_version, &mechanism, &data).await?;
        let bytes = self.with.format.encode(named, &bytes);
        let bytes = if self.text { Versioned { number, bytes }.to_string().into() } else { bytes };
        let encoding = self.with.encoding.unwrap_or_else(|| streams::default_encoding(out));
        let signature = write_public(&self.streams, bytes, encoding, global)?;
        Ok(fields_if_json(global, Signed { version: number, mechanism: named.name(), signature }))
    }
}

#[derive(Debug, Args)]
pub struct RingVerify {
    #[command(flatten)]
    with: Signing,
    /// File with the data. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    input: Option<StreamPath>,
    /// File with the signature. Unless it has the form vault:vN:..., each version is tried
    #[arg(long, value_name = "FILE")]
    signature: StreamPath,
}

impl RingVerify {
    pub(super) async fn run(&self, client: Requests<'_>) -> Result<CommandOutput> {
        check_verified_inputs(self.input.as_deref(), &self.signature)?;
        let (ring, objects) = self.with.ring.open(client).await?;
        let algorithm = ring.key_type(&objects).await?;
        let file = streams::read(Some(&self.signature))?;
        let (number, mut signature) = if Versioned::is_text(&file) {
            let parsed = Versioned::parse(&file);
            let parsed = parsed
                .map_err(|why| CommandError::usage(format!("the signature is malformed: {why}"), ""))?;
            (Some(parsed.number), parsed.bytes)
        } else {
            (None, Encoding::decode_or_raw(self.with.encoding, &file, "the signature")?)
        };
        let (named, mechanism, data) = self.with.read(algorithm, self.input.as_deref())?;
        if named.is_ecdsa() && self.with.format == Format::Der {
            signature = mechanism::signature_from_der(&signature, Some(algorithm))?;
        }
        let version =
            ring.verify(&objects, number, &mechanism, &data, &signature).await?.ok_or_else(|| {
                let help = "check the data, --mechanism, and the minimum in 'keyraft key-ring show'";
                CommandError::new(Exit::BadSignature, "the signature is not valid", help)
            })?;
        let text = format!("the signature is valid ({}, version {version})", named.name());
        Ok(CommandOutput::new(text, Verified { good: true, version, mechanism: named.name() }))
    }
}

/// Like [`streams::write_result`]. The text form is not encoded again.
fn write_public(
    to: &Streams,
    mut bytes: Vec<u8>,
    encoding: Encoding,
    global: &Global,
) -> Result<Option<String>> {
    let out = to.out.as_deref();
    if !Versioned::is_text(&bytes) {
        return streams::write_result(out, &bytes, encoding, Secrecy::Public, global.json);
    }
    if global.json && streams::out_file(out).is_none() {
        return Ok(Some(String::from_utf8_lossy(&bytes).into()));
    }
    // On a terminal, raw bytes get a line break anyway.
    bytes.extend((streams::default_encoding(out) == Encoding::Raw).then_some(b'\n'));
    streams::write(out, &bytes, Encoding::Raw, Secrecy::Public).map(|()| None)
}

fn fields_if_json(global: &Global, fields: impl serde::Serialize) -> CommandOutput {
    if global.json { CommandOutput::new("", fields) } else { CommandOutput::default() }
}

fields! {
    struct Encrypted { #[serde(skip_serializing_if = "Option::is_none")] ciphertext: Option<String> }
    struct Decrypted { #[serde(skip_serializing_if = "Option::is_none")] plaintext: Option<String> }
    struct Signed {
        version: u32,
        mechanism: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")] signature: Option<String>,
    }
    struct Verified { good: bool, version: u32, mechanism: &'static str }
}
