//! The Update and Final functions of operations with a key.

use std::sync::Arc;

use cryptoki_sys::{CKR_DATA_LEN_RANGE, CKR_ENCRYPTED_DATA_LEN_RANGE, CKR_MECHANISM_PARAM_INVALID};
use keyraft_client::domain::input_lengths::can_stream;
use keyraft_client::domain::{CKM_KEYRAFT_AES_GCM, Parameters};
use keyraft_client::limits;
use keyraft_client::protocol::wipe;
use zeroize::Zeroizing;

use super::cipher_stream::{CipherStream, StreamPiece};
use super::member_stream::MemberStream;
use super::{CollectedData, KeyedOperation, OperationKind};
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::slot::Slot;

impl KeyedOperation {
    /// Refuses more data than the module collects for one operation.
    pub fn check_collectable(&self, bytes: usize) -> Result<()> {
        let (max, code) = match self.kind {
            _ if !can_stream(&self.mechanism) => (self.kind.data_max_bytes(), CKR_DATA_LEN_RANGE),
            OperationKind::Decrypt => (limits::WHOLE_CIPHERTEXT_MAX_BYTES, CKR_ENCRYPTED_DATA_LEN_RANGE),
            _ => (limits::WHOLE_MESSAGE_MAX_BYTES, CKR_DATA_LEN_RANGE),
        };
        if bytes <= max { Ok(()) } else { Err(Rv(code)) }
    }

    /// True if this much data goes to a member before the end. A decryption has no output until then, and an IV
    /// from a token is not known, so these are collected.
    fn streams_parts(&self, slot: &Slot, bytes: usize) -> Result<bool> {
        Ok(bytes > self.kind.data_max_bytes()
            && can_stream(&self.mechanism)
            && self.kind != OperationKind::Decrypt
            && self.mechanism.number != CKM_KEYRAFT_AES_GCM
            && (self.return_iv.is_none() || slot.group_info()?.mechanism(CKM_KEYRAFT_AES_GCM).is_none()))
    }

    /// The most output of a stream at a member if this many bytes are added. None if there will be no such stream.
    fn streamed_update_length(&self, slot: &Slot, more: usize) -> Result<Option<usize>> {
        let bytes = match &self.collected {
            CollectedData::AtMember(stream) => return Ok(Some(stream.lock().update_length(more))),
            CollectedData::Buffered(data) => data.len() + more,
            _ => more,
        };
        Ok(self.streams_parts(slot, bytes)?.then_some(bytes))
    }

    /// C_EncryptUpdate and C_DecryptUpdate.
    pub fn update_cipher(&mut self, slot: &Slot, part: &[u8], buffer: OutputBuffer) -> Result<Output> {
        let streamed = self.streamed_update_length(slot, part.len())?;
        let length = streamed.unwrap_or_else(|| self.update_length(part.len()));
        // Callers that do not ask for the length expect no more ciphertext than they have just passed in.
        let needed = if streamed.is_some() { length.min(part.len()) } else { length };
        match buffer {
            OutputBuffer::LengthQuery => Ok(Output::Length(length)),
            OutputBuffer::Bytes(room) if room < needed => Ok(Output::TooSmall(length)),
            OutputBuffer::Bytes(room) => self.update(slot, part, room).map(Output::Bytes),
        }
    }

    /// The length of the output if this many bytes are added.
    fn update_length(&self, more: usize) -> usize {
        match &self.collected {
            CollectedData::Stream(stream) => stream.update_length(more),
            CollectedData::Empty if matches!(self.kind, OperationKind::Encrypt | OperationKind::Decrypt) => {
                CipherStream::new(&self.mechanism, self.direction(), self.plain_cbc)
                    .map_or(0, |stream| stream.update_length(more))
            }
            _ => 0,
        }
    }

    /// Adds data. Encryption and decryption may return output, for which the caller has `room`.
    pub fn update(&mut self, slot: &Slot, part: &[u8], room: usize) -> Result<Zeroizing<Vec<u8>>> {
        self.begin_step()?;
        // A kept result is outdated if there is more data.
        self.pending_output = None;
        if !self.is_multipart() {
            self.collected = match (self.kind, self.hash_and_sign()) {
                (
                    OperationKind::Sign | OperationKind::Verify | OperationKind::VerifySignature,
                    Some(parts),
                ) => CollectedData::Digest(parts, Box::new(parts.hash.begin())),
                (OperationKind::Encrypt | OperationKind::Decrypt, _) => {
                    CipherStream::new(&self.mechanism, self.direction(), self.plain_cbc)
                        .map_or_else(|| CollectedData::Buffered(Zeroizing::default()), CollectedData::Stream)
                }
                _ => CollectedData::Buffered(Zeroizing::default()),
            };
        }
        if let CollectedData::Buffered(data) = &self.collected
            && self.streams_parts(slot, data.len() + part.len())?
        {
            let kind = self.use_kind(&self.mechanism, None)?;
            let stream = MemberStream::new(slot, &self.key, kind, &self.mechanism).after(data);
            self.collected = CollectedData::AtMember(Arc::new(stream.into()));
        }
        let mut collected = std::mem::replace(&mut self.collected, CollectedData::Empty);
        let output = match &mut collected {
            CollectedData::Digest(_, hasher) => {
                hasher.update(part);
                Ok(Zeroizing::default())
            }
            CollectedData::Stream(stream) => self.update_stream(slot, stream, part),
            CollectedData::AtMember(stream) => stream.lock().update(slot, part, room),
            CollectedData::Buffered(data) => {
                self.check_collectable(data.len() + part.len())?;
                data.extend_from_slice(part);
                Ok(Zeroizing::default())
            }
            CollectedData::Empty => Err(Rv(CKR_DATA_LEN_RANGE)),
        };
        self.collected = collected;
        output
    }

    /// Ends a multi-part operation. The result is kept if it does not fit in the buffer.
    pub fn finish(&mut self, slot: &Slot, buffer: OutputBuffer) -> Result<Output> {
        self.begin_step()?;
        let of_stream = match &self.collected {
            CollectedData::AtMember(stream) => {
                self.streamed_length(stream.lock().outstanding).and_then(|bytes| buffer.length_answer(bytes))
            }
            CollectedData::Buffered(data) => self.known_length_for(data, buffer),
            _ => None,
        };
        if let Some(length) = self.known_length(buffer).or(of_stream) {
            return Ok(length);
        }
        let bytes = match self.pending_output.take() {
            Some(pending) if pending.input.is_none() => pending.bytes,
            // The collected data is kept until the result was returned, because more data may be added after
            // a query for the length.
            _ => self.finish_collected(slot, None)?,
        };
        Ok(self.return_or_keep(bytes, None, buffer))
    }

    /// The end of a multi-part verification. Without a signature, the kept one is verified.
    pub fn finish_verify(&mut self, slot: &Slot, signature: Option<&[u8]>) -> Result<()> {
        self.check_authenticated()?;
        self.finish_collected(slot, signature).map(|_| ())
    }

    fn finish_collected(&self, slot: &Slot, signature: Option<&[u8]>) -> Result<Zeroizing<Vec<u8>>> {
        match &self.collected {
            CollectedData::Empty => self.run_complete(slot, &[], signature),
            CollectedData::Buffered(data) => self.run_complete(slot, data, signature),
            CollectedData::Digest(parts, hasher) => {
                self.run_digest(slot, *parts, (**hasher).clone(), signature)
            }
            CollectedData::Stream(stream) => self.finish_stream(slot, &mut stream.clone()),
            CollectedData::AtMember(stream) => {
                stream.lock().finish(slot, self.use_kind(&self.mechanism, signature)?)
            }
        }
    }

    pub(super) fn update_stream(
        &self,
        slot: &Slot,
        stream: &mut CipherStream,
        part: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>> {
        if !stream.has_room_for(part.len()) {
            return Err(Rv(CKR_DATA_LEN_RANGE));
        }
        let mut output = Zeroizing::new(Vec::with_capacity(stream.update_length(part.len())));
        for chunk in part.chunks(limits::OPERATION_DATA_MAX_BYTES / 2) {
            if let Some(mut piece) = stream.update(chunk) {
                let mut bytes = self.run_piece(slot, stream, &piece)?;
                output.extend_from_slice(&bytes);
                wipe(&mut bytes);
                wipe(&mut piece.data);
            }
        }
        Ok(output)
    }

    pub(super) fn finish_stream(&self, slot: &Slot, stream: &mut CipherStream) -> Result<Zeroizing<Vec<u8>>> {
        match stream.finish() {
            Some(piece) => self.run_piece(slot, stream, &piece),
            None => Ok(Zeroizing::default()),
        }
    }

    fn run_piece(
        &self,
        slot: &Slot,
        stream: &mut CipherStream,
        piece: &StreamPiece,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let output = self.run(slot, &piece.mechanism, &piece.data, None)?;
        stream.advance(&piece.data, &output);
        Ok(output)
    }
}

// A message that an application encrypts, decrypts, signs or verifies in several parts.

/// The parameters of one message in CK_GCM_MESSAGE_PARAMS.
#[derive(Clone)]
pub(crate) struct GcmParameters {
    /// pIv
    pub iv: Vec<u8>,
    /// ulTagBits
    pub tag_bits: u64,
}

impl GcmParameters {
    /// The length of the tag.
    pub fn tag_bytes(&self) -> Result<usize> {
        match self.tag_bits {
            bits @ (32 | 64 | 96 | 104 | 112 | 120 | 128) => Ok(usize::try_from(bits / 8).unwrap_or(16)),
            _ => Err(Rv(CKR_MECHANISM_PARAM_INVALID)),
        }
    }

    /// The parameters with the additional data of a message.
    pub fn parameters(&self, aad: &[u8]) -> Parameters {
        Parameters::Gcm { iv: self.iv.clone(), aad: aad.to_vec(), tag_bits: self.tag_bits }
    }
}

/// A message that consists of several parts. They are collected until the last one.
pub(crate) struct MultipartMessage {
    pub kind: OperationKind,
    /// For encryption: the parameters and the additional data.
    pub gcm: Option<(GcmParameters, Vec<u8>)>,
    /// The parts so far.
    pub data: Zeroizing<Vec<u8>>,
}
