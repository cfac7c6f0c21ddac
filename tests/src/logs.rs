//! Waits for lines in the logs of members.

use crate::eventually;
use crate::group::{Group, Member};
use keyraft_core::events::Event;
use keyraft_node::exit::Exit;

/// Waits until one of the members has logged a line that contains all of these texts.
pub async fn wait_logged<'a>(members: impl IntoIterator<Item = &'a Member>, texts: &[&str]) {
    let members: Vec<&Member> = members.into_iter().collect();
    let has_texts = |line: &str| texts.iter().all(|text| line.contains(*text));
    let is_logged = || members.iter().any(|member| member.log().lines().any(has_texts));
    eventually(async || if is_logged() { Ok(()) } else { Err(format!("{texts:?} is not logged")) }).await;
}

/// Waits until this number of other members hold the last record of a member's audit log, which they get within a
/// second. A problem in the log fails the test at once.
pub async fn wait_audit_confirmed(group: &Group, index: usize, holders: usize) {
    eventually(async || {
        let output = group.run(index, &["--json", "audit", "verify"]).await;
        assert_ne!(output.code, i32::from(Exit::CheckFailed.code()), "{}", output.text());
        let result: serde_json::Value = serde_json::from_str(&output.stdout).map_err(|_| output.text())?;
        let current =
            result["held_by"].as_object().expect("a map").values().filter(|seq| **seq == result["last"]);
        if current.count() == holders { Ok(()) } else { Err(output.text()) }
    })
    .await;
}

/// Waits until a member has logged an event with this text.
pub async fn wait_for_event(group: &Group, at: usize, event: Event, text: &str) {
    wait_logged([&group.members[at]], &[event.code(), text]).await;
}
