//! The structure of the manual.

use super::docs::{anchor, anchors};
use super::source::{assert_none, files, production, root, text};
use keyraft_tests::releases::{recorded, recording};
use std::collections::BTreeSet;

fn pages() -> Vec<String> {
    files(&[".md"]).into_iter().filter(|path| path.starts_with("docs/")).collect()
}

/// The text between this heading and the next one.
fn below(page: &str, heading: &str) -> Option<String> {
    let (_, rest) = page.split_once(&format!("# {heading}\n"))?;
    rest.split("\n#").next().map(String::from)
}

/// A message says: see 'HEADING' in PAGE.
#[test]
fn messages_name_existing_headings() {
    let mut count = 0;
    for (path, code) in production(&["engine/", "storage/", "node/", "pkcs11/"]) {
        let code = code.replace("\\\n", " ").split_whitespace().collect::<Vec<_>>().join(" ");
        for (at, separator) in code.match_indices("' in docs/") {
            let heading = code[..at].rsplit('\'').next().unwrap_or_default();
            let page = code[at + separator.len()..].split(".md").next().unwrap_or_default();
            assert!(below(&text(&format!("docs/{page}.md")), heading).is_some(), "{path}: {heading}");
            count += 1;
        }
    }
    assert!(count >= 4, "{count}");
}

/// The pages that messages, the dashboard and systemd's units name, as paths below `docs` with an optional anchor.
fn links_of_the_product() -> BTreeSet<String> {
    let units = files(&[".service", ".timer"]).into_iter().map(|path| text(&path));
    let programs = production(&["engine/", "storage/", "node/", "pkcs11/"]).into_iter().map(|(_, code)| code);
    let mut links = BTreeSet::new();
    for code in programs.chain(units) {
        let code = code.replace("\\\n", " ").split_whitespace().collect::<Vec<_>>().join(" ");
        for (at, folder) in code.match_indices("docs/") {
            let mut path =
                code[at + folder.len()..].split(|c: char| !c.is_alphanumeric() && !"/-_.".contains(c));
            let Some((page, _)) = path.next().and_then(|path| path.split_once(".md")) else { continue };
            let heading = code[..at].strip_suffix("' in ").and_then(|before| before.rsplit('\'').next());
            links.insert(
                heading.map_or(format!("{page}.md"), |heading| format!("{page}.md#{}", anchor(heading))),
            );
        }
    }
    // The dashboard shows the rows of the events.
    for row in text("docs/reference/events.md").lines().filter(|line| line.starts_with("| KR")) {
        let targets = row.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        links
            .extend(targets.map(|it| it.strip_prefix("../").map_or(format!("reference/{it}"), String::from)));
    }
    links
}

#[test]
fn links_of_the_product_and_of_all_releases_exist() {
    let present = links_of_the_product();
    assert!(present.contains("how-to/install.md#remove-a-member"), "{present:?}");
    let mut links: String = present.iter().flat_map(|link| [link, "\n"]).collect();
    if let Some(path) = recording("manual-links.txt") {
        std::fs::write(path, &links).expect("is written");
    }
    // A released program cannot learn of a move, so the manual says where its links lead.
    let moved = text("docs/reference/compatibility.md");
    for path in recorded("manual-links.txt") {
        let released = std::fs::read_to_string(path).expect("is there");
        let unmoved = released.lines().filter(|link| !moved.contains(&format!("\n| `{link}` | [")));
        links.extend(unmoved.flat_map(|link| [link, "\n"]));
    }
    let is_missing = |link: &&str| {
        let (page, heading) = link.split_once('#').unwrap_or((link, ""));
        let Ok(page) = std::fs::read_to_string(root().join("docs").join(page)) else { return true };
        !heading.is_empty() && !anchors(&page).iter().any(|known| known == heading)
    };
    let missing = Vec::from_iter(links.lines().filter(is_missing).map(String::from));
    assert_none(&missing, "correct these links, or list released ones in docs/reference/compatibility.md:");
}

#[test]
fn index_leads_to_every_page() {
    let indexes = ["docs/README.md", "docs/how-to/recipes/README.md"];
    let is_listed = |path: &String| {
        indexes.iter().any(|index| {
            let (dir, _) = index.rsplit_once('/').expect("is in a directory");
            path.strip_prefix(&format!("{dir}/"))
                .is_some_and(|link| text(index).contains(&format!("]({link}")))
        })
    };
    let unlisted = Vec::from_iter(pages().into_iter().filter(|path| path != indexes[0] && !is_listed(path)));
    assert_none(&unlisted, "pages that the index lacks:");
}

/// A new user has one release, and must not have to read about others.
#[test]
fn feature_levels_and_older_releases_are_on_one_page() {
    // Events that exist for upgrades have to say so.
    let exempt = ["internals/", "reference/compatibility.md", "reference/events.md"];
    let mut phrases = Vec::from_iter((1..=9).map(|level| format!(" level {level}")));
    phrases.extend(["older release", "earlier release", " 0.1.0", " 0.2.0", "b75852a"].map(String::from));
    let mut problems = Vec::new();
    for path in pages().iter().filter(|path| !exempt.iter().any(|page| path.contains(page))) {
        let page = text(path).replace('\n', " ").to_lowercase();
        problems.extend(phrases.iter().filter(|it| page.contains(*it)).map(|it| format!("{path}: {it}")));
    }
    assert_none(&problems, "this belongs in docs/reference/compatibility.md:");
}
