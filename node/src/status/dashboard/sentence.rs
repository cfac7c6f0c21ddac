//! Turns a log line into a sentence for the page, and explains its event. It needs only the line's text, so it
//! also works for members of other releases. Pure.

use std::net::SocketAddr;

use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_protocol::LoggedEvent;
use serde_json::{Value, json};

/// Their messages are for developers, so the page has the words of docs/reference/events.md.
const REWORDED: &[Event] = &[
    Event::CaughtUp,
    Event::ConnectFailed,
    Event::HandlerPanicked,
    Event::JoinedInSync,
    Event::JoiningInSync,
    Event::LeftInSync,
    Event::LogMemberAdded,
    Event::LogMemberRemoved,
    Event::LogWriterFailed,
    Event::MemberReady,
    Event::MemberStopping,
    Event::MetricsServed,
    Event::UnfinishedTokenNotRemoved,
];
/// Their causes are dumps of the program's data.
const WITHOUT_CAUSE: &[Event] = &[Event::BackgroundTaskFailed, Event::RaftStopFailed];
/// The fields that say why.
const CAUSES: &[&str] = &["error", "failure", "reason", "why"];
/// The fields that an operator understands. All others are only in the log.
const DETAILS: &[&str] = &[
    "address",
    "algorithm",
    "client",
    "count",
    "dir",
    "domains",
    "epoch",
    "file",
    "from",
    "generation",
    "holder",
    "import_failures",
    "label",
    "level",
    "mechanism",
    "member",
    "name",
    "object",
    "objects",
    "operator",
    "partition",
    "role",
    "to",
];

/// A log line for the page.
#[derive(Debug, PartialEq, Eq)]
pub struct Sentence {
    /// The member that it is about, such as `m2`. That is its author, unless it names another.
    pub subject: String,
    /// It has no internal names, and means the same whoever has logged it.
    pub text: String,
}

/// What the member `author` has logged.
pub fn sentence(author: MemberId, event: &LoggedEvent) -> Sentence {
    let is_in = |events: &[Event]| events.iter().any(|listed| listed.code() == event.code);
    let text = summary(&event.code).filter(|_| is_in(REWORDED)).unwrap_or_else(|| event.message.clone());
    let (mut subject, mut details, mut cause) = (None, Vec::new(), None);
    for (name, value) in fields(&event.fields) {
        match name {
            // A change of the in-sync set, such as `LeaveInSync m2 (unreachable)`.
            "command" => {
                subject = value.split(' ').nth(1).map(String::from);
                cause = value.split_once('(').and_then(|(_, why)| why.strip_suffix(')')).map(String::from);
            }
            // The member that a refused caller only claims to be is logged as `Some(m2)`.
            "member" | "primary" if !value.contains('(') && value != "None" => subject = Some(value),
            "to" if is_in(&[Event::ConnectFailed]) => subject = Some(value),
            _ if CAUSES.contains(&name) && !is_in(WITHOUT_CAUSE) => cause = Some(value),
            _ => details.extend(detail(name, value, is_in(&[Event::MemberMoved]))),
        }
    }
    let author = author.to_string();
    let subject = subject.unwrap_or_else(|| author.clone());
    let mut text = with_ids(text.trim_end_matches('.'), &author, &subject);
    // Ids and the names of settings keep their spelling.
    if text.split([' ', ':']).next().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()))
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    let details = if details.is_empty() { String::new() } else { format!(" ({})", details.join(", ")) };
    let cause = cause.map(|why| format!(" Reason: {}.", why.trim_end_matches('.'))).unwrap_or_default();
    Sentence { subject, text: format!("{text}{details}.{cause}") }
}

/// A log belongs to one member, and the page to all. So "this member" and "a member" become ids.
fn with_ids(text: &str, author: &str, subject: &str) -> String {
    let mut text = text.replace("This member", author).replace("this member", author);
    if let Some(start) = ["The member", "the member"].into_iter().find(|start| text.starts_with(start)) {
        text = text.replacen(start, author, 1);
    }
    let is_named = text.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word == subject);
    let unnamed =
        ["A member", "a member", "a voter", "another member"].into_iter().find(|words| text.contains(words));
    match unnamed {
        Some(words) if !is_named && subject != author => text.replacen(words, subject, 1),
        _ => text,
    }
}

/// A field in words, if an operator understands it.
fn detail(name: &str, value: String, keeps_port: bool) -> Option<String> {
    let value = match name {
        "member" | "objects" | "domains" => without_type_names(&value),
        // A caller's port differs each time, which would hide that the event repeats.
        "from" if !keeps_port => value.parse::<SocketAddr>().map_or(value, |from| from.ip().to_string()),
        _ => value,
    };
    let words = if name == "dir" { "in".into() } else { name.replace('_', " ") };
    (DETAILS.contains(&name) && !value.is_empty()).then(|| format!("{words} {value}"))
}

/// Splits `name=value` pairs whose values may contain spaces.
fn fields(text: &str) -> Vec<(&str, String)> {
    let is_name =
        |name: &str| !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'_'));
    let mut fields: Vec<(&str, String)> = Vec::new();
    for word in text.split(' ') {
        if let Some((name, value)) = word.split_once('=').filter(|(name, _)| is_name(name)) {
            fields.push((name, value.into()));
        } else if let Some((_, value)) = fields.last_mut() {
            value.extend([" ", word]);
        }
    }
    fields
}

/// `m2` for `Some(m2)`, and `7, 8` for `[ObjectId(7), ObjectId(8)]`.
fn without_type_names(value: &str) -> String {
    let items = value.split(", ").filter(|item| *item != "None").filter_map(|item| item.rsplit('(').next());
    items.map(|item| item.trim_matches(['[', ']', '{', '}', ')', '"'])).collect::<Vec<_>>().join(", ")
}

// The explanation of an event is its row in docs/reference/events.md.

const EVENTS: &str = include_str!("../../../../docs/reference/events.md");

/// Its texts have code between backquotes. None for an unknown code.
pub(super) fn explanation(code: &str) -> Option<Value> {
    let [code, name, meaning, remedy] = row(code)?;
    Some(
        json!({"code": code, "name": name, "meaning": name_documents(meaning), "remedy": name_documents(remedy)}),
    )
}

/// The first sentence of an event's meaning, without its full stop.
fn summary(code: &str) -> Option<String> {
    let [_, _, meaning, _] = row(code)?;
    Some(meaning.split(". ").next()?.trim_end_matches('.').replace('`', ""))
}

fn row(code: &str) -> Option<[&'static str; 4]> {
    let start = format!("| {code} |");
    let line = EVENTS.lines().find(|line| line.starts_with("| KR") && line.starts_with(&start))?;
    line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>().try_into().ok()
}

/// Replaces links by the names of their documents, which the dashboard does not serve.
fn name_documents(text: &str) -> String {
    let link = text.split_once('[').and_then(|(before, rest)| {
        let (title, rest) = rest.split_once("](")?;
        let (target, after) = rest.split_once(')')?;
        let path = target.strip_prefix("../").map_or_else(|| format!("reference/{target}"), String::from);
        Some(format!("{before}{title} (docs/{path}){}", name_documents(after)))
    });
    link.unwrap_or_else(|| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_has_an_explanation_without_links() {
        for event in Event::ALL {
            let shown = explanation(event.code()).unwrap_or_else(|| panic!("{event:?} has no explanation"));
            assert!(shown["name"] == event.name() && !shown.to_string().contains("]("), "{shown}");
        }
        assert_eq!(explanation("KR0000"), None);
        assert_eq!(
            name_documents("See [Sites](../how-to/sites.md) & [Setup](setup.md)."),
            "See Sites (docs/how-to/sites.md) & Setup (docs/reference/setup.md)."
        );
    }
}
