//! Operations whose Data comes in several requests. The connection collects it, and executes the whole operation with
//! the last part. So no token keeps a state, and Decrypt returns nothing that is not authenticated yet.

use super::crypto_ops::random_bytes;
use crate::Tag;
use crate::failure::{Reason, Result};
use crate::mechanism::{self, BLOCK_BYTES};
use crate::object::{Object, identifier};
use crate::operation::{Call, ObjectOperation as O};
use crate::ttlv::{Item, secret};
use keyraft_core::domain::{KeyAlgorithm, Mechanism, UseKind};
use keyraft_core::limits;
use keyraft_protocol::ApiError;
use zeroize::Zeroizing;

/// Unfinished operations of one connection. A further one replaces the one that has waited longest.
const UNFINISHED_MAX: usize = 4;
/// The fields that belong to one part.
const OF_PART: [Tag; 4] = [Tag::DATA, Tag::CORRELATION_VALUE, Tag::INIT_INDICATOR, Tag::FINAL_INDICATOR];
/// What is verified may come with any part. All other fields must come with the first.
const VERIFIED: [Tag; 3] = [Tag::SIGNATURE_DATA, Tag::MAC_DATA, Tag::AUTHENTICATED_ENCRYPTION_TAG];

/// The unfinished operations of a connection.
#[derive(Default)]
pub(crate) struct MultiPart(Vec<Unfinished>);

struct Unfinished {
    operation: O,
    correlation: Item,
    /// The fields that the client has sent, and may repeat.
    given: Vec<Item>,
    /// What replaces them, so that all parts have the same key, parameters and IV.
    fixed: Vec<Item>,
    data: Zeroizing<Vec<u8>>,
    /// The mechanism of an encryption with AES, whose parts get their ciphertext at once.
    cipher: Option<Mechanism>,
    returned_bytes: usize,
}

impl MultiPart {
    /// Executes an operation or a part of one. An error ends the whole operation.
    pub async fn execute(&mut self, call: Call<'_>, operation: O) -> Result<Vec<Item>> {
        let is_set = |tag| call.payload.optional(tag, Item::boolean).map(Option::unwrap_or_default);
        let (is_first, is_last) = (is_set(Tag::INIT_INDICATOR)?, is_set(Tag::FINAL_INDICATOR)?);
        let correlation = call.payload.get(Tag::CORRELATION_VALUE);
        let Some(own) = own_fields(operation).filter(|_| is_first != is_last || correlation.is_some()) else {
            return call.execute(operation).await;
        };
        let fields = [&OF_PART[..], &[Tag::CRYPTOGRAPHIC_PARAMETERS], own].concat();
        let mut unfinished = match correlation {
            None if is_first => Unfinished::begin(&call, operation, &fields).await?,
            _ => self.take(operation, correlation.filter(|_| !is_first))?,
        };
        call.payload.allow_only(&[&fields[..], &[Tag::UNIQUE_IDENTIFIER]].concat())?;
        unfinished.add(call.payload)?;
        if is_last {
            return unfinished.finish(call).await;
        }
        let mut response = unfinished.advance(&call).await?;
        if is_first {
            response.extend(unfinished.fixed(Tag::IV_COUNTER_NONCE).cloned());
            response.push(unfinished.correlation.clone());
        }
        self.0.truncate(UNFINISHED_MAX - 1);
        self.0.insert(0, unfinished);
        Ok(response)
    }

    fn take(&mut self, operation: O, correlation: Option<&Item>) -> Result<Unfinished> {
        let at =
            self.0.iter().position(|own| own.operation == operation && Some(&own.correlation) == correlation);
        at.map(|at| self.0.remove(at)).ok_or_else(|| {
            Reason::InvalidCorrelationValue.because(
                "this part continues no operation of this connection: begin again with an Init Indicator and no \
                 Correlation Value",
            )
        })
    }
}

/// The fields of an operation that not all have. None if it has no parts.
fn own_fields(operation: O) -> Option<&'static [Tag]> {
    const AAD: Tag = Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA;
    Some(match operation {
        O::Encrypt => &[Tag::IV_COUNTER_NONCE, AAD],
        O::Decrypt => &[Tag::IV_COUNTER_NONCE, AAD, Tag::AUTHENTICATED_ENCRYPTION_TAG],
        O::SignatureVerify => &[Tag::SIGNATURE_DATA],
        O::MacVerify => &[Tag::MAC_DATA],
        O::Sign | O::Mac | O::Hash => &[],
        _ => return None,
    })
}

impl Unfinished {
    async fn begin(call: &Call<'_>, operation: O, fields: &[Tag]) -> Result<Self> {
        let (mut fixed, mut cipher) = (Vec::new(), None);
        if operation != O::Hash {
            let (key, parameters) = call.key(fields).await?;
            if operation == O::Encrypt && matches!(key.algorithm()?, KeyAlgorithm::Aes { .. }) {
                let given = call.payload.optional(Tag::IV_COUNTER_NONCE, Item::bytes)?;
                let generated = mechanism::random_iv_bytes(&parameters, given.is_some())?
                    .map(random_bytes)
                    .transpose()?;
                cipher = Some(call.cipher(&key, &parameters, generated.as_deref().or(given))?);
                fixed.extend(generated.map(|iv| Tag::IV_COUNTER_NONCE.bytes(&iv)));
            }
            let others = parameters.fields().iter().filter(|field| field.tag != Tag::RANDOM_IV);
            fixed.extend([key.identifier(), parameters.tag.structure(others.cloned())]);
        }
        let correlation = Tag::CORRELATION_VALUE.bytes(&random_bytes(BLOCK_BYTES)?);
        let given =
            call.payload.fields().iter().filter(|field| !OF_PART.contains(&field.tag)).cloned().collect();
        Ok(Self {
            operation,
            correlation,
            given,
            fixed,
            data: Zeroizing::default(),
            cipher,
            returned_bytes: 0,
        })
    }

    fn fixed(&self, tag: Tag) -> Option<&Item> {
        self.fixed.iter().find(|field| field.tag == tag)
    }

    fn add(&mut self, part: &Item) -> Result<()> {
        for field in part.fields().iter().filter(|field| !OF_PART.contains(&field.tag)) {
            if VERIFIED.contains(&field.tag) && self.given.iter().all(|given| given.tag != field.tag) {
                self.given.push(field.clone());
            } else if !self.given.contains(field) && !self.fixed.contains(field) {
                return Err(
                    Reason::InvalidField.because(format!("{} differs from the earlier parts", field.tag))
                );
            }
        }
        let data = part.optional(Tag::DATA, Item::bytes)?.unwrap_or_default();
        let max = if self.operation == O::Decrypt {
            limits::CIPHERTEXT_MAX_BYTES
        } else {
            limits::OPERATION_DATA_MAX_BYTES
        };
        if self.data.len() + data.len() > max {
            return Err(
                Reason::CryptographicFailure.because(format!("the parts have more than {max} bytes of Data"))
            );
        }
        // A buffer that grows would leave copies that are not wiped.
        self.data = [&self.data[..], data].concat().into();
        Ok(())
    }

    /// The response to a part that is not the last.
    async fn advance(&mut self, call: &Call<'_>) -> Result<Vec<Item>> {
        let Some(id) = self.fixed(Tag::UNIQUE_IDENTIFIER) else {
            call.objects.check_access().await?;
            return Ok(Vec::new());
        };
        let key = call.read(identifier(id)?).await?;
        let mut response = vec![key.identifier()];
        if matches!(self.operation, O::Encrypt | O::Decrypt) {
            response.push(self.next_blocks(call, &key).await?);
        }
        Ok(response)
    }

    /// In every mode, the ciphertext of whole blocks does not depend on later data. What follows them is dropped: GCM
    /// must release only one tag for an IV. Usage Limits are charged at the end, so nothing is returned before.
    async fn next_blocks(&mut self, call: &Call<'_>, key: &Object) -> Result<Item> {
        let new = self.returned_bytes..self.data.len() / BLOCK_BYTES * BLOCK_BYTES;
        let is_due = !new.is_empty() && key.stored.get(Tag::USAGE_LIMITS).is_none();
        let Some(cipher) = self.cipher.clone().filter(|_| is_due) else { return Ok(Tag::DATA.bytes(&[])) };
        let blocks = secret(&self.data[..new.end]);
        let (output, _) = call.objects.use_key(key.row.object, UseKind::Encrypt, cipher, blocks).await?;
        self.returned_bytes = new.end;
        Ok(Tag::DATA.bytes(output.0.get(new).ok_or_else(ApiError::unexpected_answer)?))
    }

    async fn finish(self, call: Call<'_>) -> Result<Vec<Item>> {
        let fields = self.given.iter().filter(|field| self.fixed(field.tag).is_none()).chain(&self.fixed);
        let payload = Tag::REQUEST_PAYLOAD.structure(fields.cloned().chain([Tag::DATA.bytes(&self.data)]));
        let mut response = Call { payload: &payload, ..call }.execute(self.operation).await?;
        if let Some(data) = response.iter_mut().find(|field| field.tag == Tag::DATA) {
            *data = Tag::DATA
                .bytes(data.bytes()?.get(self.returned_bytes..).ok_or_else(ApiError::unexpected_answer)?);
        }
        Ok(response)
    }
}
