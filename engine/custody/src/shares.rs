//! Shamir's secret sharing of the private recovery key.
//!
//! Fewer shares than the threshold do not give the key. Each share has the hashes of all, so a holder who changes one
//! is noticed instead of causing a wrong key. A new split is read back and combined before it is returned, because it
//! may become the only copy.

use crate::FileError;
use crate::ceremony_file::{self, FileContent, FileKind};
use blahaj::Sharks;
use data_encoding::HEXLOWER;
use keyraft_core::domain::Fingerprint;
use keyraft_protocol::SecretBytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

/// What one holder keeps. The order of the fields is the file's format.
#[derive(Serialize, Deserialize)]
pub struct Share {
    /// The recovery key's fingerprint.
    pub key: Fingerprint,
    /// How many shares give the key.
    pub threshold: u8,
    /// The SHA-256 of each point of this split. With them, the other shares reveal one that its holder has changed.
    digests: Vec<[u8; 32]>,
    /// The share's number, and a byte for each byte of the key.
    point: SecretBytes,
}

impl FileContent for Share {
    const KIND: FileKind = FileKind::Share;

    fn is_well_formed(&self) -> bool {
        let digest = usize::from(self.number()).checked_sub(1).and_then(|at| self.digests.get(at));
        digest == Some(&digest_of(&self.point)) && (2..=self.count()).contains(&usize::from(self.threshold))
    }
}

impl Share {
    /// Its number, from 1.
    pub fn number(&self) -> u8 {
        self.point.0.first().copied().unwrap_or_default()
    }

    /// How many shares its split has.
    pub fn count(&self) -> usize {
        self.digests.len()
    }

    /// The name of its split.
    pub fn split(&self) -> String {
        HEXLOWER.encode(&Sha256::digest(self.digests.as_flattened())[..8])
    }

    /// All that is not secret.
    pub fn describe(&self) -> String {
        let (Self { key, threshold, .. }, number, count) = (self, self.number(), self.count());
        format!(
            "share {number} of {count} of split {}, {threshold} are needed\nrecovery key {key}",
            self.split()
        )
    }
}

fn digest_of(point: &SecretBytes) -> [u8; 32] {
    Sha256::digest(&point.0[..]).into()
}

/// The texts of the shares of a key. Each was read again, and has given the key together with others.
pub fn split(
    secret: &[u8],
    key: Fingerprint,
    count: u8,
    threshold: u8,
) -> Result<Vec<Zeroizing<String>>, FileError> {
    if !(2..=count).contains(&threshold) {
        let what = format!("--threshold {threshold} is not between 2 and the {count} of --shares");
        return Err(FileError::new(what, "use for example --shares 5 --threshold 3"));
    }
    let dealer = Sharks(threshold).dealer(secret).take(count.into());
    let points: Vec<_> = dealer.map(|point| SecretBytes(Vec::from(&point).into())).collect();
    let digests: Vec<_> = points.iter().map(digest_of).collect();
    let (mut texts, mut read) = (Vec::new(), Vec::new());
    for point in points {
        let share = Share { key, threshold, digests: digests.clone(), point };
        let text = Zeroizing::new([share.describe().as_str(), &ceremony_file::encode(&share)?].join("\n"));
        read.push((format!("share {}", share.number()), ceremony_file::decode(text.as_bytes())?));
        texts.push(text);
    }
    let size = threshold.into();
    for some in read.chunks_exact(size).chain(read.rchunks_exact(size).take(1)) {
        if *combine(some)? != secret {
            return Err(FileError::internal("the shares do not give the key. Nothing was written"));
        }
    }
    Ok(texts)
}

/// The key of these shares, each with the name of its file.
pub fn combine(shares: &[(String, Share)]) -> Result<Zeroizing<Vec<u8>>, FileError> {
    const MORE: &str = "repeat --recovery-key with the share of another holder";
    const SAME: &str = "use shares that were written together: 'keyraft ceremony show FILE' describes each";
    let (first_name, first) = shares.first().ok_or_else(|| FileError::new("there is no share", MORE))?;
    let mut points = Vec::new();
    for (at, (name, share)) in shares.iter().enumerate() {
        points.push(blahaj::Share::try_from(&share.point.0[..]).map_err(|why| FileError::new(why, SAME))?);
        if share.key != first.key {
            let what = format!("{name} is a share of another recovery key than {first_name}");
            return Err(FileError::new(what, SAME));
        }
        if (&share.digests, share.threshold) != (&first.digests, first.threshold) {
            let what = format!("{name} is a share of another split of the key than {first_name}");
            return Err(FileError::new(what, SAME));
        }
        if let Some((twin, _)) = shares[..at].iter().find(|(_, other)| other.number() == share.number()) {
            let what = format!("{twin} and {name} are the same share, number {}", share.number());
            return Err(FileError::new(what, "give each share once"));
        }
    }
    if shares.len() < first.threshold.into() {
        let given: Vec<_> = shares.iter().map(|(_, share)| share.number().to_string()).collect();
        let (needed, count, given) = (first.threshold, first.count(), given.join(", "));
        let what =
            format!("too few shares: the key needs {needed} of its {count}, and got only number {given}");
        return Err(FileError::new(what, MORE));
    }
    Sharks(first.threshold).recover(&points).map(Zeroizing::new).map_err(|why| FileError::new(why, SAME))
}
