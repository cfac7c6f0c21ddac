//! The operations that use a key. Each is one call to the virtual slot, after the key's attributes were read.

use crate::failure::{Reason, Result, unsupported};
use crate::message::Version;
use crate::object::Object;
use crate::operation::Call;
use crate::ttlv::{Item, secret};
use crate::{Tag, mechanism};
use cryptoki_sys::{CKR_SIGNATURE_INVALID, CKR_SIGNATURE_LEN_RANGE};
use keyraft_client::objects::ecdsa;
use keyraft_core::domain::{KeyAlgorithm, Mechanism, UseKind};
use keyraft_protocol::SecretBytes;
use zeroize::Zeroizing;

const AAD: Tag = Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA;
const AUTHENTICATION_TAG: Tag = Tag::AUTHENTICATED_ENCRYPTION_TAG;

impl Call<'_> {
    pub async fn encrypt(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::IV_COUNTER_NONCE, AAD]).await?;
        let given = self.payload.optional(Tag::IV_COUNTER_NONCE, Item::bytes)?;
        let mut generated = generate_iv(&parameters, given.is_some())?;
        let mechanism = self.cipher(&key, &parameters, generated.as_deref().or(given))?;
        // Before KMIP 1.4, the tag stays at the end of the data.
        let tag_bytes = if self.version >= Version::V1_4 { mechanism::tag_bytes(&mechanism) } else { 0 };
        let data = secret(self.payload.require(Tag::DATA)?.bytes()?);
        let (output, _) = match &mut generated {
            Some(iv) => self.objects.encrypt_with_any_iv(key.row.object, mechanism, iv, data).await?,
            None => self.objects.use_key(key.row.object, UseKind::Encrypt, mechanism, data).await?,
        };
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
        let data = [self.payload.require(Tag::DATA)?.bytes()?, tag.unwrap_or_default()].concat();
        let data = SecretBytes(Zeroizing::new(data));
        let (output, _) = self.objects.use_key(key.row.object, UseKind::Decrypt, mechanism, data).await?;
        Ok(vec![key.identifier(), Tag::DATA.bytes(&output.0)])
    }

    pub async fn sign(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[Tag::DIGESTED_DATA]).await?;
        let (mechanism, input) = mechanism::for_signature(&parameters, key.algorithm()?, self.payload)?;
        let input = SecretBytes(Zeroizing::new(input));
        let (output, _) = self.objects.use_key(key.row.object, UseKind::Sign, mechanism, input).await?;
        let signature = match key.algorithm()? {
            KeyAlgorithm::Ec(_) => ecdsa::to_der(&output.0),
            _ => output.0.to_vec(),
        };
        Ok(vec![key.identifier(), Tag::SIGNATURE_DATA.bytes(&signature)])
    }

    pub async fn verify(&self) -> Result<Vec<Item>> {
        const VALID: u32 = 1;
        const INVALID: u32 = 2;
        let (key, parameters) = self.key(&[Tag::DIGESTED_DATA, Tag::SIGNATURE_DATA]).await?;
        let (mechanism, input) = mechanism::for_signature(&parameters, key.algorithm()?, self.payload)?;
        let answer = |validity| Ok(vec![key.identifier(), Tag::VALIDITY_INDICATOR.enumeration(validity)]);
        let signature = self.payload.require(Tag::SIGNATURE_DATA)?.bytes()?;
        let signature = match key.algorithm()? {
            KeyAlgorithm::Ec(curve) => ecdsa::from_der(signature, curve),
            _ => Some(signature.to_vec()),
        };
        let Some(signature) = signature else { return answer(INVALID) };
        let input = SecretBytes(Zeroizing::new(input));
        match self.objects.use_key(key.row.object, UseKind::Verify(signature), mechanism, input).await {
            Ok(_) => answer(VALID),
            Err(error) if matches!(error.ckr(), CKR_SIGNATURE_INVALID | CKR_SIGNATURE_LEN_RANGE) => {
                answer(INVALID)
            }
            Err(error) => Err(error.into()),
        }
    }

    pub async fn mac(&self) -> Result<Vec<Item>> {
        let (key, parameters) = self.key(&[]).await?;
        let mechanism = mechanism::for_mac(&parameters, key.algorithm_number())?;
        let data = secret(self.payload.require(Tag::DATA)?.bytes()?);
        let (output, _) = self.objects.use_key(key.row.object, UseKind::Sign, mechanism, data).await?;
        Ok(vec![key.identifier(), Tag::MAC_DATA.bytes(&output.0)])
    }

    /// The key, and the Cryptographic Parameters of the payload, or else the key's first ones.
    async fn key(&self, fields: &[Tag]) -> Result<(Object, Item)> {
        let tag = Tag::CRYPTOGRAPHIC_PARAMETERS;
        let key = self.object(&[&[tag, Tag::DATA], fields].concat()).await?;
        let parameters = self.payload.get(tag).or(key.stored.get(tag)).cloned().unwrap_or(tag.structure([]));
        mechanism::check(&parameters, key.algorithm()?)?;
        Ok((key, parameters))
    }

    fn cipher(&self, key: &Object, parameters: &Item, iv: Option<&[u8]>) -> Result<Mechanism> {
        if iv.is_none() && mechanism::iv_bytes(parameters)?.is_some() {
            return Err(Reason::MissingData.because(format!("this mode needs {}", Tag::IV_COUNTER_NONCE)));
        }
        let aad = self.payload.optional(AAD, Item::bytes)?;
        mechanism::for_cipher(parameters, key.algorithm()?, iv.unwrap_or_default(), aad)
    }
}

/// A random IV, if the mode needs one and the client leaves it to the server.
fn generate_iv(parameters: &Item, is_given: bool) -> Result<Option<Vec<u8>>> {
    let is_random = parameters.optional(Tag::RANDOM_IV, Item::boolean)?.unwrap_or(!is_given);
    let Some(bytes) = mechanism::iv_bytes(parameters)?.filter(|_| is_random) else { return Ok(None) };
    if is_given {
        return Err(Reason::InvalidField.because("the request has both Random IV and an IV"));
    }
    // The specification counts bits, and some clients count bytes.
    if parameters
        .optional(Tag::IV_LENGTH, Item::count)?
        .is_some_and(|length| ![bytes, 8 * bytes].contains(&length))
    {
        return Err(unsupported(format!("a random IV that does not have {} bits", 8 * bytes)));
    }
    let mut iv = vec![0; bytes];
    getrandom::fill(&mut iv).map_err(|error| Reason::GeneralFailure.because(error))?;
    Ok(Some(iv))
}
