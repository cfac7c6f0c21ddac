//! Encrypts, decrypts, signs and verifies with a ring. With a remembered listing, each is one request.

use super::formats::{GCM_OVERHEAD_BYTES, HEADER_BYTES, header, parse_header};
use super::{Listing, Ring, RingError, RingResult, Version, Versioned, refused};
use crate::objects::{Cipher, NamedMechanism, ObjectClient, SendRequest, is_invalid_ciphertext};
use cryptoki_sys::{CKK_GENERIC_SECRET, CKR_SIGNATURE_INVALID, CKR_SIGNATURE_LEN_RANGE};
use keyraft_core::clock::Clock;
use keyraft_core::domain::mechanism_table::hash_bytes;
use keyraft_core::domain::{
    AttributeType as A, KeyAlgorithm, Mechanism, ObjectId, Parameters, RingVersion, SupportedMechanism,
    UseKind, ring_usage,
};
use keyraft_core::limits;
use keyraft_protocol::SecretBytes;
use zeroize::Zeroizing;

/// The text form, which authenticates only the caller's associated data. `number` chooses a version, and otherwise
/// [`Listing::current`] does.
impl Ring {
    pub async fn encrypt<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        number: Option<u32>,
        data: &[u8],
        associated_data: &[u8],
    ) -> RingResult<Versioned> {
        check_associated_data(associated_data, 0)?;
        self.with_retry(client, self.recent(client).await?, move |listing| async move {
            let version = chosen(&listing, number)?;
            let bytes = encrypt(client, version, data, associated_data).await?;
            Ok(Versioned { number: version.name.number, bytes })
        })
        .await
    }

    /// Tries every key with the number. Version 0 is version 1, as in OpenBao.
    pub async fn decrypt<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        ciphertext: &Versioned,
        associated_data: &[u8],
    ) -> RingResult<Zeroizing<Vec<u8>>> {
        check_associated_data(associated_data, 0)?;
        self.with_retry(client, self.recent(client).await?, move |listing| async move {
            let mut result = Err(self.unconfirmed());
            for version in listing.numbered(ciphertext.number.max(1), A::DECRYPT)?.iter().rev() {
                result = decrypt(client, version, &ciphertext.bytes, associated_data).await;
                if !matches!(result, Err(RingError::InvalidCiphertext(_))) {
                    break;
                }
            }
            result
        })
        .await
    }

    /// Signs, or computes a MAC. `input` and the result are those of PKCS#11, so ECDSA takes a digest and returns r and s.
    /// An HMAC in a ring of AES keys or pairs is made with the version's HMAC key.
    pub async fn sign<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        number: Option<u32>,
        mechanism: &Mechanism,
        input: &[u8],
    ) -> RingResult<Versioned> {
        self.with_retry(client, self.recent(client).await?, move |listing| async move {
            let version = chosen(&listing, number)?;
            let (key, input) = (version.key_for(mechanism, false)?, SecretBytes(input.to_vec().into()));
            let (signature, _) = client.use_key(key, UseKind::Sign, mechanism.clone(), input).await?;
            Ok(Versioned { number: version.name.number, bytes: signature.0.to_vec() })
        })
        .await
    }

    /// The number of the version that has made a signature of [`Ring::sign`], or None if it is not valid. Without
    /// `number`, each usable version is tried, the newest first. RSA-PSS may also have the longest salt.
    pub async fn verify<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        number: Option<u32>,
        mechanism: &Mechanism,
        input: &[u8],
        signature: &[u8],
    ) -> RingResult<Option<u32>> {
        let result = self.with_retry(client, self.recent(client).await?, move |listing| async move {
            let versions = match number {
                Some(number) => listing.numbered(number, A::VERIFY)?,
                None => listing.usable(),
            };
            for version in versions.iter().rev() {
                let key = match version.key_for(mechanism, true) {
                    Err(RingError::NoVersion(_)) if number.is_none() => continue,
                    key => key?,
                };
                let longest =
                    with_longest_salt(mechanism, version.algorithm).filter(|other| other != mechanism);
                for mechanism in [Some(mechanism.clone()), longest].into_iter().flatten() {
                    let (kind, input) =
                        (UseKind::Verify(signature.to_vec()), SecretBytes(input.to_vec().into()));
                    match client.use_key(key, kind, mechanism, input).await {
                        Ok(_) => return Ok(Some(version.name.number)),
                        Err(failure)
                            if matches!(failure.ckr(), CKR_SIGNATURE_INVALID | CKR_SIGNATURE_LEN_RANGE) => {}
                        Err(failure) => return Err(failure.into()),
                    }
                }
            }
            // A signature that names no version can be of one that the listing lacks, so the ring is searched again.
            number.map(|_| None).ok_or_else(|| RingError::NoVersion(String::new()))
        });
        match result.await {
            Err(RingError::NoVersion(_)) if number.is_none() => Ok(None),
            result => result,
        }
    }
}

/// The binary form, whose header names one key and is authenticated too.
impl Ring {
    pub async fn encrypt_with_header<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        data: &[u8],
        associated_data: &[u8],
    ) -> RingResult<Vec<u8>> {
        check_associated_data(associated_data, HEADER_BYTES)?;
        self.with_retry(client, self.recent(client).await?, move |listing| async move {
            let version = chosen(&listing, None)?;
            let header = header(&version.name);
            let mut ciphertext =
                encrypt(client, version, data, &[&header[..], associated_data].concat()).await?;
            ciphertext.splice(..0, header);
            Ok(ciphertext)
        })
        .await
    }

    /// Decrypts either form.
    pub async fn decrypt_any<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> RingResult<Zeroizing<Vec<u8>>> {
        if Versioned::is_text(ciphertext) {
            let parsed =
                Versioned::parse(ciphertext).map_err(|why| RingError::InvalidCiphertext(why.into()))?;
            return self.decrypt(client, &parsed, associated_data).await;
        }
        check_associated_data(associated_data, HEADER_BYTES)?;
        let (number, random) = parse_header(ciphertext)?;
        let name = &RingVersion { ring: self.name.clone(), number, random };
        let (header, body) = ciphertext.split_at(HEADER_BYTES);
        self.with_retry(client, self.last(), move |listing| async move {
            let version = listing
                .versions
                .iter()
                .rfind(|version| version.name == *name)
                .ok_or_else(|| missing(name))?;
            listing.numbered(number, A::DECRYPT)?;
            decrypt(client, version, body, &[header, associated_data].concat()).await
        })
        .await
    }

    /// Encrypts the content of either form again, with the version that a quorum names as the newest now. A text stays a
    /// text.
    pub async fn rewrap<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        ciphertext: &[u8],
        associated_data: &[u8],
        to_text: bool,
    ) -> RingResult<Vec<u8>> {
        let content = self.decrypt_any(client, ciphertext, associated_data).await?;
        self.confirmed(client).await?;
        if to_text || Versioned::is_text(ciphertext) {
            return Ok(self.encrypt(client, None, &content, associated_data).await?.to_string().into());
        }
        self.encrypt_with_header(client, &content, associated_data).await
    }
}

impl Version {
    /// The object that signs or verifies with a mechanism.
    fn key_for(&self, mechanism: &Mechanism, verifies: bool) -> RingResult<ObjectId> {
        let (RingVersion { ring, number, .. }, algorithm) = (&self.name, self.algorithm);
        let is_hmac =
            SupportedMechanism::find(mechanism.number).is_some_and(|row| row.takes(CKK_GENERIC_SECRET));
        let lacks =
            |what| RingError::NoVersion(format!("version {number} of the key ring '{ring}' has no {what}"));
        match (algorithm.is_pair(), ring_usage(algorithm)) {
            (false, A::SIGN) => Ok(self.key.object),
            _ if is_hmac => self.hmac.ok_or_else(|| {
                lacks(
                    "HMAC key: restore it if it was deleted, or rotate a ring that has the setting hmac_keys",
                )
            }),
            (true, _) if verifies => {
                self.public.ok_or_else(|| lacks("public key: see 'keyraft key restore'"))
            }
            (true, _) => Ok(self.key.object),
            (false, _) => {
                Err(refused(format!("the key ring '{ring}' is of type {algorithm}, and does not sign")))
            }
        }
    }

    fn aes_key(&self) -> RingResult<ObjectId> {
        let (ring, algorithm) = (&self.name.ring, self.algorithm);
        let other = || refused(format!("the key ring '{ring}' is of type {algorithm}, and does not encrypt"));
        (ring_usage(algorithm) == A::ENCRYPT).then_some(self.key.object).ok_or_else(other)
    }
}

/// The same RSA-PSS with as much salt as the key has room for, which is OpenBao's default. None for other mechanisms.
pub fn with_longest_salt(mechanism: &Mechanism, key: KeyAlgorithm) -> Option<Mechanism> {
    let (&Parameters::Pss { hash, mgf, .. }, KeyAlgorithm::Rsa { bits }) = (&mechanism.parameters, key)
    else {
        return None;
    };
    let salt_bytes = usize::from(bits.checked_sub(1)?.div_ceil(8)).checked_sub(hash_bytes(hash)? + 2)? as u64;
    Some(Mechanism { number: mechanism.number, parameters: Parameters::Pss { hash, mgf, salt_bytes } })
}

fn chosen(listing: &Listing, number: Option<u32>) -> RingResult<&Version> {
    match number {
        Some(number) => Ok(listing.numbered(number, A::ENCRYPT)?.last().expect("there is at least one")),
        None => listing.current(Clock.unix()),
    }
}

async fn encrypt<R: SendRequest>(
    client: &ObjectClient<R>,
    version: &Version,
    data: &[u8],
    associated_data: &[u8],
) -> RingResult<Vec<u8>> {
    let cipher = Cipher::encryption(
        version.aes_key()?,
        NamedMechanism::AesGcm,
        data.to_vec().into(),
        associated_data,
    )?;
    let (mut output, _) = cipher.run(client).await?;
    Ok(std::mem::take(&mut *output.0))
}

async fn decrypt<R: SendRequest>(
    client: &ObjectClient<R>,
    version: &Version,
    ciphertext: &[u8],
    associated_data: &[u8],
) -> RingResult<Zeroizing<Vec<u8>>> {
    let cipher = Cipher::decryption(
        version.aes_key()?,
        NamedMechanism::AesGcm,
        ciphertext.to_vec().into(),
        associated_data,
    );
    let cipher = cipher.filter(|_| ciphertext.len() >= GCM_OVERHEAD_BYTES);
    let cipher = cipher.ok_or_else(|| RingError::InvalidCiphertext("it is too short".into()))?;
    match cipher.run(client).await {
        Ok((output, _)) => Ok(output.into_inner()),
        Err(failure) if is_invalid_ciphertext(&failure) => Err(RingError::InvalidCiphertext(failure.message)),
        Err(failure) => Err(failure.into()),
    }
}

fn check_associated_data(associated_data: &[u8], header_bytes: usize) -> RingResult<()> {
    let max = limits::PARAMETER_MAX_BYTES - header_bytes;
    if associated_data.len() > max {
        return Err(refused(format!("the associated data has more than {max} bytes: pass its hash")));
    }
    Ok(())
}

fn missing(version: &RingVersion) -> RingError {
    let (RingVersion { ring, number, .. }, label) = (version, version.label());
    RingError::NoVersion(format!(
        "the key of this ciphertext, version {number} of the key ring '{ring}', is not in the group. If it was \
         retired, 'keyraft key restore {label}' brings it back while the partition keeps deleted keys. Otherwise \
         use 'keyraft backup restore' with a backup that has this label. If none has, the ciphertext belongs to \
         another ring, or its header was changed"
    ))
}
