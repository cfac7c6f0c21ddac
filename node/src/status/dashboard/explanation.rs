//! The page that explains an event. Its text is the event's row in docs/reference/events.md. Pure.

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
    use keyraft_core::events::Event;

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
            html("Run `a <b>` (KR1001, KR13xx). See [Sites](../how-to/sites.md) & [Scrub](scrub.md)."),
            "Run <code>a &lt;b&gt;</code> (<a href=\"KR1001\">KR1001</a>, KR13xx). See Sites (docs/how-to/sites.md) \
             &amp; Scrub (docs/reference/scrub.md)."
        );
    }
}
