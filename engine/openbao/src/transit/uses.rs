//! The routes that use a key. With a listing that the member keeps, an item is one call to the slot.

use super::NO_DERIVATION;
use super::algorithms::{Hash, SignatureOptions, hash_name, invalid};
use super::batch::{self, Outcome};
use crate::failure::{Failure, Result};
use crate::fields::Fields;
use crate::member::Sender;
use crate::reply::Reply;
use data_encoding::BASE64;
use futures::FutureExt;
use keyraft_client::objects::ObjectClient;
use keyraft_client::objects::rings::{Listing, Ring, Versioned};
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism};
use keyraft_core::limits::OPERATION_DATA_MAX_BYTES;
use zeroize::Zeroizing;

/// A route, with what its path has besides the key's name.
#[derive(Clone, Copy)]
pub(super) enum Route<'a> {
    Encrypt,
    Decrypt,
    Rewrap,
    DataKey(&'a str),
    Sign(Option<&'a str>),
    Verify(Option<&'a str>),
    Hmac(Option<&'a str>),
}

/// What is done with each item, with the fields that all items share. A number chooses a version.
pub(super) enum Operation {
    Encrypt,
    Decrypt,
    Rewrap,
    DataKey { shows_key: bool },
    Sign(SignatureOptions, Option<u32>),
    Verify(SignatureOptions),
    Hmac(Mechanism, Option<u32>),
    VerifyHmac(Mechanism),
}

/// An operation with a ring.
pub(super) struct Use<'a> {
    pub operation: Operation,
    objects: &'a ObjectClient<Sender>,
    ring: &'a Ring,
    listing: Listing,
}

pub(super) async fn answer(
    objects: &ObjectClient<Sender>,
    ring: &Ring,
    listing: Listing,
    route: Route<'_>,
    fields: &mut Fields<'_>,
) -> Result<Reply> {
    let batch = if let Route::DataKey(_) = route { None } else { fields.items("batch_input")? };
    let items = batch.as_deref().unwrap_or(std::slice::from_ref(&*fields));
    // OpenBao ignores it too unless a key is derived, so programs that send one keep working after a move.
    let has_context = items.iter().any(|item| item.is_set("context"));
    let warning = has_context.then(|| format!("'context' has no effect: {NO_DERIVATION}"));
    let has_hmacs = matches!(route, Route::Verify(_)) && verifies_hmacs(items)?;
    let operation = Operation::read(route, has_hmacs, fields)?;
    let work = Use { operation, objects, ring, listing };
    work.check(batch.as_deref())?;
    let reply = match batch {
        Some(items) => batch::run(&work, items, fields).boxed().await?,
        None => {
            fields.skip(&["reference", "partial_failure_response_code"]);
            // A request of its own may leave out an empty input.
            if let Route::Sign(_) | Route::Verify(_) = route {
                fields.default_to_empty("input");
            }
            Reply::data(&work.execute(fields).await?)
        }
    };
    Ok(reply.with_warning(warning))
}

fn verifies_hmacs(items: &[Fields<'_>]) -> Result<bool> {
    match ["signature", "hmac"].map(|name| items.iter().filter(|item| item.is_set(name)).count()) {
        [0, count] if count == items.len() => Ok(true),
        [_, 0] if items.iter().all(|item| item.has("signature")) => Ok(false),
        _ => Err(Failure::bad_request(
            "give either a 'signature' or an 'hmac', and in a batch the same in all items",
        )),
    }
}

impl Operation {
    fn read(route: Route<'_>, has_hmacs: bool, fields: &mut Fields<'_>) -> Result<Self> {
        Ok(match route {
            Route::Encrypt => {
                fields.refuse("convergent_encryption", NO_DERIVATION)?;
                // It is the type of a key that OpenBao would create.
                fields.skip(&["type"]);
                Self::Encrypt
            }
            Route::Decrypt => Self::Decrypt,
            Route::Rewrap => Self::Rewrap,
            Route::DataKey(kind @ ("plaintext" | "wrapped")) => {
                Self::DataKey { shows_key: kind == "plaintext" }
            }
            Route::DataKey(_) => return Err(Failure::bad_request("a data key is 'plaintext' or 'wrapped'")),
            Route::Sign(hash) => Self::Sign(SignatureOptions::read(hash, fields)?, key_version(fields)?),
            Route::Verify(hash) if has_hmacs => {
                fields.skip(&[
                    "signature",
                    "signature_algorithm",
                    "marshaling_algorithm",
                    "prehashed",
                    "salt_length",
                ]);
                Self::VerifyHmac(
                    Hash::named(&hash_name(hash, fields, &["hash_algorithm", "algorithm"])?)?.hmac(),
                )
            }
            Route::Verify(hash) => {
                fields.skip(&["hmac"]);
                Self::Verify(SignatureOptions::read(hash, fields)?)
            }
            Route::Hmac(hash) => Self::Hmac(
                Hash::named(&hash_name(hash, fields, &["algorithm"])?)?.hmac(),
                key_version(fields)?,
            ),
        })
    }
}

impl Use<'_> {
    /// Refuses what OpenBao refuses as a whole, and not for each item.
    fn check(&self, batch: Option<&[Fields<'_>]>) -> Result<()> {
        let each_has = |name: &str| match batch.unwrap_or_default().iter().position(|item| !item.has(name)) {
            Some(index) => {
                Err(Failure::bad_request(format_args!("item {index} of the batch lacks '{name}'")))
            }
            None => Ok(()),
        };
        let key = self.listing.newest()?.algorithm;
        match self.operation {
            _ if batch.is_some_and(<[_]>::is_empty) => {
                Err(Failure::bad_request("missing batch input to process"))
            }
            Operation::Encrypt => each_has("plaintext"),
            Operation::Decrypt => each_has("ciphertext"),
            Operation::Sign(ref options, _) | Operation::Verify(ref options) => options.check(key),
            Operation::Hmac(_, Some(number)) if self.listing.is_confirmed => {
                Ok(self.listing.numbered(number, A::SIGN).map(drop)?)
            }
            _ => Ok(()),
        }
    }

    pub async fn execute(&self, item: &mut Fields<'_>) -> Result<Outcome> {
        let (objects, ring) = (self.objects, self.ring);
        item.refuse("nonce", NO_DERIVATION)?;
        item.bytes("context")?;
        Ok(match &self.operation {
            Operation::Encrypt => {
                let (plaintext, associated) = (required_bytes(item, "plaintext")?, associated_data(item)?);
                self.encrypt(key_version(item)?, &plaintext, &associated).await?
            }
            Operation::Decrypt => {
                let (ciphertext, associated) = (versioned(item, "ciphertext")?, associated_data(item)?);
                let plaintext = ring.decrypt(objects, &ciphertext, &associated).await?;
                Outcome { plaintext: Some(BASE64.encode(&plaintext).into()), ..Outcome::default() }
            }
            Operation::Rewrap => {
                let (ciphertext, number) = (versioned(item, "ciphertext")?, key_version(item)?);
                self.encrypt(number, &ring.decrypt(objects, &ciphertext, &[]).await?, &[]).await?
            }
            Operation::DataKey { shows_key } => {
                let bits = item.number::<u32>("bits")?.unwrap_or(256);
                if !matches!(bits, 128 | 256 | 512) {
                    return Err(Failure::bad_request("'bits' must be 128, 256 or 512"));
                }
                let (number, associated) = (key_version(item)?, associated_data(item)?);
                let key = objects.random(bits / 8).await?;
                let plaintext = shows_key.then(|| Zeroizing::new(BASE64.encode(&key.0)));
                Outcome { plaintext, ..self.encrypt(number, &key.0, &associated).await? }
            }
            Operation::Sign(options, number) => {
                let key = self.key_type(*number)?;
                let (mechanism, input) = options.prepare(key, required_bytes(item, "input")?, false)?;
                let signature = ring.sign(objects, *number, &mechanism, &input).await?;
                let key_version = Some(signature.number);
                Outcome { key_version, signature: Some(options.write(key, signature)), ..Outcome::default() }
            }
            Operation::Verify(options) => {
                let input = required_bytes(item, "input")?;
                let Versioned { number, bytes } =
                    options.parse(&item.text("signature")?.unwrap_or_default())?;
                let key = self.key_type(Some(number))?;
                let (mechanism, input) = options.prepare(key, input, true)?;
                self.verify(&mechanism, &input, Versioned { number, bytes: options.unmarshal(key, bytes)? })
                    .await?
            }
            Operation::Hmac(mechanism, number) => {
                let hmac = ring.sign(objects, *number, mechanism, &required_bytes(item, "input")?).await?;
                Outcome { hmac: Some(hmac.to_string()), ..Outcome::default() }
            }
            Operation::VerifyHmac(mechanism) => {
                let (input, hmac) = (required_bytes(item, "input")?, versioned(item, "hmac")?);
                self.verify(mechanism, &input, hmac).await?
            }
        })
    }

    async fn encrypt(&self, number: Option<u32>, plaintext: &[u8], associated: &[u8]) -> Result<Outcome> {
        // The ciphertext of a longer one might not fit into the request that decrypts it.
        if plaintext.len() > OPERATION_DATA_MAX_BYTES {
            return Err(Failure::bad_request(format_args!(
                "the plaintext has more than {OPERATION_DATA_MAX_BYTES} bytes: encrypt it with a key of transit/datakey"
            )));
        }
        let ciphertext = self.ring.encrypt(self.objects, number, plaintext, associated).await?;
        let key_version = Some(ciphertext.number);
        Ok(Outcome { key_version, ciphertext: Some(ciphertext.text_with(&BASE64)), ..Outcome::default() })
    }

    async fn verify(&self, mechanism: &Mechanism, input: &[u8], signature: Versioned) -> Result<Outcome> {
        let signer = self
            .ring
            .verify(self.objects, Some(signature.number), mechanism, input, &signature.bytes)
            .await?;
        Ok(Outcome { valid: Some(signer.is_some()), ..Outcome::default() })
    }

    /// The type of a version, or else of the newest one. The ring refuses a version that it lacks.
    fn key_type(&self, number: Option<u32>) -> Result<KeyAlgorithm> {
        let named = number.and_then(|number| self.listing.numbered(number, A::VERIFY).ok()?.last());
        Ok(named.unwrap_or(self.listing.newest()?).algorithm)
    }
}

/// Go writes an empty slice of bytes as null.
pub(super) fn required_bytes(fields: &mut Fields<'_>, name: &str) -> Result<Zeroizing<Vec<u8>>> {
    if fields.take_null(name) {
        return Ok(Zeroizing::default());
    }
    fields.bytes(name)?.ok_or_else(|| Failure::bad_request(format_args!("missing {name}")))
}

fn associated_data(fields: &mut Fields<'_>) -> Result<Zeroizing<Vec<u8>>> {
    Ok(fields.bytes("associated_data")?.unwrap_or_default())
}

/// 0 means the current version.
fn key_version(fields: &mut Fields<'_>) -> Result<Option<u32>> {
    Ok(fields.number::<u32>("key_version")?.filter(|number| *number != 0))
}

fn versioned(fields: &mut Fields<'_>, name: &str) -> Result<Versioned> {
    let text = fields.text(name)?.filter(|text| !text.is_empty());
    let text = text.ok_or_else(|| Failure::bad_request(format_args!("missing {name}")))?;
    Versioned::parse(text.as_bytes()).map_err(|why| invalid(name, why))
}
