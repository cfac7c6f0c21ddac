//! Runs the pages in docs/how-to/recipes to the letter, with a group of three whose members fail. It needs root.
//!
//! ```text
//! cargo test --workspace --test clients -- --nocapture recipes::
//! ```
//!
//! | variable | effect |
//! | --- | --- |
//! | `KEYRAFT_RECIPES=nginx,knot` | runs only these pages |
//! | `KEYRAFT_RECIPES_DIR=DIR` | reads the pages from another directory |
//! | `KEYRAFT_RECIPES_FAULTS=0` | for writing a page: ends after its first check, and measures nothing |
//!
//! A page has these sections, in this order. Only blocks marked `sh` are run, as root, by `bash -euo pipefail`
//! in the directory `/srv/recipe`, which is empty at first. Each section has its own shell.
//!
//! - `Install` has the network of the machine that runs the test, for downloads. `apt-get install` only checks
//!   that dev/deps.sh has installed the packages, unless it names another release with `-t`.
//! - `Set up` starts servers, in the background or with `service`. There is no systemd.
//! - `Check` is one block, which is repeated. It may fail at first, while a server starts, but never after its
//!   first success.
//! - `When members fail` says what the program does then.
//!
//! A page with blocks that begin with `# With the provider` runs twice: without them, and with another group in a
//! Debian 13 system, there without the blocks that begin with `# With the engine`.
//!
//! Each page has its own mount, process and network namespaces, so it may use any path and any port. What it
//! writes to the system's directories goes to an overlay in memory. It finds what the packages and `keyraft
//! setup` install: the program, the module, its registration with p11-kit, and `/etc/keyraft`. The token's
//! label is `keyraft`. All pages but [`POST_QUANTUM`] use the same group, so labels and ids of keys must
//! be unique.
//!
//! The members are at 10.77.0.1 to 10.77.0.3, with port 7400, the monitoring port 9464 and the KMIP port 5696.
//! `client.toml` reaches them over TLS through the page's `eth0`. So the program that loads the module stays in the page's
//! network namespace, and the peer of a VPN goes into one that the page creates with `ip netns add`.
//! `KEYRAFT_SOURCE` is the directory of keyraft's source code.

mod machine; // the namespaces of a page
mod page; // reads a page
mod run; // repeats the checks while members fail

use page::{Page, System};
use std::path::{Path, PathBuf};

/// The page that has a group of its own: Debian 12's OpenSSL engine, which other pages use, finds no key in a group
/// that has an ML-DSA key.
const POST_QUANTUM: &str = "ml-dsa-ca";

#[test]
fn recipes_work_while_members_fail() {
    if !keyraft_tests::root("a recipe that configures the system's servers") {
        return;
    }
    let variable = |name: &str| std::env::var(name).ok();
    let own = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/how-to/recipes");
    let dir = variable("KEYRAFT_RECIPES_DIR").map_or_else(own, PathBuf::from);
    let dir = dir.canonicalize().unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let names = match variable("KEYRAFT_RECIPES") {
        Some(list) => list.split(',').map(str::to_string).collect(),
        None => page::names(&dir),
    };
    assert!(!names.is_empty(), "{} has no recipes", dir.display());
    let pages = names.iter().flat_map(|name| Page::read(&dir, name));
    let (debian_13, pages): (Vec<Page>, Vec<Page>) = pages.partition(|page| page.system == System::Debian13);
    let (separate, shared): (Vec<Page>, Vec<Page>) =
        pages.into_iter().partition(|page| page.name == POST_QUANTUM);
    let source = dir.ancestors().nth(3).unwrap_or(&dir);
    let with_faults = variable("KEYRAFT_RECIPES_FAULTS").as_deref() != Some("0");

    let mut problems = Vec::new();
    let groups = [&debian_13, &shared, &separate].into_iter().filter(|pages| !pages.is_empty());
    for (page, outcome) in groups.flat_map(|pages| pages.iter().zip(run::run(pages, source, with_faults))) {
        let name = format!("{} ({:?})", page.name, page.system);
        match outcome {
            Ok(None) => println!("{name}: its first check passed; no fault was caused"),
            Ok(Some(table)) => println!("{name}\n\n{table}"),
            Err(problem) => problems.push(format!("=== {name}: {problem}")),
        }
    }
    assert!(problems.is_empty(), "recipes failed:\n{}", problems.join("\n"));
}
