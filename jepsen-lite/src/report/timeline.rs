//! timeline.html: one row per client with its operations as bars, above them the faults and the states of the
//! members, and the part that is not linearizable. A single file without scripts or external resources.

use super::spans::{self, FaultSpan, MemberState};
use crate::checker::Findings;
use crate::history::{History, Process, Record};
use crate::limits;
use std::fmt::Write as _;

/// Maximum number of drawn operations, which browsers can still display.
const DRAWN_MAX: usize = 30_000;
/// Width of one second, pixels.
const SECOND_PX: f64 = 120.0;
/// Width of the rows' names, pixels.
const NAME_PX: usize = 76;
const ROW_PX: usize = 16;
/// Height of the row with the seconds, pixels.
const TOP_PX: usize = 18;

const STYLE: &str = "body{font:13px \
                     sans-serif;margin:1em}.ok{fill:#6a9}.fail{fill:#bbb}.info{fill:#e94}.bad{fill:#d22}.fault{fill:#c55;opacity:.18}.heal{fill:#cc5;opacity:.18}.primary{fill:#247}.in-sync{fill:#9be}.behind{fill:#ddd}.window{fill:none;stroke:#d22;stroke-width:2}svg \
                     text{font-size:11px}td{padding:0 .7em 0 \
                     0;vertical-align:top}.rows{display:flex}.rows>svg{flex:none}.rows \
                     div{overflow-x:auto}.legend svg{margin:0 .4em 0 1.2em;vertical-align:-2px}";

/// The meaning of the colours, by class.
const LEGEND: [(&str, &str); 9] = [
    ("ok", "answered"),
    ("fail", "failed: it did not happen"),
    ("info", "unknown: it may have happened"),
    ("bad", "not linearizable"),
    ("fault", "fault"),
    ("heal", "healed, until the group has recovered"),
    ("primary", "primary"),
    ("in-sync", "in sync"),
    ("behind", "not in sync"),
];

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn x(time: u64) -> f64 {
    time as f64 / 1e9 * SECOND_PX
}

fn number(record: &Record) -> u64 {
    if let Process::Client(number) = record.process { number } else { 0 }
}

/// The vertical positions of the rows, pixels.
struct Layout {
    fault_rows: usize,
    members: usize,
    clients: u64,
}

impl Layout {
    fn of(history: &History, all: &[Record], bands: &[FaultSpan]) -> Self {
        let config = history.group().map(|group| group.config).unwrap_or_default();
        let processes = all.iter().map(|record| number(record).saturating_add(1)).max().unwrap_or(1);
        let clients = if config.clients > 0 { config.clients as u64 } else { processes };
        Self {
            fault_rows: bands.iter().map(|band| band.row + 1).max().unwrap_or(0),
            members: config.members.min(limits::MEMBERS_MAX),
            clients: clients.min(limits::CLIENTS_MAX as u64),
        }
    }

    fn fault(row: usize) -> usize {
        TOP_PX + row * ROW_PX
    }

    fn member(&self, index: usize) -> usize {
        Self::fault(self.fault_rows) + index * ROW_PX
    }

    fn client(&self, process: u64) -> usize {
        self.member(self.members) + ROW_PX / 2 + usize::try_from(process % self.clients).unwrap_or(0) * ROW_PX
    }

    fn height(&self) -> usize {
        self.client(self.clients - 1) + ROW_PX + 4
    }

    /// The names of the rows, which stay visible while the page is scrolled.
    fn names(&self, page: &mut String) {
        let _ = writeln!(page, "<svg width=\"{NAME_PX}\" height=\"{}\">", self.height());
        let members = (0..self.members).map(|index| (self.member(index), format!("member {index}")));
        let clients = (0..self.clients).map(|client| (self.client(client), format!("client {client}")));
        for (y, name) in members.chain(clients) {
            let _ = writeln!(page, "<text x=\"0\" y=\"{}\">{name}</text>", y + 11);
        }
        page.push_str("</svg>\n");
    }
}

fn rect(page: &mut String, class: &str, (from, to): (u64, u64), (y, height): (usize, usize)) {
    let (at, wide) = (x(from), (x(to) - x(from)).max(0.5));
    let _ = writeln!(
        page,
        "<rect class=\"{class}\" x=\"{at:.1}\" y=\"{y}\" width=\"{wide:.1}\" height=\"{height}\"/>"
    );
}

/// The page.
pub(super) fn page(history: &History, findings: &Findings) -> String {
    let all = spans::operations(history);
    let bands = spans::fault_spans(history);
    let layout = Layout::of(history, &all, &bands);
    let last = spans::history_end(history);
    let (width, height) = (x(last) + 40.0, layout.height());
    let mut page =
        format!("<!doctype html><meta charset=\"utf-8\"><title>jepsen-lite</title><style>{STYLE}</style>\n");
    summary(&mut page, findings);
    legend(&mut page);
    page.push_str("<div class=\"rows\">");
    layout.names(&mut page);
    let _ = writeln!(page, "<div><svg width=\"{width:.0}\" height=\"{height}\">");
    draw_background(&mut page, history, &bands, &layout);
    for second in (0..=last / 1_000_000_000).take(limits::PLOT_SECONDS_MAX) {
        let _ = writeln!(page, "<text x=\"{:.0}\" y=\"12\">{second} s</text>", second as f64 * SECOND_PX);
    }
    let counterexample = findings.linearizability.counterexample.as_ref();
    for operation in all.iter().take(DRAWN_MAX) {
        let bad = counterexample.is_some_and(|w| w.called == operation.called);
        draw_operation(&mut page, history, operation, layout.client(number(operation)), bad);
    }
    if let Some(counterexample) = counterexample {
        let (from, to) = (x(history.time(counterexample.called)), x(history.time(counterexample.answered)));
        let y = layout.client(0) - 3;
        let _ = writeln!(
            page,
            "<rect class=\"window\" x=\"{:.1}\" y=\"{y}\" width=\"{:.1}\" height=\"{}\"/>",
            from - 2.0,
            to - from + 4.0,
            height - y
        );
    }
    page.push_str("</svg></div></div>\n");
    if all.len() > DRAWN_MAX {
        let _ = writeln!(page, "<p>{DRAWN_MAX} of {} operations are drawn.</p>", all.len());
    }
    counterexample.into_iter().for_each(|bad| details(&mut page, history, &all, bad));
    page
}

fn legend(page: &mut String) {
    page.push_str("<p class=\"legend\">");
    for (class, meaning) in LEGEND {
        let square = format!(
            "<svg width=\"13\" height=\"13\"><rect class=\"{class}\" width=\"13\" height=\"13\"/></svg>"
        );
        let _ = write!(page, "{square}{meaning}");
    }
    page.push_str("</p>\n");
}

/// The faults and the states of the members.
fn draw_background(page: &mut String, history: &History, bands: &[FaultSpan], layout: &Layout) {
    for band in bands {
        let whole_height = (0, layout.height());
        rect(page, "fault", (band.begin, band.end), whole_height);
        rect(page, "heal", (band.end, band.recovered), whole_height);
        let (at, y) = (x(band.begin) + 2.0, Layout::fault(band.row) + 11);
        let _ = writeln!(page, "<text x=\"{at:.1}\" y=\"{y}\">{}</text>", escaped(&band.name));
    }
    for span in spans::state_spans(history, layout.members) {
        let class = match span.state {
            MemberState::Primary => "primary",
            MemberState::InSync => "in-sync",
            MemberState::Behind => "behind",
        };
        rect(page, class, (span.from, span.to), (layout.member(span.member), ROW_PX - 6));
    }
}

fn summary(page: &mut String, findings: &Findings) {
    let verdict = findings.linearizability.verdict;
    let passes = if findings.pass() { "passes" } else { "does not pass" };
    let _ = writeln!(page, "<h1>{verdict}; the run {passes}</h1><table>");
    for finding in &findings.all {
        let mark = if finding.passes() { "&#10003;" } else { "&#10007;" };
        let why = escaped(&finding.complaints.join("; "));
        let checked = escaped(&finding.checked);
        let _ = writeln!(page, "<tr><td>{mark}<td>{}<td>{checked}<td>{why}", finding.name);
    }
    page.push_str("</table>\n");
}

fn draw_operation(page: &mut String, history: &History, record: &Record, y: usize, bad: bool) {
    let (from, to) = (history.time(record.called), history.time(record.ended.unwrap_or(usize::MAX)));
    let class = if bad { "bad" } else { LEGEND[spans::outcome(&record.ending)].0 };
    let _ = writeln!(
        page,
        "<rect class=\"{class}\" x=\"{:.1}\" y=\"{y}\" width=\"{:.1}\" height=\"{}\"><title>{}</title></rect>",
        x(from),
        (x(to) - x(from)).max(1.0),
        ROW_PX - 3,
        escaped(&record.to_string())
    );
}

/// The calls with the failing name that overlap the one that fits into no order.
fn details(page: &mut String, history: &History, all: &[Record], bad: &Record) {
    page.push_str("<h2>Operations that are not linearizable</h2><table>\n");
    for record in all
        .iter()
        .filter(|one| one.name == bad.name && one.called < bad.answered && bad.called < one.answered)
    {
        let mark = if record.called == bad.called { "&#9654;" } else { "" };
        let [from, to] = [record.called, record.answered].map(|at| history.time(at) as f64 / 1e9);
        let _ = writeln!(
            page,
            "<tr><td>{mark}<td>{}<td>{from:.4} to {to:.4} s<td>{}",
            record.called,
            escaped(&record.to_string())
        );
    }
    page.push_str("</table>\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Event;
    use crate::op::{Call, Ending, Op};

    #[test]
    fn timeline_marks_the_failure_and_escapes_text() {
        let (process, find) = (Process::Client(0), Call::new(Op::Find, "<a>", None));
        let history =
            History::from_iter([Event::Call(process, find), Event::End(process, Ending::Keys(vec![1]))]);
        let findings = crate::checker::check_all(&history, 1000).expect("is checked");
        let page = page(&history, &findings);
        assert!(page.contains("class=\"window\"") && page.contains("class=\"bad\""), "{page}");
        assert!(page.contains("&lt;a&gt;") && !page.contains("<a>"), "{page}");
    }
}
