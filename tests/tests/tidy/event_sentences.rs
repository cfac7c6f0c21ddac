//! The dashboard shows every event of the source code as a sentence without internal names.

use super::source::{assert_none, production};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_node::status::dashboard::sentence::sentence;
use keyraft_protocol::{EventLevel, LoggedEvent};

fn shown(event: Event, message: &str, fields: &str) -> String {
    let (code, message, fields) = (event.code().into(), message.into(), fields.into());
    sentence(MemberId(1), &LoggedEvent { at: UnixMillis(0), code, level: EventLevel::Info, message, fields })
}

#[test]
fn every_event_is_a_sentence() {
    let (mut problems, mut count) = (Vec::new(), 0);
    for (path, code) in production(&["engine/", "storage/", "node/"]) {
        for call in code.split("code = Event::").skip(1) {
            let event = Event::ALL.iter().find(|event| call.starts_with(&format!("{}.", event.name())));
            let mut parts = call.split('"');
            let (arguments, message) = (parts.next().expect(&path), parts.next().expect(&path));
            // A field with `?` is printed with the names of its types.
            let dumps = arguments.split(',').filter(|field| field.contains('?'));
            let names = dumps.filter_map(|field| field.trim().trim_start_matches('?').split(' ').next());
            let fields: Vec<String> = names.map(|name| format!("{name}=Internal(7)")).collect();
            let message: String =
                message.split(['{', '}']).step_by(2).collect::<Vec<_>>().join("some other words");
            let text = shown(*event.expect(&path), &message, &fields.join(" "));
            let is_internal = ["Internal", "::", "panick", "KR1", "`"].iter().any(|name| text.contains(name));
            if is_internal || text.split(' ').count() < 3 || !text.ends_with('.') {
                problems.push(format!("{path}: {text}"));
            }
            count += 1;
        }
    }
    assert!(count > 100, "only {count} events were found");
    assert_none(&problems, "reword these, or list them in node/src/status/dashboard/sentence.rs:");
}

#[test]
fn fields_become_words() {
    for (event, fields, expected) in [
        (
            Event::JoinedInSync,
            "command=ReachInSync m4 #149",
            "m4 has joined the in-sync set, and serves keys.",
        ),
        (
            Event::LeftInSync,
            "command=LeaveInSync m2 (no answer)",
            "m2 has left the in-sync set. Reason: no answer.",
        ),
        (
            Event::ConnectionRefused,
            "member=None from=192.0.2.1:4711 why=too old",
            "It happened (from 192.0.2.1). Reason: too old.",
        ),
        (Event::TokenNotProved, "member=Some(m2) caller=Member { id: 2 }", "It happened (member m2)."),
        (Event::MemberReady, "member=m1 socket=/run/s", "The member is ready, and its socket answers."),
    ] {
        assert_eq!(shown(event, "it happened", fields), expected);
    }
}
