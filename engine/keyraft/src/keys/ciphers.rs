//! Encrypts, decrypts and encapsulates with a key.

use super::key::Key;
use crate::Mechanism;
use crate::calls::Call;
use crate::error::Error;
use cryptoki_sys::CKM_AES_CBC;
use keyraft_client::domain::{Mechanism as TokenMechanism, MemberId, ObjectId, Parameters, UseKind};
use keyraft_client::limits;
use keyraft_client::objects::{NamedMechanism, ObjectClient, Purpose, SendRequest};
use keyraft_client::protocol::{ApiError, FailureKind, SecretBytes};
use keyraft_macros::interface;
use zeroize::Zeroizing;

/// # Encryption
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{Error, KeySpec, Mechanism::AesGcm};
///
/// let key = group.generate(KeySpec::aes(256)).await?;
/// let mut ciphertext = key.encrypt(b"2 apples".to_vec()).await?;
/// assert_eq!(*key.decrypt(ciphertext.clone()).await?, b"2 apples");
/// ciphertext[20] ^= 1;
/// assert!(matches!(key.decrypt(ciphertext).await, Err(Error::InvalidCiphertext(_))));
///
/// // Associated data ties a ciphertext to its place.
/// let ciphertext = key.encrypt_with(AesGcm, "2 apples", "order 1").await?;
/// assert_eq!(*key.decrypt_with(AesGcm, &ciphertext, "order 1").await?, b"2 apples");
/// assert!(matches!(key.decrypt_with(AesGcm, &ciphertext, "order 2").await, Err(Error::InvalidCiphertext(_))));
///
/// let kem = group.generate(KeySpec::ml_kem_768()).await?;
/// let (ciphertext, secret) = kem.encapsulate().await?;
/// assert_eq!((ciphertext.len(), secret.len()), (1088, 32));
/// assert_eq!(kem.decapsulate(ciphertext).await?, secret);
/// # Ok(()) });
/// ```
#[interface]
impl Key {
    /// Encrypts data with AES-GCM, or with RSA-OAEP and SHA-1. AES encrypts up to 128 MiB, with a random nonce in front
    /// of the result, so one key may encrypt at most 2³² messages. RSA encrypts a short value such as another key.
    /// The formats are in `docs/reference/formats.md`.
    ///
    /// [`Key::encrypt_with`] also takes associated data. Use a [`KeyRing`] for a key that rotates.
    pub async fn encrypt(&self, call: &Call, #[secret] data: &[u8]) -> Result<Vec<u8>, Error> {
        self.encrypt_by(call, self.mechanism(Purpose::Encrypt)?, data, &[]).await
    }

    /// Decrypts what [`Key::encrypt`] returned. The result is wiped from memory when it is dropped.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or is for another key.
    pub async fn decrypt(&self, call: &Call, data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.decrypt_by(call, self.mechanism(Purpose::Encrypt)?, data, &[]).await
    }

    /// Encrypts data with this mechanism and associated data. The associated data says what the ciphertext belongs to,
    /// such as a row's primary key. It is neither secret nor stored, and decryption needs the same bytes.
    ///
    /// Only [`Mechanism::AesGcm`] has associated data, of up to 64 KiB: pass `b""` to the others.
    /// [`Mechanism::AesCbcPad`] is for existing formats only, because it does not notice a changed ciphertext.
    ///
    /// # Errors
    /// [`Error::Refused`] if the mechanism does not encrypt, or does not fit the key, the data or the associated data.
    pub async fn encrypt_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        #[copied] data: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.encrypt_by(call, mechanism.named(), data, associated_data).await
    }

    /// Decrypts what [`Key::encrypt_with`] returned. The result is wiped from memory when it is dropped.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or is for another key or other associated data.
    pub async fn decrypt_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        #[copied] ciphertext: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.decrypt_by(call, mechanism.named(), ciphertext, associated_data).await
    }

    /// Creates a secret of 32 bytes with an ML-KEM key. Returns the ciphertext for [`Key::decapsulate`], and the secret,
    /// which is wiped from memory when it is dropped. The group stores neither.
    pub async fn encapsulate(&self, call: &Call) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), Error> {
        let shared =
            call.objects().await?.encapsulate(self.public_object()?, Some(self.data.key_type)).await?;
        Ok((shared.ciphertext, shared.secret.0))
    }

    /// Recovers the secret that a sender has encapsulated with the public key. A ciphertext that was changed, or is for
    /// another key of the same type, is not an error: ML-KEM then returns another secret.
    ///
    /// # Errors
    /// [`Error::Refused`] if the ciphertext has another length, or see [`Error`].
    pub async fn decapsulate(&self, call: &Call, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let (object, key_type) = (self.data.object, Some(self.data.key_type));
        Ok(call.objects().await?.decapsulate(object, key_type, ciphertext).await?.secret.0)
    }

    async fn encrypt_by(
        &self,
        call: &Call,
        mechanism: NamedMechanism,
        data: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        check_cipher(mechanism, associated_data)?;
        let cipher =
            Cipher::encryption(self.public_object()?, mechanism, data.to_vec().into(), associated_data)?;
        let (mut output, _) = cipher.run(&call.objects().await?).await?;
        Ok(std::mem::take(&mut *output.0))
    }

    async fn decrypt_by(
        &self,
        call: &Call,
        mechanism: NamedMechanism,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        check_cipher(mechanism, associated_data)?;
        let cipher =
            Cipher::decryption(self.data.object, mechanism, ciphertext.to_vec().into(), associated_data);
        let cipher = cipher.ok_or_else(|| Error::InvalidCiphertext("it is too short".into()))?;
        Ok(cipher.run(&call.objects().await?).await.map_err(Error::of_decryption)?.0.0)
    }
}

/// One encryption or decryption, in the format in which the nonce or IV precedes the ciphertext. Its result takes the
/// place of its input, so long data is in memory only once.
#[doc(hidden)]
pub struct Cipher {
    key: ObjectId,
    kind: UseKind,
    mechanism: TokenMechanism,
    /// What precedes the result.
    prefix: Vec<u8>,
    data: Zeroizing<Vec<u8>>,
}

/// The result, and the member that has computed it.
type Output = (SecretBytes, Option<MemberId>);

#[doc(hidden)]
impl Cipher {
    /// Chooses a random nonce or IV.
    pub fn encryption(
        key: ObjectId,
        named: NamedMechanism,
        data: Zeroizing<Vec<u8>>,
        associated_data: &[u8],
    ) -> Result<Self, ApiError> {
        let mut prefix = vec![0; named.prefix_bytes()];
        getrandom::fill(&mut prefix)
            .map_err(|error| ApiError::new(FailureKind::Internal, format!("no random bytes: {error}")))?;
        let mechanism = named.mechanism(&prefix, associated_data);
        Ok(Self { key, kind: UseKind::Encrypt, mechanism, prefix, data })
    }

    /// None if the data is shorter than the nonce or IV.
    pub fn decryption(
        key: ObjectId,
        named: NamedMechanism,
        mut data: Zeroizing<Vec<u8>>,
        associated_data: &[u8],
    ) -> Option<Self> {
        let mechanism = named.mechanism(data.get(..named.prefix_bytes())?, associated_data);
        data.drain(..named.prefix_bytes());
        Some(Self { key, kind: UseKind::Decrypt, mechanism, prefix: Vec::new(), data })
    }

    /// The length of what the token gets.
    pub fn input_bytes(&self) -> usize {
        self.data.len()
    }

    pub async fn run(self, objects: &ObjectClient<impl SendRequest>) -> Result<Output, ApiError> {
        let Self { key, kind, mechanism, mut prefix, data } = self;
        let (mut output, by) = match kind {
            UseKind::Encrypt => {
                objects.encrypt_with_any_iv(key, mechanism, &mut prefix, SecretBytes(data)).await?
            }
            _ => objects.use_key(key, kind, mechanism, SecretBytes(data)).await?,
        };
        output.0.splice(..0, prefix);
        Ok((output, by))
    }

    /// AES-CBC with padding, in calls that any member can execute. The last ciphertext block of a piece is the IV of the
    /// next, and only the last piece is padded.
    pub async fn run_cbc_in_pieces(
        self,
        objects: &ObjectClient<impl SendRequest>,
    ) -> Result<Output, ApiError> {
        let Self { key, kind, mechanism: padded, prefix, mut data } = self;
        let (mut parameters, mut start) = (padded.parameters.clone(), 0);
        while let Some(piece) = data.get_mut(start..start + limits::STREAM_PART_BYTES + 1) {
            let piece = &mut piece[..limits::STREAM_PART_BYTES];
            let plain = TokenMechanism { number: CKM_AES_CBC, parameters };
            let (output, _) =
                objects.use_key(key, kind.clone(), plain, SecretBytes(piece.to_vec().into())).await?;
            if output.0.len() != piece.len() {
                return Err(ApiError::unexpected_answer());
            }
            let ciphertext = if kind == UseKind::Encrypt { &output.0[..] } else { &*piece };
            parameters = Parameters::Bytes(
                ciphertext[ciphertext.len() - NamedMechanism::AesCbcPad.prefix_bytes()..].to_vec(),
            );
            piece.copy_from_slice(&output.0);
            start += piece.len();
        }
        let rest = SecretBytes(data[start..].to_vec().into());
        let (last, by) = objects.use_key(key, kind, TokenMechanism { parameters, ..padded }, rest).await?;
        data.truncate(start);
        data.extend_from_slice(&last.0);
        data.splice(..0, prefix);
        Ok((SecretBytes(data), by))
    }
}

/// Associated data that a mechanism ignored would look protected without being so.
fn check_cipher(mechanism: NamedMechanism, associated_data: &[u8]) -> Result<(), Error> {
    let name = mechanism.name();
    if mechanism.purpose() != Purpose::Encrypt {
        return Err(Error::Refused(format!("{name} signs, and does not encrypt")));
    }
    if mechanism != NamedMechanism::AesGcm && !associated_data.is_empty() {
        return Err(Error::Refused(format!("{name} has no associated data: pass none, or use aes-gcm")));
    }
    check_associated_data(associated_data, limits::PARAMETER_MAX_BYTES)
}

pub(crate) fn check_associated_data(associated_data: &[u8], max: usize) -> Result<(), Error> {
    if associated_data.len() > max {
        return Err(Error::Refused(format!("the associated data has more than {max} bytes: pass its hash")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_precedes_the_ciphertext() {
        let (key, gcm) = (ObjectId(1), NamedMechanism::AesGcm);
        let data = || Zeroizing::new(b"clear".to_vec());
        let Cipher { mechanism, prefix, .. } =
            Cipher::encryption(key, gcm, data(), b"a").expect("is created");
        assert_eq!(prefix.len(), 12);
        let Parameters::Gcm { iv, aad, tag_bits } = &mechanism.parameters else { panic!("is GCM") };
        assert_eq!((iv, aad.as_slice(), *tag_bits), (&prefix, &b"a"[..], 128));
        let ciphertext = [&prefix[..], b"cipher"].concat();
        let decryption = Cipher::decryption(key, gcm, ciphertext.into(), b"a").expect("is created");
        assert_eq!(decryption.mechanism, mechanism);
        assert_eq!(*decryption.data, b"cipher");
        assert!(Cipher::decryption(key, gcm, b"short".to_vec().into(), b"").is_none());
        let oaep = Cipher::encryption(key, NamedMechanism::RsaOaep, data(), b"").expect("is created");
        assert!(oaep.prefix.is_empty() && *oaep.data == b"clear");
    }
}
