//! The files that people carry: requests, answers and shares. Each is a PEM block with a version, the value and their
//! SHA-256. The checksum finds damage, and proves nothing about the author.
//!
//! Requests and answers carry their own MACs, and their keys are wrapped, so they may travel by mail. A share is a
//! secret. A file is decoded within a size limit, and returned only if it is well formed.

use crate::FileError;
use keyraft_core::codec;
use keyraft_core::domain::Receiver;
use keyraft_core::text::{self, PemBlock};
use keyraft_protocol::{CeremonyAnswer, CeremonyRequest, CopyAnswer, CopyRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

const VERSION: u8 = 1;
/// Enough for the largest request in UTF-16.
pub const FILE_MAX_BYTES: usize = 16 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum FileKind {
    /// From the group to the recovery key.
    #[display("a ceremony's request")]
    Request,
    /// From the recovery key to the group.
    #[display("a ceremony's answer")]
    Answer,
    /// For one holder of the recovery key.
    #[display("a share of a recovery key")]
    Share,
}

impl FileKind {
    /// The first kind of which a block begins in the file. A mail with an answer may quote the request.
    pub fn of(file: &[u8]) -> Option<Self> {
        let labels = text::pem_labels(file);
        let is_present = |kind: &Self| labels.iter().any(|label| label == kind.label());
        [Self::Share, Self::Answer, Self::Request].into_iter().find(is_present)
    }

    fn label(self) -> &'static str {
        match self {
            Self::Request => "KEYRAFT CEREMONY REQUEST",
            Self::Answer => "KEYRAFT CEREMONY ANSWER",
            Self::Share => "KEYRAFT RECOVERY KEY SHARE",
        }
    }

    /// The error for a file of this kind in the place of another.
    pub fn mistaken_for(self, wanted: impl std::fmt::Display) -> FileError {
        let help = match self {
            Self::Request => "a request is the first argument of 'keyraft ceremony answer'",
            Self::Answer => "an answer is for 'keyraft ceremony apply'",
            Self::Share => "keep it offline. Shares are for --recovery-key where the private key is needed",
        };
        FileError::new(format!("it is {self}, not {wanted}"), help)
    }
}

pub trait FileContent: Serialize + DeserializeOwned {
    const KIND: FileKind;

    /// True if its fields are within their limits, and fit together.
    fn is_well_formed(&self) -> bool;
}

/// What is asked of the recovery key. The order of the variants is the file's format.
#[derive(Debug, Serialize, Deserialize)]
pub enum RequestFile {
    /// Locked SMKs for members.
    Smk(Box<CeremonyRequest>),
    /// A locked key for another group.
    Copy(Box<CopyRequest>),
}

impl RequestFile {
    /// The members for whose transport keys the answer is wrapped.
    pub fn receivers(&self) -> &[Receiver] {
        match self {
            Self::Smk(request) => &request.receivers,
            Self::Copy(request) => std::slice::from_ref(&request.summary.receiver),
        }
    }
}

impl FileContent for RequestFile {
    const KIND: FileKind = FileKind::Request;

    fn is_well_formed(&self) -> bool {
        match self {
            Self::Smk(request) => request.is_well_formed(),
            Self::Copy(request) => request.is_well_formed(),
        }
    }
}

/// The answer to a [`RequestFile`]. The order of the variants is the file's format.
#[derive(Debug, Serialize, Deserialize)]
pub enum AnswerFile {
    /// Locked SMKs for members.
    Smk(Box<CeremonyAnswer>),
    /// A locked key for another group.
    Copy(Box<CopyAnswer>),
}

impl FileContent for AnswerFile {
    const KIND: FileKind = FileKind::Answer;

    fn is_well_formed(&self) -> bool {
        match self {
            Self::Smk(answer) => answer.is_well_formed(),
            Self::Copy(answer) => answer.is_well_formed(),
        }
    }
}

pub fn encode<T: FileContent>(value: &T) -> Result<Zeroizing<String>, FileError> {
    Ok(to_block(T::KIND, VERSION, &codec::encode_secret(value).map_err(FileError::internal)?))
}

/// The block for an encoded value.
pub fn to_block(kind: FileKind, version: u8, value: &[u8]) -> Zeroizing<String> {
    let bytes = Zeroizing::new([&[version][..], value, &checksum(kind, version, value)].concat());
    text::to_pem(kind.label(), &bytes).into()
}

fn checksum(kind: FileKind, version: u8, value: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(kind.label()).chain_update([version]).chain_update(value).finalize().into()
}

/// The values of this kind in a file. There is at least one.
pub fn decode_all<T: FileContent>(file: &[u8]) -> Result<Vec<T>, FileError> {
    text::check_encoding(file).map_err(|error| FileError::new(error, ""))?;
    let mut text = text::normalize(file);
    // Mail programs put this before the lines that they quote.
    text.retain(|character| character != '>');
    let (mut rest, mut blocks) = (text.as_str(), Vec::new());
    while let Some(block) = PemBlock::take(&mut rest).map_err(damaged)? {
        if block.label == T::KIND.label() {
            blocks.push(block.content().map_err(damaged)?);
        }
    }
    blocks.dedup();
    if blocks.is_empty() {
        return Err(other_file(file, T::KIND));
    }
    blocks.iter().map(|block| decode_block(block)).collect()
}

/// The only value of this kind in a file.
pub fn decode<T: FileContent>(file: &[u8]) -> Result<T, FileError> {
    let only = <[T; 1]>::try_from(decode_all(file)?).map(|[value]| value);
    only.map_err(|all| {
        let what = format!("it has {} blocks {} that differ", all.len(), T::KIND.label());
        FileError::new(what, "keep only that of the running ceremony")
    })
}

fn decode_block<T: FileContent>(block: &[u8]) -> Result<T, FileError> {
    let kind = T::KIND;
    let value = match block.split_last_chunk() {
        Some(([version, value @ ..], sum)) if *sum == checksum(kind, *version, value) => {
            (*version == VERSION).then_some(value)
        }
        _ => return Err(damaged(format!("it is {kind}, but damaged: its checksum is wrong"))),
    };
    let value: T = value.and_then(|value| codec::decode(value, FILE_MAX_BYTES).ok()).ok_or_else(|| {
        let what = format!("it is {kind} in a format that this release does not know");
        FileError::new(what, "use the release of keyraft that wrote it, or a newer one")
    })?;
    Some(value).filter(T::is_well_formed).ok_or_else(|| {
        FileError::new(format!("it is {kind}, but somebody has changed its content"), "use the original file")
    })
}

fn damaged(what: impl std::fmt::Display) -> FileError {
    FileError::new(what, "copy the file again, with its lines BEGIN and END")
}

fn other_file(file: &[u8], wanted: FileKind) -> FileError {
    let what = match (FileKind::of(file), text::pem_labels(file).first()) {
        (Some(kind), _) => return kind.mistaken_for(wanted),
        (None, Some(label)) => format!("it is a {label} in PEM, not {wanted}"),
        (None, None) if file.is_empty() => format!("it is empty, not {wanted}"),
        (None, None) => format!("it is not {wanted}"),
    };
    FileError::new(what, format!("use the file with the line -----BEGIN {}-----", wanted.label()))
}
