//! Encryption, signatures, hashes and random bytes. A use of a key is one call to the virtual slot, after the key's
//! attributes were read.

use cryptoki_sys::{CKR_SIGNATURE_INVALID, CKR_SIGNATURE_LEN_RANGE};
use keyraft_client::objects::ecdsa;
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism, UseKind};
use keyraft_core::limits;
use keyraft_policy::key_dates::Dates;
use keyraft_protocol::SecretBytes;
use subtle::ConstantTimeEq;

use crate::Tag;
use crate::failure::{Reason, Result};
use crate::mechanism::hash::Hash;
use crate::mechanism::{self, BLOCK_BYTES, GCM_IV_BYTES, Mac};
use crate::message::Version;
use crate::object::Object;
use crate::operation::Call;
use crate::ttlv::{Item, secret};

const AAD: Tag = Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA;
const AUTHENTICATION_TAG: Tag = Tag::AUTHENTICATED_ENCRYPTION_TAG;
/// The fields of all operations on data.
const FIELDS: [Tag; 4] =
    [Tag::CRYPTOGRAPHIC_PARAMETERS, Tag::DATA, Tag::INIT_INDICATOR, Tag::FINAL_INDICATOR];

impl Call<'_> {
    pub async fn encrypt(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::IV_COUNTER_NONCE, AAD]).await?;
        let given = self.payload.optional(Tag::IV_COUNTER_NONCE, Item::bytes)?;
        let mut generated =
            mechanism::random_iv_bytes(&parameters, given.is_some())?.map(random_bytes).transpose()?;
        let mechanism = self.cipher(&key, &parameters, generated.as_deref().or(given))?;
        // Before KMIP 1.4, the tag stays at the end of the data.
        let tag_bytes = if self.version >= Version::V1_4 { mechanism::tag_bytes(&mechanism) } else { 0 };
        let data = data(self.payload)?;
        let missing = if mechanism::needs_padding(&mechanism, &parameters) {
            BLOCK_BYTES - data.len() % BLOCK_BYTES
        } else {
            0
        };
        let input = SecretBytes([data, &vec![missing as u8; missing]].concat().into());
        // The IVs that tokens generate have the usual length.
        let (output, _) = match generated.as_mut().filter(|iv| iv.len() == GCM_IV_BYTES) {
            Some(iv) => self.objects.encrypt_with_any_iv(key.row.object, mechanism, iv, input).await?,
            None => self.objects.use_key(key.row.object, UseKind::Encrypt, mechanism, input).await?,
        };
        self.charge_usage(&key, data.len()).await?;
        let (data, tag) = output.0.split_at(output.0.len().saturating_sub(tag_bytes));
        let mut payload = vec![key.identifier(), Tag::DATA.bytes(data)];
        payload.extend(generated.map(|iv| Tag::IV_COUNTER_NONCE.bytes(&iv)));
        payload.extend((!tag.is_empty()).then(|| AUTHENTICATION_TAG.bytes(tag)));
        Ok(payload)
    }

    pub async fn decrypt(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::IV_COUNTER_NONCE, AAD, AUTHENTICATION_TAG]).await?;
        let mechanism =
            self.cipher(&key, &parameters, self.payload.optional(Tag::IV_COUNTER_NONCE, Item::bytes)?)?;
        let tag = self.payload.optional(AUTHENTICATION_TAG, Item::bytes)?;
        if tag.is_some_and(|tag| tag.len() != mechanism::tag_bytes(&mechanism)) {
            return Err(
                Reason::InvalidField.because(format!("{AUTHENTICATION_TAG} does not have the Tag Length"))
            );
        }
        let is_padded = mechanism::needs_padding(&mechanism, &parameters);
        let data =
            SecretBytes([self.payload.require(Tag::DATA)?.bytes()?, tag.unwrap_or_default()].concat().into());
        let (output, _) = self.objects.use_key(key.row.object, UseKind::Decrypt, mechanism, data).await?;
        Ok(vec![key.identifier(), Tag::DATA.bytes(if is_padded { unpad(&output.0)? } else { &output.0 })])
    }

    pub async fn sign(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::DIGESTED_DATA]).await?;
        let (mechanism, input) = mechanism::for_signing(&parameters, key.algorithm()?, self.payload)?;
        let input = SecretBytes(input.into());
        let (output, _) = self.objects.use_key(key.row.object, UseKind::Sign, mechanism, input).await?;
        let signed = self.payload.get(Tag::DATA).or(self.payload.get(Tag::DIGESTED_DATA));
        self.charge_usage(&key, signed.map_or(Ok(&[][..]), Item::bytes)?.len()).await?;
        let signature = match key.algorithm()? {
            KeyAlgorithm::Ec(_) => ecdsa::to_der(&output.0),
            _ => output.0.to_vec(),
        };
        Ok(vec![key.identifier(), Tag::SIGNATURE_DATA.bytes(&signature)])
    }

    pub async fn verify(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::DIGESTED_DATA, Tag::SIGNATURE_DATA]).await?;
        let spki = key.row.bytes(A::PUBLIC_KEY_INFO).unwrap_or_default();
        let (mechanism, input) = mechanism::for_verifying(&parameters, key.algorithm()?, self.payload, spki)?;
        let signature = self.payload.require(Tag::SIGNATURE_DATA)?.bytes()?;
        let signature = match key.algorithm()? {
            KeyAlgorithm::Ec(curve) => ecdsa::from_der(signature, curve).unwrap_or_default(),
            _ => signature.to_vec(),
        };
        Ok(validity(&key, self.is_valid(&key, mechanism, SecretBytes(input.into()), &signature).await?))
    }

    /// Verifies a signature or a MAC.
    pub async fn is_valid(
        &self,
        key: &Object,
        mechanism: Mechanism,
        input: SecretBytes,
        signature: &[u8],
    ) -> Result<bool> {
        match self
            .objects
            .use_key(key.row.object, UseKind::Verify(signature.to_vec()), mechanism, input)
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.ckr(), CKR_SIGNATURE_INVALID | CKR_SIGNATURE_LEN_RANGE) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub async fn hash(&self) -> Result<Vec<Item>> {
        self.payload.allow_only(&FIELDS)?;
        self.objects.check_access().await?;
        let parameters = self.payload.require(Tag::CRYPTOGRAPHIC_PARAMETERS)?;
        let hash = Hash::of_number(parameters.require(Tag::HASHING_ALGORITHM)?.enumeration()?)?;
        Ok(vec![Tag::DATA.bytes(&(hash.digest)(data(self.payload)?))])
    }

    pub async fn rng_retrieve(&self) -> Result<Vec<Item>> {
        self.payload.allow_only(&[Tag::DATA_LENGTH])?;
        let (bytes, max) = (self.payload.require(Tag::DATA_LENGTH)?.count()?, limits::RANDOM_MAX_BYTES);
        if !(1..=max).contains(&bytes) {
            return Err(Reason::InvalidField.because(format!("Data Length must be 1 to {max} bytes")));
        }
        Ok(vec![Tag::DATA.bytes(&self.objects.random(bytes as u32).await?.0)])
    }

    /// The key, and the Cryptographic Parameters of the payload, or else the key's first ones.
    pub async fn key(&self, fields: &[Tag]) -> Result<(Object, Item)> {
        let tag = Tag::CRYPTOGRAPHIC_PARAMETERS;
        let key = self.object(&[&FIELDS, fields].concat()).await?;
        let parameters = self.payload.get(tag).or(key.stored.get(tag)).cloned().unwrap_or(tag.structure([]));
        mechanism::check(&parameters, key.algorithm()?)?;
        Ok((key, parameters))
    }

    pub fn cipher(&self, key: &Object, parameters: &Item, iv: Option<&[u8]>) -> Result<Mechanism> {
        mechanism::for_cipher(parameters, key.algorithm()?, iv, self.payload.optional(AAD, Item::bytes)?)
    }
}

/// The payload's Data, if it is within the limit.
pub(crate) fn data(payload: &Item) -> Result<&[u8]> {
    let (data, max) = (payload.require(Tag::DATA)?.bytes()?, limits::OPERATION_DATA_MAX_BYTES);
    if data.len() > max {
        return Err(Reason::CryptographicFailure.because(format!("Data has more than {max} bytes")));
    }
    Ok(data)
}

/// The response of a verification.
pub(crate) fn validity(key: &Object, is_valid: bool) -> Vec<Item> {
    const VALID: u32 = 1;
    const INVALID: u32 = 2;
    vec![key.identifier(), Tag::VALIDITY_INDICATOR.enumeration(if is_valid { VALID } else { INVALID })]
}

fn unpad(padded: &[u8]) -> Result<&[u8]> {
    let count = padded.last().copied().filter(|count| (1..=BLOCK_BYTES).contains(&usize::from(*count)));
    let data = count.and_then(|count| padded.strip_suffix(&vec![count; count.into()][..]));
    data.ok_or_else(|| Reason::CryptographicFailure.because("the decrypted Data has no PKCS5 padding"))
}

pub(crate) fn random_bytes(length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes).map_err(|error| Reason::GeneralFailure.because(error))?;
    Ok(bytes)
}

// MAC and MACVerify.

impl Call<'_> {
    pub async fn mac(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[]).await?;
        let data = data(self.payload)?;
        let method = mechanism::for_mac(&parameters, key.algorithm()?, key.algorithm_number())?;
        let mac = match method {
            Mac::InToken(mechanism) => {
                let (mac, _) =
                    self.objects.use_key(key.row.object, UseKind::Sign, mechanism, secret(data)).await?;
                mac.0.to_vec()
            }
            Mac::HmacWithAesKey(hash) => self.hmac_with_aes_key(&key, A::SIGN, hash, data).await?,
        };
        self.charge_usage(&key, data.len()).await?;
        Ok(vec![key.identifier(), Tag::MAC_DATA.bytes(&mac)])
    }

    pub async fn mac_verify(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::MAC_DATA]).await?;
        let (data, mac) = (data(self.payload)?, self.payload.require(Tag::MAC_DATA)?.bytes()?);
        let is_valid = match mechanism::for_mac(&parameters, key.algorithm()?, key.algorithm_number())? {
            Mac::InToken(mechanism) => self.is_valid(&key, mechanism, secret(data), mac).await?,
            Mac::HmacWithAesKey(hash) => {
                self.hmac_with_aes_key(&key, A::VERIFY, hash, data).await?.ct_eq(mac).into()
            }
        };
        Ok(validity(&key, is_valid))
    }

    /// KMIP allows this, and tokens do not. It is computed here if the client could do so itself after a Get, and the
    /// slot checks and records it as a Get.
    async fn hmac_with_aes_key(&self, key: &Object, usage: A, hash: &Hash, data: &[u8]) -> Result<Vec<u8>> {
        check_usable(key, usage, self.now)?;
        let key = Object::new(self.objects.fetch(key.row.object).await?);
        let value = key.row.bytes(A::VALUE).filter(|_| key.row.bytes(A::ALLOWED_MECHANISMS).is_none());
        value.map(|value| (hash.hmac)(value, data)).ok_or_else(|| {
            Reason::BadCryptographicParameters.because(format!(
                "AES key {} is sensitive or restricted, so it computes no HMAC: use CMAC, or an HMAC key",
                key.row.object
            ))
        })
    }
}

fn check_usable(key: &Object, usage: A, now: i64) -> Result<()> {
    let id = key.row.object;
    if !key.flag(usage) {
        let text = format!("the Cryptographic Usage Mask of key {id} does not permit this");
        return Err(Reason::IncompatibleCryptographicUsageMask.because(text));
    }
    Dates::of(key.stored_bytes())
        .check_use(key.state(now), usage, now)
        .map_err(|why| Reason::WrongKeyLifecycleState.because(why))
}
