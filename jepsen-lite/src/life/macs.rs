//! A MAC in parts that stays open across other steps. Whether it continues at its member or is replayed at another one,
//! it has to equal the MAC of one call.

use super::operator::{Check, Checked, Life, OpenMac};
use super::site::block_on;
use super::state::{Key, Permissions, Place};
use cryptoki_sys::CKM_AES_CMAC;
use keyraft_client::objects::ObjectClient;
use keyraft_client::stream::Stream;
use keyraft_core::domain::{Mechanism, ObjectId, UseKind};
use keyraft_core::limits::REPLAY_MAX_BYTES;
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::Requests;
use keyraft_protocol::{ApiError, FailureKind, SecretBytes};

/// The token gets the first part at once, and the second one after its acknowledgement.
const FIRST_PARTS: [&[u8]; 2] = [b"the first part, ", b"the second one, "];
const LAST_PART: &[u8] = b"and the last";

type Objects<'a> = ObjectClient<Requests<'a>>;

async fn open_partition<'a>(member: Requests<'a>, partition: &str) -> Result<Objects<'a>, CommandError> {
    let partition = partition.parse().map_err(CommandError::unexpected)?;
    Ok(member.objects()?.in_partition_named(&partition).await?)
}

/// Returns the stream, and the MAC that it has to end with.
async fn begin(objects: &Objects<'_>, key: ObjectId) -> Result<(Stream, Vec<u8>), ApiError> {
    let mechanism = Mechanism::plain(CKM_AES_CMAC);
    let mut stream = Stream::new(UseKind::Sign, &mechanism, REPLAY_MAX_BYTES);
    let sender = objects.step_sender(key, mechanism.clone());
    let whole = SecretBytes([&FIRST_PARTS.concat(), LAST_PART].concat().into());
    let (expected, _) = objects.use_key(key, UseKind::Sign, mechanism, whole).await?;
    for part in FIRST_PARTS {
        stream.update(&sender, part, &mut Vec::new()).await?;
    }
    Ok((stream, expected.0.to_vec()))
}

async fn finish(objects: &Objects<'_>, key: ObjectId, mut stream: Stream) -> Result<Vec<u8>, ApiError> {
    let (sender, mut mac) = (objects.step_sender(key, Mechanism::plain(CKM_AES_CMAC)), Vec::new());
    let mut result = stream.update(&sender, LAST_PART, &mut mac).await;
    if result.is_ok() {
        result = stream.finish(&sender, UseKind::Sign, &mut mac).await;
    }
    stream.close(&sender).await;
    Ok(result.map(|()| mac)?)
}

/// On a busy machine, a step can time out twice, which ends the stream. A member can also miss heartbeats.
fn may_be_too_slow(error: &ApiError) -> bool {
    use FailureKind::{Busy, Deadline, MemberLost, NoQuorum, NotInSync};
    error.is_stream_lost() || matches!(error.kind, Busy | Deadline | MemberLost | NoQuorum | NotInSync)
}

impl Life<'_> {
    /// Finishes the open MAC, and begins one with the key at this place.
    pub fn next_mac(&mut self, at: usize, place: &Place) -> Checked {
        if self.certain_keys(at).is_none() {
            self.pause(self.patience(1))?;
            self.check()?;
        }
        let Some(keys) = self.certain_keys(at) else { return Ok(()) };
        let (socket, handles) = (self.site.socket(at), self.confirmed[&at].handles.clone());
        let member = Requests::new(&socket, self.patience(3));
        if let Some(OpenMac { stream, object, value, partition, expected }) = self.mac.take()
            && let Some(objects) = self.partition_for_mac(member, &partition)
        {
            let exists = handles.get(&object) == Some(&value)
                && keys.iter().any(|key| key.value == value && key.place.partition == partition);
            match (block_on(self.site, finish(&objects, object, stream)), exists) {
                (Ok(mac), true) if mac == expected => self.count("MACs finished"),
                (Err(error), false) if error.is_not_found() => self.count("MACs without their key"),
                (Err(error), _) if may_be_too_slow(&error) => self.count("MACs given up"),
                (result, exists) => {
                    let key = if exists { "existing" } else { "missing" };
                    return Check::Effects.fails(format!(
                        "the MAC {expected:?} with the {key} key of value {value} ends as {result:?}"
                    ));
                }
            }
        }
        let signs = |key: &&Key| key.place == *place && key.permits == Permissions::USUAL;
        let Some(key) = keys.iter().find(signs) else { return Ok(()) };
        let Some((&object, &value)) = handles.iter().find(|(_, value)| **value == key.value) else {
            return Ok(());
        };
        let partition = place.partition.clone();
        let Some(objects) = self.partition_for_mac(member, &partition) else { return Ok(()) };
        match block_on(self.site, begin(&objects, object)) {
            Ok((stream, expected)) => self.mac = Some(OpenMac { stream, object, value, partition, expected }),
            Err(error) if may_be_too_slow(&error) => self.count("MACs given up"),
            Err(error) => return Check::Effects.fails(format!("no MAC begins with {place}: {error}")),
        }
        Ok(())
    }

    /// Another step may have deleted the partition.
    fn partition_for_mac<'a>(&mut self, member: Requests<'a>, partition: &str) -> Option<Objects<'a>> {
        let objects = block_on(self.site, open_partition(member, partition));
        objects.inspect_err(|_| self.count("MACs without their partition")).ok()
    }
}
