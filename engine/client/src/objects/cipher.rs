//! Encrypts and decrypts in the formats of docs/reference/formats.md.

use super::{NamedMechanism, ObjectClient, SendRequest};
use cryptoki_sys::{
    CKM_AES_CBC, CKR_AEAD_DECRYPT_FAILED, CKR_DATA_INVALID, CKR_ENCRYPTED_DATA_INVALID,
    CKR_ENCRYPTED_DATA_LEN_RANGE, CKR_SIGNATURE_INVALID, CKR_WRAPPED_KEY_INVALID, CKR_WRAPPED_KEY_LEN_RANGE,
};
use keyraft_core::domain::{Mechanism, MemberId, ObjectId, Parameters, UseKind};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, SecretBytes};
use zeroize::Zeroizing;

/// One encryption or decryption, in the format in which the nonce or IV precedes the ciphertext. Its result takes the
/// place of its input, so long data is in memory only once.
pub struct Cipher {
    key: ObjectId,
    kind: UseKind,
    mechanism: Mechanism,
    /// What precedes the result.
    prefix: Vec<u8>,
    data: Zeroizing<Vec<u8>>,
}

/// The result, and the member that has computed it.
type Output = (SecretBytes, Option<MemberId>);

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
            let plain = Mechanism { number: CKM_AES_CBC, parameters };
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
        let (last, by) = objects.use_key(key, kind, Mechanism { parameters, ..padded }, rest).await?;
        data.truncate(start);
        data.extend_from_slice(&last.0);
        data.splice(..0, prefix);
        Ok((SecretBytes(data), by))
    }
}

/// True if a call that decrypts or unwraps has failed because of its data. Tokens have different codes for a wrong tag or
/// padding, and one that lacks something says nothing about the data.
pub fn is_invalid_ciphertext(error: &ApiError) -> bool {
    !error.is_token_limit()
        && matches!(
            error.ckr(),
            CKR_ENCRYPTED_DATA_INVALID
                | CKR_ENCRYPTED_DATA_LEN_RANGE
                | CKR_AEAD_DECRYPT_FAILED
                | CKR_SIGNATURE_INVALID
                | CKR_DATA_INVALID
                | CKR_WRAPPED_KEY_INVALID
                | CKR_WRAPPED_KEY_LEN_RANGE
        )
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
