use crate::limits::{RECORD_MAX_BYTES, VALUE_MAX_BYTES};
use keyraft_state::codec;
use keyraft_state::domain::{ContentKey, Envelope, Generation, ObjectId, Version};
use keyraft_state::raft::{Entry, LogId, Vote};
use serde::{Serialize, de::DeserializeOwned};

/// A typed table in sled. `PREFIX` separates the tables.
pub trait Table {
    /// The first byte of all keys in the table.
    const PREFIX: u8;
    /// Its name for messages.
    const NAME: &'static str;
    type Key: TableKey;
    type Value: Serialize + DeserializeOwned;
}

/// A key whose encoded form has the same order.
pub trait TableKey: Sized + Copy {
    /// Encodes the key. The length is the same for all keys of a type.
    fn to_bytes(self) -> Vec<u8>;
    /// Decodes the key. None if the length is wrong.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

macro_rules! table {
    ($(#[$doc:meta])* $name:ident, $prefix:literal, $key:ty => $value:ty) => {
        $(#[$doc])*
        pub enum $name {}

        impl Table for $name {
            const PREFIX: u8 = $prefix;
            const NAME: &'static str = stringify!($name);
            type Key = $key;
            type Value = $value;
        }
    };
}

// All tables. A prefix is never reused.
table!(/// Raft's log, by index.
    Log, 1, u64 => Entry);
table!(/// Raft's vote.
    Votes, 2, () => Vote);
table!(/// How far the log was known to be committed. May lag.
    Committed, 3, () => LogId);
table!(/// Envelopes.
    Contents, 4, ContentKey => Envelope);

impl TableKey for () {
    fn to_bytes(self) -> Vec<u8> {
        Vec::new()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.is_empty().then_some(())
    }
}

impl TableKey for u64 {
    fn to_bytes(self) -> Vec<u8> {
        self.to_be_bytes().to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::from_be_bytes(bytes.try_into().ok()?))
    }
}

impl TableKey for ContentKey {
    fn to_bytes(self) -> Vec<u8> {
        [&self.object.0.to_be_bytes()[..], &self.version.0.to_be_bytes(), &self.generation.0.to_be_bytes()]
            .concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (object, rest) = bytes.split_first_chunk()?;
        let (version, rest) = rest.split_first_chunk()?;
        Some(Self {
            object: ObjectId(u64::from_be_bytes(*object)),
            version: Version(u32::from_be_bytes(*version)),
            generation: Generation(u32::from_be_bytes(rest.try_into().ok()?)),
        })
    }
}

/// Version of the record format. It also changes with the format of the commands in the log.
pub const FRAME_VERSION: u8 = 3;
/// Version, CRC32 and length, before the first part of a record.
const HEADER_BYTES: usize = 9;
/// The number of the part, after the key.
pub const PART_BYTES: usize = 2;

/// A record as stored in sled: values of at most `VALUE_MAX_BYTES`, in order.
#[derive(Debug, PartialEq, Eq)]
pub struct Record {
    pub values: Vec<(Vec<u8>, Vec<u8>)>,
    /// The length of all values.
    pub bytes: usize,
}

/// Encodes a value with its header, and splits it into parts.
pub fn record<S: Table>(key: S::Key, value: &S::Value) -> Result<Record, String> {
    let body = codec::encode(value).map_err(|e| e.to_string())?;
    let framed = framed::<S>(key, &body)?;
    let key = key_prefix::<S>(key);
    let part = |(number, bytes): (usize, &[u8])| {
        let number = u16::try_from(number).expect("RECORD_MAX_BYTES / VALUE_MAX_BYTES fits 16 bits");
        ([&key[..], &number.to_be_bytes()].concat(), bytes.to_vec())
    };
    let values = framed.chunks(VALUE_MAX_BYTES).enumerate().map(part).collect();
    Ok(Record { values, bytes: framed.len() })
}

/// Version, CRC32 over key and body, length, body.
pub fn framed<S: Table>(key: S::Key, body: &[u8]) -> Result<Vec<u8>, String> {
    let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= RECORD_MAX_BYTES);
    let length = length.ok_or_else(|| format!("{} bytes are more than {RECORD_MAX_BYTES}", body.len()))?;
    let mut framed = Vec::with_capacity(HEADER_BYTES + body.len());
    framed.push(FRAME_VERSION);
    framed.extend(checksum(&key_prefix::<S>(key), body).to_be_bytes());
    framed.extend(length.to_be_bytes());
    framed.extend(body);
    Ok(framed)
}

const _: () = assert!((RECORD_MAX_BYTES + HEADER_BYTES) / VALUE_MAX_BYTES < u16::MAX as usize);

/// Decodes a record from its parts (number, value). The error describes the damage.
pub fn value<S: Table>(key: S::Key, parts: &[(u16, &[u8])]) -> Result<S::Value, String> {
    let mut framed = Vec::new();
    for (expected, (number, bytes)) in parts.iter().enumerate() {
        if usize::from(*number) != expected {
            return Err(format!("part {expected} is missing"));
        }
        framed.extend_from_slice(bytes);
    }
    let (header, rest) = framed.split_first_chunk::<HEADER_BYTES>().ok_or("it has no header")?;
    let [version, c0, c1, c2, c3, l0, l1, l2, l3] = *header;
    if version != FRAME_VERSION {
        return Err(format!("its version {version} is not {FRAME_VERSION}"));
    }
    let length = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
    let body = rest.get(..length).ok_or_else(|| format!("it has {} of {length} bytes", rest.len()))?;
    if checksum(&key_prefix::<S>(key), body) != u32::from_be_bytes([c0, c1, c2, c3]) {
        return Err("its checksum differs".into());
    }
    codec::decode(body, RECORD_MAX_BYTES).map_err(|e| e.to_string())
}

/// The common beginning of the keys of a record's parts.
pub fn key_prefix<S: Table>(key: S::Key) -> Vec<u8> {
    let mut bytes = vec![S::PREFIX];
    bytes.extend(key.to_bytes());
    bytes
}

/// Decodes a key of sled into the record's key and the number of the part.
pub fn parse_key<S: Table>(bytes: &[u8]) -> Option<(S::Key, u16)> {
    let key = bytes.strip_prefix(&[S::PREFIX])?;
    let (key, part) = key.split_at_checked(key.len().checked_sub(PART_BYTES)?)?;
    Some((S::Key::from_bytes(key)?, u16::from_be_bytes(part.try_into().ok()?)))
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_state::Command;
    use keyraft_state::domain::MemberId;
    use keyraft_state::raft::TypeConfig;
    use openraft::testing::common::log_id;

    const KEY: ContentKey =
        ContentKey { object: ObjectId(0x0102), version: Version(3), generation: Generation(4) };

    fn envelope(len: usize) -> Envelope {
        Envelope { nonce: [7; 12], sealed: (0..len).map(|i| i as u8).collect() }
    }

    fn parts(record: &Record) -> Vec<(u16, &[u8])> {
        record
            .values
            .iter()
            .map(|(key, bytes)| (parse_key::<Contents>(key).expect("a key of this table").1, &bytes[..]))
            .collect()
    }

    fn hex(record: Result<Record, String>) -> String {
        let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        let values = record.expect("encodes").values;
        values.iter().map(|(k, v)| format!("{} = {}", hex(k), hex(v))).collect::<Vec<_>>().join(", ")
    }

    /// The format of existing stores. If a line changes, the format needs a new version.
    #[test]
    fn golden_bytes() {
        let entry = |payload| Entry { log_id: log_id::<TypeConfig>(5, 2, 9), payload };
        let blank = entry(openraft::EntryPayload::Blank);
        let command = Command::RemoveMember { member: MemberId(3) };
        let normal = entry(openraft::EntryPayload::Normal(command));
        let actual = [
            hex(record::<Log>(9, &blank)),
            hex(record::<Log>(9, &normal)),
            hex(record::<Votes>((), &Vote::new_committed(5, 2))),
            hex(record::<Committed>((), &log_id::<TypeConfig>(5, 2, 9))),
            hex(record::<Contents>(KEY, &envelope(3))),
        ];
        let expected = [
            "0100000000000000090000 = 03b047e3b10000000401050900",
            "0100000000000000090000 = 0379a3700a00000006010509010403",
            "020000 = 03b247e109000000050105010201",
            "030000 = 033698562400000003010509",
            "04000000000000010200000003000000040000 = 033d773c2e000000110107070707070707070707070703000102",
        ];
        assert_eq!(actual.join("\n"), expected.join("\n"));
    }

    #[test]
    fn records_of_all_sizes_around_a_part_round_trip() {
        for len in (4000..4200).chain(8100..8300).chain([0, 1, 100_000]) {
            let record = record::<Contents>(KEY, &envelope(len)).expect("encodes");
            assert!(record.values.iter().all(|(_, v)| v.len() <= VALUE_MAX_BYTES));
            assert_eq!(value::<Contents>(KEY, &parts(&record)), Ok(envelope(len)));
        }
    }

    #[test]
    fn damaged_records_are_detected() {
        let record = record::<Contents>(KEY, &envelope(9000)).expect("encodes");
        let complete = parts(&record);
        assert!(value::<Contents>(KEY, &complete[..2]).expect_err("cut").contains("bytes"));
        assert!(value::<Contents>(KEY, &complete[1..]).expect_err("no head").contains("part 0"));
        assert!(value::<Contents>(KEY, &[]).expect_err("nothing").contains("header"));
        let other = ContentKey { object: ObjectId(1), ..KEY };
        assert!(value::<Contents>(other, &complete).expect_err("moved").contains("checksum"));
        for at in [9, 5000 - VALUE_MAX_BYTES] {
            for part in 0..complete.len() {
                let mut bytes = complete[part].1.to_vec();
                let at = at % bytes.len();
                bytes[at] ^= 0x10;
                let mut damaged = complete.clone();
                damaged[part].1 = &bytes;
                assert!(value::<Contents>(KEY, &damaged).is_err(), "part {part} byte {at}");
            }
        }
    }

    #[test]
    fn store_keys_sort_numerically() {
        let mut keys = [255u64, 256, 1, u64::MAX, 0].map(key_prefix::<Log>);
        keys.sort();
        assert_eq!(keys, [0, 1, 255, 256, u64::MAX].map(key_prefix::<Log>));
        assert_eq!(ContentKey::from_bytes(&KEY.to_bytes()), Some(KEY));
        assert_eq!(ContentKey::from_bytes(&KEY.to_bytes()[1..]), None);
    }
}
