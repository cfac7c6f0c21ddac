//! Adds the copies of members to `status`.

use super::super::{CommandOutput, printable};
use serde_json::json;

/// A group of which a copy runs is not OK. At the copy itself, all other findings follow from that.
pub fn with_copies(mut view: CommandOutput, is_copy: bool, findings: &[String]) -> CommandOutput {
    if findings.is_empty() {
        return view;
    }
    let mut findings: Vec<String> = findings.iter().map(|finding| printable(finding)).collect();
    let lines: String = findings.iter().map(|line| format!("\n  - {line}")).collect();
    let old = view.json["summary"].as_str().unwrap_or_default().to_string();
    let (summary, verdict) = match view.json["verdict"].as_str() {
        _ if is_copy => ("DOWN: this process is a copy of a member, and serves nothing".into(), "down"),
        Some("ok") => {
            ("DEGRADED: keys can be used and changed, but a copy of a member is running".into(), "degraded")
        }
        Some("degraded") => (old.clone(), "degraded"),
        _ => (old.clone(), "down"),
    };
    if is_copy {
        view.text = format!("{summary}{lines}");
        view.json["can_change"] = false.into();
    } else {
        view.text = view.text.replacen(&old, &format!("{summary}{lines}"), 1);
        let others = view.json["findings"].as_array().into_iter().flatten();
        findings.extend(others.filter_map(|finding| finding.as_str().map(String::from)));
    }
    view.json["well"] = false.into();
    view.json["summary"] = summary.into();
    view.json["verdict"] = verdict.into();
    view.json["findings"] = json!(findings);
    view
}
