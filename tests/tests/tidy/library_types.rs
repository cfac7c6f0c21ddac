//! A program can name every type in the library's interface.

use super::interface_listing::{EXHAUSTIVE, LIBRARY, items_in, listing};
use super::source::{assert_none, text};
use std::collections::BTreeSet;
use syn::{Item, UseTree};

/// Names that the standard library has too, and a type that exists only with test hooks.
const NOT_CHECKED: [&str; 4] = ["Item", "Output", "Result", "ModelToken"];

/// Types of inner crates in functions and variants that were released. A program passes their values on without a name.
const RELEASED_WITHOUT_NAME: [&str; 11] = [
    "A",
    "ApiError",
    "KeyAlgorithm",
    "Name",
    "OwnCertificate",
    "ParameterSet",
    "Purpose",
    "SetupError",
    "Subscription",
    "TokenMechanism",
    "Trust",
];

/// A name that a `use` brings into a file.
struct Import {
    name: String,
    original: String,
    is_ours: bool,
}

fn imports(items: &[Item]) -> Vec<Import> {
    fn of(tree: &UseTree, is_ours: Option<bool>, modules: &[String]) -> Vec<Import> {
        let import = |name: &syn::Ident, original: &syn::Ident| Import {
            name: name.to_string(),
            original: original.to_string(),
            is_ours: is_ours == Some(true),
        };
        match tree {
            UseTree::Path(path) => {
                let root = path.ident.to_string();
                let is_own = root.starts_with("keyraft")
                    || ["crate", "self", "super"].contains(&&*root)
                    || modules.contains(&root);
                of(&path.tree, is_ours.or(Some(is_own)), modules)
            }
            UseTree::Group(group) => group.items.iter().flat_map(|tree| of(tree, is_ours, modules)).collect(),
            UseTree::Name(name) => vec![import(&name.ident, &name.ident)],
            UseTree::Rename(name) => vec![import(&name.rename, &name.ident)],
            UseTree::Glob(_) => Vec::new(),
        }
    }
    let module = |item: &Item| if let Item::Mod(item) = item { Some(item.ident.to_string()) } else { None };
    let modules: Vec<String> = items.iter().filter_map(module).collect();
    let of_item =
        |item: &Item| if let Item::Use(item) = item { of(&item.tree, None, &modules) } else { Vec::new() };
    items.iter().flat_map(of_item).collect()
}

/// The names that the library exports.
pub fn exported(listing: &BTreeSet<String>) -> BTreeSet<String> {
    let name = |line: &String| {
        let (before, name) = line.split(" {").next()?.rsplit_once(' ')?;
        let keyword = before.rsplit(' ').next()?;
        (keyword == "use").then(|| name.to_string())
    };
    listing.iter().filter_map(name).collect()
}

/// The project's types and traits that the library does not export. Those that macros define are found by their imports.
fn unnameable(exported: &BTreeSet<String>) -> BTreeSet<String> {
    let items = items_in(&["engine/", "storage/"], |path| path.contains("/src/"));
    let defined = items.iter().filter_map(|item| match item {
        Item::Struct(item) => Some(item.ident.to_string()),
        Item::Enum(item) => Some(item.ident.to_string()),
        Item::Trait(item) => Some(item.ident.to_string()),
        Item::Type(item) => Some(item.ident.to_string()),
        _ => None,
    });
    let imported: Vec<Import> = imports(&items).into_iter().filter(|import| import.is_ours).collect();
    let mut names: BTreeSet<String> =
        defined.chain(imported.iter().map(|import| import.name.clone())).collect();
    for alias in imported.iter().filter(|import| exported.contains(&import.original)) {
        names.remove(&alias.name);
    }
    for foreign in imports(&items_in(&[LIBRARY], |_| true)).iter().filter(|import| !import.is_ours) {
        names.remove(&foreign.name);
    }
    names.retain(|name| !exported.contains(name) && !NOT_CHECKED.contains(&name.as_str()));
    names
}

/// The types in a line of the listing, without the names of its variants and of an implemented trait.
fn types_in(line: &str) -> Vec<&str> {
    let parts: Vec<&str> = if let Some((_, function)) = line.split_once("fn ") {
        vec![function]
    } else if let Some((_, implemented)) = line.split_once("impl ") {
        implemented.split_once(['<', '=']).map(|(_, arguments)| arguments).into_iter().collect()
    } else {
        // The field of a variant or a struct, or a constant. Its name is the only word before a colon that is not
        // capitalised like a type.
        let is_field = |before: &str| {
            let name = words(before).last().unwrap_or_default();
            name != "blocking" && !is_type(name)
        };
        let colons = line.match_indices(": ").filter(|(at, _)| is_field(&line[..*at]));
        colons.map(|(at, _)| line[at..].split([')', '}']).next().unwrap_or_default()).collect()
    };
    parts.into_iter().flat_map(words).filter(|word| word.starts_with(char::is_uppercase)).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn is_type(word: &str) -> bool {
    word.starts_with(char::is_uppercase) && word.contains(char::is_lowercase)
}

#[test]
fn library_exports_every_type_in_its_interface() {
    let listing = listing();
    let unnameable = unnameable(&exported(&listing));
    assert!(["GroupSettings", "Generation", "Link"].iter().all(|name| unnameable.contains(*name)));
    let released = text("tests/releases/0.3.0/library.txt");
    let is_excused = |name: &str, line: &str| {
        RELEASED_WITHOUT_NAME.contains(&name) && released.lines().any(|it| it == line)
    };
    let problems = listing.iter().flat_map(|line| {
        types_in(line)
            .into_iter()
            .filter(|name| unnameable.contains(*name) && !is_excused(name, line))
            .map(move |name| format!("{name} in {line}"))
    });
    assert_none(&problems.collect::<Vec<_>>(), "programs cannot name these types:");
}

#[test]
fn types_are_found_in_functions_fields_and_variants() {
    assert_eq!(types_in("blocking: Key: fn sign(self: &Self, Name) -> Vec<u8>"), ["Self", "Name", "Vec"]);
    assert_eq!(types_in("Error: impl From<ApiError>"), ["ApiError"]);
    assert_eq!(types_in("blocking: Error: Start(0: StartError)"), ["StartError"]);
    assert_eq!(types_in("Report: member: Option<MemberId>"), ["Option", "MemberId"]);
    assert_eq!(types_in(&format!("{EXHAUSTIVE}enum Slot {{ Label(0: String), Only }}")), ["String"]);
    assert!(types_in("Adaptation: UniqueIds").is_empty());
}
