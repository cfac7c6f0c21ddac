//! Output buffers of callers (PKCS#11, 5.2): a caller can ask for the length first.

use zeroize::Zeroizing;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutputBuffer {
    /// NULL: return only the length.
    LengthQuery,
    /// A buffer with this length.
    Bytes(usize),
}

impl OutputBuffer {
    /// The answer if the output does not fit: its length. None if it fits.
    pub fn length_answer(self, needed: usize) -> Option<Output> {
        match self {
            Self::LengthQuery => Some(Output::Length(needed)),
            Self::Bytes(capacity) if capacity < needed => Some(Output::TooSmall(needed)),
            Self::Bytes(_) => None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// The required length of the buffer. The operation continues.
    Length(usize),
    /// The same, with CKR_BUFFER_TOO_SMALL.
    TooSmall(usize),
    Bytes(Zeroizing<Vec<u8>>),
}

impl Output {
    /// Returns the output if the buffer is large enough, otherwise its length.
    pub fn fit(
        bytes: Zeroizing<Vec<u8>>,
        buffer: OutputBuffer,
    ) -> std::result::Result<Self, (Self, Zeroizing<Vec<u8>>)> {
        match buffer.length_answer(bytes.len()) {
            Some(length) => Err((length, bytes)),
            None => Ok(Self::Bytes(bytes)),
        }
    }
}
