//! A slot for a single member: whether its token is present, and its label.

use crate::config::{GroupConfig, MemberConfig};
use crate::group_client::{BlockingGroupClient, GroupCallError};
use keyraft_client::clock::Clock;
use keyraft_client::health::CallClass;
use keyraft_client::protocol::{SlotCall, SlotInfo};
use keyraft_client::session::Reply;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Timeout of the check whether a member is running.
const PRESENCE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the result is reused, because programs check the presence several times in a row.
const PRESENCE_LIFE: Duration = Duration::from_secs(1);
/// Length of the label in CK_TOKEN_INFO, bytes.
const LABEL_BYTES: usize = 32;

/// The additional state of a member's own slot.
pub(crate) struct MemberSlot {
    address: String,
    presence_client: BlockingGroupClient,
    /// The last information that the member returned.
    last_info: Mutex<Option<SlotInfo>>,
    last_check: Mutex<Option<(Instant, bool)>>,
    reported_presence: Mutex<Option<bool>>,
}

impl MemberSlot {
    pub fn new(config: &MemberConfig) -> Self {
        let presence_config = GroupConfig { timeout: PRESENCE_TIMEOUT, ..config.group.clone() };
        Self {
            address: config.address.clone(),
            presence_client: BlockingGroupClient::new(&presence_config),
            last_info: Mutex::default(),
            last_check: Mutex::default(),
            reported_presence: Mutex::default(),
        }
    }

    /// True if the member answers, even with an error. `info` requests its information.
    pub fn is_present(&self, info: SlotCall) -> bool {
        let last_check = *self.last_check.lock();
        if let Some((at, present)) = last_check
            && Clock.now().saturating_duration_since(at) < PRESENCE_LIFE
        {
            return present;
        }
        // Does not wait for a member that is not running, because programs check all slots one after another.
        let answer = self.presence_client.call_once(info, CallClass::Quick);
        let present = !matches!(answer, Err(GroupCallError::Unreachable));
        if let Ok(Ok(info)) = answer.map(Reply::info) {
            *self.last_info.lock() = Some(info);
        }
        *self.last_check.lock() = Some((Clock.now(), present));
        self.reported_presence.lock().get_or_insert(present);
        present
    }

    /// Closes the idle connections that a forked child has inherited.
    pub fn close_idle_in_child(&self) {
        self.presence_client.close_idle_in_child();
    }

    /// True if the result differs from the last one.
    pub fn presence_changed(&self, present: bool) -> bool {
        self.reported_presence.lock().replace(present).is_some_and(|before| before != present)
    }

    /// The group and the member, or the member's address if it never answered.
    pub fn description(&self) -> String {
        let last_info = self.last_info.lock();
        match last_info.as_ref().and_then(|info| Some((&info.label, info.member.as_ref()?))) {
            Some((label, (member, name))) => format!("keyraft {label}, member {member} ({name})"),
            None => format!("keyraft member at {}", self.address),
        }
    }
}

/// The token's label: that of the group, a separator, and the complete name of the member.
pub(crate) fn label(info: &SlotInfo) -> String {
    let Some((_, name)) = &info.member else { return info.label.clone() };
    let mut end = info.label.len().min(LABEL_BYTES.saturating_sub(name.len() + 1));
    while !info.label.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}/{name}", &info.label[..end])
}

/// The token's serial number: the group's id, or ten digits of it followed by the member's number, which
/// distinguishes it from every group.
pub(crate) fn serial(info: &SlotInfo) -> String {
    let group = info.group.to_string();
    match &info.member {
        None => group,
        Some((member, _)) => format!("{}m{:05}", &group[..10], member.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_client::domain::{GroupId, LogIndex, MemberId};
    use keyraft_client::protocol::PinState;

    fn info(label: &str, member: Option<(u64, &str)>) -> SlotInfo {
        let pin = PinState { set: true, tries: 0, tries_max: 10 };
        SlotInfo {
            group: GroupId([0xab; 8]),
            label: label.into(),
            applied: LogIndex(1),
            mechanisms: Vec::new(),
            fences: false,
            login: keyraft_client::domain::LoginMethod::Pin,
            user_pin: pin,
            so_pin: pin,
            member: member.map(|(id, name)| (MemberId(id), name.into())),
        }
    }

    #[test]
    fn member_tokens_have_unique_labels_and_serial_numbers() {
        let group = info("payments", None);
        assert_eq!((label(&group).as_str(), serial(&group).as_str()), ("payments", "abababababababab"));
        let (two, three) = (info("payments", Some((2, "b"))), info("payments", Some((3, "c"))));
        assert_eq!((label(&two).as_str(), serial(&two).as_str()), ("payments/b", "abababababm00002"));
        assert_ne!(serial(&two), serial(&three));
        let long = info("a label that takes the whole of it", Some((4, "frankfurt-2")));
        assert_eq!(label(&long), "a label that takes t/frankfurt-2");
        assert_eq!(label(&long).len(), LABEL_BYTES);
    }
}
