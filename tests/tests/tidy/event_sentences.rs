//! The dashboard shows every event of the source code as a sentence without internal names.

use super::source::{assert_none, production};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_node::status::dashboard::sentence::{Sentence, sentence};
use keyraft_protocol::{EventLevel, LoggedEvent};

fn shown(event: Event, message: &str, fields: &str) -> Sentence {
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
            let text = shown(*event.expect(&path), &message, &fields.join(" ")).text;
            let is_internal =
                ["Internal", "::", "panick", "KR1", "`", "his member"].iter().any(|name| text.contains(name));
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
fn fields_become_words_and_members_are_named() {
    use Event::*;
    for (event, message, fields, expected) in [
        (
            JoinedInSync,
            "",
            "command=ReachInSync m4 #149",
            "m4: m4 has joined the in-sync set, and serves keys.",
        ),
        (
            LeftInSync,
            "",
            "command=LeaveInSync m2 (no answer)",
            "m2: m2 has left the in-sync set. Reason: no answer.",
        ),
        (
            ConnectionRefused,
            "it happened",
            "member=None from=192.0.2.1:4711 why=too old",
            "m1: It happened (from 192.0.2.1). Reason: too old.",
        ),
        (
            TokenNotProved,
            "it happened",
            "member=Some(m2) caller=Member { id: 2 }",
            "m1: It happened (member m2).",
        ),
        (MemberReady, "", "member=m1 socket=/run/s", "m1: m1 is ready, and its socket answers."),
        (BecamePrimary, "this member is the primary", "member=m1", "m1: m1 is the primary."),
        (PrimaryChanged, "the primary is now m3 ('c')", "primary=m3", "m3: The primary is now m3 ('c')."),
        (
            ConnectFailed,
            "",
            "to=m12 why=refused",
            "m12: m1 cannot connect to m12, and keeps trying. Reason: refused.",
        ),
        (VoterPromoted, "a member is now a voter", "member=m4", "m4: m4 is now a voter."),
        (
            VoterDemoted,
            "a voter is lost: another member votes",
            "member=m4",
            "m4: m4 is lost: another member votes.",
        ),
    ] {
        let Sentence { subject, text } = shown(event, message, fields);
        assert_eq!(format!("{subject}: {text}"), expected);
    }
}
