//! Turns a log line into a sentence for the page, and explains its event. It needs only the line's text, so it
//! also works for members of other releases. Pure.

use std::net::SocketAddr;

use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_protocol::LoggedEvent;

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

/// What the member `author` has logged, as a sentence without internal names.
pub fn sentence(author: MemberId, event: &LoggedEvent) -> String {
    let is_in = |events: &[Event]| events.iter().any(|listed| listed.code() == event.code);
    let mut text = summary(&event.code).filter(|_| is_in(REWORDED)).unwrap_or_else(|| event.message.clone());
    let (mut details, mut cause) = (Vec::new(), None);
    for (name, value) in fields(&event.fields) {
        let value = match name {
            // A change of the in-sync set, such as `LeaveInSync m2 (unreachable)`.
            "command" => {
                text = text.replacen("A member", value.split(' ').nth(1).unwrap_or("A member"), 1);
                cause = value.split_once('(').and_then(|(_, why)| why.strip_suffix(')')).map(String::from);
                continue;
            }
            _ if CAUSES.contains(&name) && !is_in(WITHOUT_CAUSE) => {
                cause = Some(value);
                continue;
            }
            "member" | "objects" | "domains" => without_type_names(&value),
            // A caller's port differs each time, which would hide that the event repeats.
            "from" if !is_in(&[Event::MemberMoved]) => {
                value.parse::<SocketAddr>().map_or(value, |from| from.ip().to_string())
            }
            _ => value,
        };
        let is_known = name == "member" && (value == author.to_string() || text.contains(&value));
        if DETAILS.contains(&name) && !is_known && !value.is_empty() {
            details.push(format!(
                "{} {value}",
                if name == "dir" { "in".into() } else { name.replace('_', " ") }
            ));
        }
    }
    // Ids and the names of settings keep their spelling.
    if text.split([' ', ':']).next().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()))
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    let details = if details.is_empty() { String::new() } else { format!(" ({})", details.join(", ")) };
    let cause = cause.map(|why| format!(" Reason: {}.", why.trim_end_matches('.'))).unwrap_or_default();
    format!("{}{details}.{cause}", text.trim_end_matches('.'))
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

// The page that explains an event. Its text is the event's row in docs/reference/events.md. Pure.

const EVENTS: &str = include_str!("../../../../docs/reference/events.md");

/// None for an unknown code.
pub(super) fn page(code: &str) -> Option<String> {
    let [code, name, meaning, remedy] = row(code)?;
    Some(format!(
        include_str!("page/event.html"),
        code = code,
        name = name,
        meaning = html(meaning),
        remedy = html(remedy)
    ))
}

/// The first sentence of an event's meaning, without its full stop.
pub(super) fn summary(code: &str) -> Option<String> {
    let [_, _, meaning, _] = row(code)?;
    Some(meaning.split(". ").next()?.trim_end_matches('.').replace('`', ""))
}

fn row(code: &str) -> Option<[&'static str; 4]> {
    let start = format!("| {code} |");
    let line = EVENTS.lines().find(|line| line.starts_with("| KR") && line.starts_with(&start))?;
    line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>().try_into().ok()
}

/// Converts the Markdown that the table uses: code and links. Codes of other events become links.
fn html(markdown: &str) -> String {
    let escaped = markdown.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let convert = |(index, part): (usize, &str)| match index % 2 {
        0 => link_events(&name_documents(part)),
        _ => format!("<code>{part}</code>"),
    };
    escaped.split('`').enumerate().map(convert).collect()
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

fn link_events(text: &str) -> String {
    let mut parts = text.split("KR");
    let first = parts.next().unwrap_or_default().to_string();
    parts.fold(first, |html, part| match part.split_at_checked(4) {
        Some((number, rest)) if number.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("{html}<a href=\"KR{number}\">KR{number}</a>{rest}")
        }
        _ => format!("{html}KR{part}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_has_a_page_without_markdown() {
        for event in Event::ALL {
            let page = page(event.code()).unwrap_or_else(|| panic!("{event:?} has no page"));
            assert!(page.contains(event.name()) && !page.contains('`') && !page.contains("]("), "{page}");
        }
        assert_eq!(page("KR0000"), None);
    }

    #[test]
    fn markdown_is_converted_and_escaped() {
        assert_eq!(
            html("Run `a <b>` (KR1001, KR13xx). See [Sites](../how-to/sites.md) & [Setup](setup.md)."),
            "Run <code>a &lt;b&gt;</code> (<a href=\"KR1001\">KR1001</a>, KR13xx). See Sites (docs/how-to/sites.md) \
             &amp; Setup (docs/reference/setup.md)."
        );
    }
}
