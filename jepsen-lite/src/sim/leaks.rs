//! Searches for plaintext keys in everything that simulated members write and send. A client's request to
//! import a key contains it, on its way to a member and from there to the primary. Between real members, TLS
//! encrypts these requests. Nothing else may contain a key.
//!
//! The result contains the number of messages and writes, because the length of certificates does not depend
//! on the seed.

use super::shared::{MachineIndex, OUTSIDE, lock};
use crate::history::Event;
use crate::leaks::{contains_mark, search_files};
use crate::limits;
use crate::workload::MARK_BYTES;
use keyraft_core::codec::decode;
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_protocol::{ClientRequest, CreateMethod, MemberRequest, Request, SlotRequest};
use std::path::Path;
use std::sync::Mutex;

/// The state of the search.
#[derive(Debug, derive_new::new)]
pub struct PlaintextSearch {
    mark: [u8; MARK_BYTES],
    #[new(default)]
    state: Mutex<SearchState>,
}

#[derive(Debug, Default)]
struct SearchState {
    writes: usize,
    messages: usize,
    /// The first [`limits::LEAKS_MAX`] plaintext keys.
    leaks: Vec<String>,
}

impl SearchState {
    fn add_leak(&mut self, location: String) {
        if self.leaks.len() < limits::LEAKS_MAX {
            self.leaks.push(location);
        }
    }
}

fn machine_name(machine: MachineIndex) -> String {
    if machine == OUTSIDE { "a client".into() } else { format!("member {machine}") }
}

impl PlaintextSearch {
    /// Checks data that a member writes to its disk.
    pub fn check_write(&self, machine: MachineIndex, bytes: &[u8]) {
        let mut state = lock(&self.state);
        state.writes += 1;
        if contains_mark(bytes, &self.mark) {
            state.add_leak(format!("the disk of member {machine}"));
        }
    }

    /// Checks a request.
    pub fn check_request(&self, from: MachineIndex, to: MachineIndex, request: &[u8]) {
        let mut state = lock(&self.state);
        state.messages += 1;
        if contains_mark(request, &self.mark) && !is_key_import(request) {
            state.add_leak(format!("a request of {} to {}", machine_name(from), machine_name(to)));
        }
    }

    /// Checks an answer.
    pub fn check_answer(&self, from: MachineIndex, to: MachineIndex, answer: &[u8]) {
        let mut state = lock(&self.state);
        state.messages += 1;
        if contains_mark(answer, &self.mark) {
            state.add_leak(format!("an answer of {} to {}", machine_name(from), machine_name(to)));
        }
    }

    /// Searches the members' directories as well, and returns the result.
    pub fn finish(&self, folders: &Path) -> Result<Event, String> {
        let files = search_files(folders, self.mark)?;
        let state = lock(&self.state);
        let shown = files.leaks.iter().map(|path| path.strip_prefix(folders).unwrap_or(path));
        let mut shown: Vec<String> = shown.map(|path| path.display().to_string()).collect();
        shown.sort();
        let leaks = state.leaks.iter().cloned().chain(shown).collect();
        Ok(Event::InClear { disk: state.writes, wire: state.messages, leaks })
    }
}

/// True for a client's request to import a key, even if another member forwards it.
fn is_key_import(request: &[u8]) -> bool {
    let request = match decode::<Request>(request, FRAME_MAX_BYTES) {
        Ok(Request::Client(request)) => request,
        Ok(
            Request::Member(MemberRequest::Forward(request))
            | Request::Process(keyraft_protocol::ProcessRequest::Call(_, MemberRequest::Forward(request))),
        ) => *request,
        _ => return false,
    };
    let request = match request {
        ClientRequest::Slot(call) => call.request,
        ClientRequest::Operator(call) => call.request,
        _ => return false,
    };
    matches!(&request, SlotRequest::Create { by, .. } if matches!(**by, CreateMethod::Create { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{mark, value_of};
    use keyraft_core::codec::encode;
    use keyraft_core::domain::{
        AttributeType, AttributeValue, Attributes, ClientId, ContentKey, Envelope, Generation, LogIndex,
        ObjectId, RequestId, Version,
    };
    use keyraft_engine::raft::model_disk::ModelDisk;
    use keyraft_protocol::{Change, Persistence, RaftCall, SlotCall};
    use std::sync::Arc;

    fn leaks(search: &PlaintextSearch) -> Vec<String> {
        let dir = tempfile::tempdir().expect("creates a directory");
        let inner = dir.path().join("m0-0");
        std::fs::create_dir_all(&inner).expect("creates directories");
        std::fs::write(inner.join("identity"), value_of(7, "v2.2")).expect("writes");
        let Ok(Event::InClear { leaks, .. }) = search.finish(dir.path()) else { panic!("has no result") };
        leaks
    }

    #[test]
    fn planted_key_is_found_wherever_a_member_stores_it() {
        let search = Arc::new(PlaintextSearch::new(mark(7)));
        let (disk, observer) = (ModelDisk::default(), search.clone());
        disk.set_write_observer(Arc::new(move |bytes| observer.check_write(1, bytes)));
        let key = ContentKey { object: ObjectId(1), version: Version(1), generation: Generation(1) };
        let content = |of: u64| Envelope { nonce: [0; 12], sealed: value_of(of, "v3.1").to_vec() };
        disk.store().put_contents(&[(key, content(8))]).expect("is written");
        assert_eq!(leaks(&search), ["m0-0/identity"], "the mark of another run is ignored");
        disk.store().put_contents(&[(key, content(7))]).expect("is written");
        disk.store().retain_contents(&|_| false).expect("is deleted again");
        assert_eq!(leaks(&search), ["the disk of member 1", "m0-0/identity"]);
    }

    #[test]
    fn planted_key_is_found_in_traffic_except_in_its_create() {
        let search = PlaintextSearch::new(mark(7));
        let value = value_of(7, "v3.1").to_vec();
        let by = CreateMethod::Create {
            template: Attributes::from([(AttributeType::VALUE, AttributeValue::Bytes(value.clone()))]),
        };
        let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: 1 };
        let make = || SlotRequest::Create {
            change: Change { request, watermark: 1 },
            keep: Persistence::Replicated,
            by: Box::new(by.clone()),
        };
        let call = |request| ClientRequest::Slot(Box::new(SlotCall { tries: 1, ..SlotCall::new(request) }));
        let bytes = |request: &Request| encode(request).expect("is encoded");
        search.check_request(OUTSIDE, 0, &bytes(&Request::Client(call(make()))));
        search.check_request(0, 1, &bytes(&Request::Member(MemberRequest::Forward(Box::new(call(make()))))));
        assert_eq!(leaks(&search), ["m0-0/identity"], "the client's own request");
        let raft = MemberRequest::Raft { call: RaftCall::Append, body: value.clone() };
        search.check_request(0, 1, &bytes(&Request::Member(raft)));
        search.check_answer(1, OUTSIDE, &value);
        assert_eq!(
            leaks(&search),
            ["a request of member 0 to member 1", "an answer of member 1 to a client", "m0-0/identity"]
        );
    }
}
