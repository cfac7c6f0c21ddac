//! Every function in the library's documentation has an example that runs.

use super::interface_listing::{FOR_COMMANDS, LIBRARY, code, implemented_for, is_public, items_in, listing};
use super::library_types::exported;
use super::source::{assert_none, files};
use std::collections::BTreeSet;
use syn::{Attribute, Expr, ExprLit, ImplItem, Item, Lit, Meta};

/// The name and the attributes of each function of an item that programs can call.
fn functions<'a>(item: &'a Item, exported: &BTreeSet<String>) -> Vec<(String, &'a [Attribute])> {
    match item {
        Item::Fn(item) if is_public(&item.vis) => vec![(item.sig.ident.to_string(), &item.attrs[..])],
        Item::Impl(item) => {
            let Some(owner) = implemented_for(item).filter(|name| exported.contains(name)) else {
                return Vec::new();
            };
            let method = |part: &'a ImplItem| match part {
                ImplItem::Fn(part) if is_public(&part.vis) => {
                    Some((format!("{owner}::{}", part.sig.ident), &part.attrs[..]))
                }
                _ => None,
            };
            item.items.iter().filter_map(method).collect()
        }
        _ => Vec::new(),
    }
}

fn comment(attrs: &[Attribute]) -> String {
    let line = |attr: &Attribute| match &attr.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => match &pair.value {
            Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) => Some(line.value() + "\n"),
            _ => None,
        },
        _ => None,
    };
    attrs.iter().filter_map(line).collect()
}

fn has_running_example(comment: &str) -> bool {
    comment.split("```").skip(1).step_by(2).any(|block| matches!(block.lines().next(), Some("" | "rust")))
}

#[test]
fn every_public_function_has_an_example_that_runs() {
    let (exported, mut problems, mut checked) = (exported(&listing()), Vec::new(), 0);
    let for_commands = format!("{LIBRARY}{FOR_COMMANDS}");
    for path in
        files(&[".rs"]).iter().filter(|path| path.starts_with(LIBRARY) && !path.starts_with(&for_commands))
    {
        for item in items_in(&[path], |_| true) {
            for (name, attrs) in functions(&item, &exported) {
                let is_hidden = attrs.iter().any(|attr| code(&attr.meta) == "doc(hidden)");
                if !is_hidden && !has_running_example(&comment(attrs)) {
                    problems.push(format!("{path}: {name}"));
                }
                checked += 1;
            }
        }
    }
    assert!(checked > 150, "only {checked} functions were found");
    assert_none(&problems, "these functions have no example, or one that does not run:");
    assert!(has_running_example(" ```\n f();\n ```\n") && !has_running_example(" ```no_run\n f();\n ```\n"));
}
