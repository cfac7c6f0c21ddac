//! Multi-part encryption and decryption. The data is split so that each piece is a complete single-part
//! operation, which any member can execute. Pure.

use cryptoki_sys::{CK_MECHANISM_TYPE, CKM_AES_CBC, CKM_AES_CBC_PAD, CKM_AES_CTR, CKM_AES_ECB};
use keyraft_client::domain::input_lengths::fits_counter;
use keyraft_client::domain::{Mechanism, Parameters};
use zeroize::Zeroizing;

/// The block size of AES, bytes.
pub(crate) const BLOCK: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Encrypt,
    Decrypt,
}

/// A mode whose data can be split between blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
enum CipherMode {
    /// The blocks are independent.
    Ecb,
    /// The last ciphertext block is the IV of the next piece. If `pad` is true, the last block is padded.
    Cbc { iv: [u8; BLOCK], pad: bool },
    /// The counter of the next piece is that of the `first` block plus the number of blocks that are `done`.
    Ctr { counter_bits: u64, first: [u8; BLOCK], done: u128 },
}

/// The state between the parts of a multi-part operation.
#[derive(Clone)]
pub(crate) struct CipherStream {
    mode: CipherMode,
    direction: Direction,
    /// Data that does not fill a block yet, or has to be held back.
    buffered: Zeroizing<Vec<u8>>,
}

/// A single-part operation.
pub(crate) struct StreamPiece {
    pub mechanism: Mechanism,
    pub data: Zeroizing<Vec<u8>>,
}

impl CipherStream {
    /// Starts a multi-part operation. None if the data of the mechanism cannot be split. `plain_cbc` is true
    /// if CKM_AES_CBC may be used, which is necessary for a mode with padding.
    pub fn new(mechanism: &Mechanism, direction: Direction, plain_cbc: bool) -> Option<Self> {
        let mode = match (mechanism.number, &mechanism.parameters) {
            (CKM_AES_ECB, Parameters::None) => CipherMode::Ecb,
            (CKM_AES_CBC, Parameters::Bytes(iv)) => {
                CipherMode::Cbc { iv: iv.as_slice().try_into().ok()?, pad: false }
            }
            (CKM_AES_CBC_PAD, Parameters::Bytes(iv)) if plain_cbc => {
                CipherMode::Cbc { iv: iv.as_slice().try_into().ok()?, pad: true }
            }
            (CKM_AES_CTR, Parameters::Ctr { counter_bits: counter_bits @ 1..=128, block }) => {
                CipherMode::Ctr { counter_bits: *counter_bits, first: *block, done: 0 }
            }
            _ => return None,
        };
        Some(Self { mode, direction, buffered: Zeroizing::default() })
    }

    /// The length of the output if `more` bytes are added.
    pub fn update_length(&self, more: usize) -> usize {
        let available = self.buffered.len() + more;
        // The padding can only be removed when the last block is known.
        let withheld = usize::from(
            self.direction == Direction::Decrypt && matches!(self.mode, CipherMode::Cbc { pad: true, .. }),
        );
        available.saturating_sub(withheld) / BLOCK * BLOCK
    }

    /// False if `more` bytes would overflow the counter of AES-CTR. A member sees only one piece, so it cannot
    /// know that.
    pub fn has_room_for(&self, more: usize) -> bool {
        let CipherMode::Ctr { counter_bits, first, done } = self.mode else { return true };
        fits_counter(first, counter_bits, done * BLOCK as u128 + (self.buffered.len() + more) as u128)
    }

    /// Adds data for which it [has room](Self::has_room_for). Returns the piece to process next, if there is one.
    pub fn update(&mut self, part: &[u8]) -> Option<StreamPiece> {
        let length = self.update_length(part.len());
        self.buffered.extend_from_slice(part);
        if length == 0 {
            return None;
        }
        let rest = Zeroizing::new(self.buffered.split_off(length));
        let data = std::mem::replace(&mut self.buffered, rest);
        Some(StreamPiece { mechanism: self.mechanism(false), data })
    }

    /// Updates the state with the result of a piece.
    pub fn advance(&mut self, data: &[u8], output: &[u8]) {
        let ciphertext = if self.direction == Direction::Encrypt { output } else { data };
        match &mut self.mode {
            CipherMode::Ecb => {}
            CipherMode::Cbc { iv, .. } => {
                if let Some(last) = ciphertext.last_chunk::<BLOCK>() {
                    *iv = *last;
                }
            }
            CipherMode::Ctr { done, .. } => *done += data.len().div_ceil(BLOCK) as u128,
        }
    }

    /// The last piece. None if no data is left.
    pub fn finish(&mut self) -> Option<StreamPiece> {
        let padded = matches!(self.mode, CipherMode::Cbc { pad: true, .. });
        if self.buffered.is_empty() && !padded {
            return None;
        }
        Some(StreamPiece { mechanism: self.mechanism(true), data: std::mem::take(&mut self.buffered) })
    }

    fn mechanism(&self, is_last: bool) -> Mechanism {
        let (number, parameters): (CK_MECHANISM_TYPE, _) = match &self.mode {
            CipherMode::Ecb => (CKM_AES_ECB, Parameters::None),
            CipherMode::Cbc { iv, pad } => {
                (if *pad && is_last { CKM_AES_CBC_PAD } else { CKM_AES_CBC }, Parameters::Bytes(iv.to_vec()))
            }
            CipherMode::Ctr { counter_bits, first, done } => {
                let block = u128::from_be_bytes(*first).wrapping_add(*done).to_be_bytes();
                (CKM_AES_CTR, Parameters::Ctr { counter_bits: *counter_bits, block })
            }
        };
        Mechanism { number, parameters }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cbc(pad: bool, direction: Direction) -> CipherStream {
        let number = if pad { CKM_AES_CBC_PAD } else { CKM_AES_CBC };
        let mechanism = Mechanism { number, parameters: Parameters::Bytes(vec![9; BLOCK]) };
        CipherStream::new(&mechanism, direction, true).expect("can be split")
    }

    #[test]
    fn data_is_split_at_blocks_and_chained_by_the_iv() {
        let mut stream = cbc(false, Direction::Encrypt);
        assert!(stream.update(&[1; 15]).is_none());
        assert_eq!(stream.update_length(18), 32);
        let piece = stream.update(&[2; 18]).expect("two blocks");
        assert_eq!((piece.data.len(), piece.mechanism.number), (32, CKM_AES_CBC));
        stream.advance(&piece.data, &[7; 32]);
        let last = stream.finish().expect("one byte is left");
        assert_eq!(
            (last.data.as_slice(), &last.mechanism.parameters),
            (&[2][..], &Parameters::Bytes(vec![7; BLOCK]))
        );
    }

    #[test]
    fn last_block_is_held_back_for_the_padding() {
        let mut stream = cbc(true, Direction::Decrypt);
        assert!(stream.update(&[1; 16]).is_none());
        let piece = stream.update(&[2; 16]).expect("the first block");
        stream.advance(&piece.data, &[0; 16]);
        let last = stream.finish().expect("the held block");
        assert_eq!(last.mechanism.number, CKM_AES_CBC_PAD);
        assert_eq!(last.mechanism.parameters, Parameters::Bytes(vec![1; BLOCK]));
        let mut encrypt = cbc(true, Direction::Encrypt);
        let piece = encrypt.update(&[1; 16]).expect("a block");
        encrypt.advance(&piece.data, &[5; 16]);
        assert_eq!(encrypt.finish().expect("padding alone").data.len(), 0);
        assert!(CipherStream::new(&encrypt.mechanism(true), Direction::Encrypt, false).is_none());
    }

    #[test]
    fn ctr_counter_advances_until_it_would_overflow() {
        let number = CKM_AES_CTR;
        let mechanism =
            Mechanism { number, parameters: Parameters::Ctr { counter_bits: 2, block: [0; BLOCK] } };
        let mut stream = CipherStream::new(&mechanism, Direction::Encrypt, false).expect("can be split");
        let piece = stream.update(&[0; 48]).expect("three blocks");
        stream.advance(&piece.data, &piece.data);
        assert!(stream.update(&[0; 10]).is_none());
        assert!(stream.has_room_for(6) && !stream.has_room_for(7));
        let piece = stream.update(&[0; 6]).expect("one");
        stream.advance(&piece.data, &piece.data);
        assert!(stream.has_room_for(0) && !stream.has_room_for(1));
        let Parameters::Ctr { block, .. } = piece.mechanism.parameters else { panic!("is CTR") };
        assert_eq!(u128::from_be_bytes(block), 3);
    }
}
