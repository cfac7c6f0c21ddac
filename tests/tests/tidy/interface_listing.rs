//! Lists the library's public interface from its source, with the types of other crates that it exports. Each line is
//! one thing that a caller can rely on, so a compatible change only adds lines.

#[path = "../../../engine/macros/src/twins.rs"]
#[expect(dead_code, reason = "only the macro needs the source")]
mod twins;

use super::source::{files, text};
use quote::ToTokens;
use std::collections::BTreeSet;
use syn::{Attribute, Fields, FnArg, ImplItem, Item, ItemImpl, Signature, Type, UseTree, Visibility};
use twins::{HANDLES, Twins};

/// Begins the line of a type that callers can build or match completely, so that it cannot grow.
pub const EXHAUSTIVE: &str = "exhaustive ";

pub const LIBRARY: &str = "engine/keyraft/src/";
const BLOCKING: &str = "blocking";
/// Where the types of each crate are defined. All of them also export some of `engine/core`.
const CRATES: [(&str, &str); 2] =
    [("keyraft_client", "engine/client/src/"), ("keyraft_token", "engine/token/src/")];

pub fn listing() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut exports = Vec::new();
    for module in ["", BLOCKING] {
        let items = items_of_module(module);
        let mut own: Vec<String> = items.iter().flat_map(|item| describe_own(item, &mut exports)).collect();
        let types: BTreeSet<String> = items.iter().filter_map(type_name).collect();
        own.extend(types.iter().flat_map(|name| describe_type(name, &items)));
        let prefix = if module.is_empty() { String::new() } else { format!("{module}: ") };
        lines.extend(own.into_iter().map(|line| format!("{prefix}{line}")));
    }
    for (name, dir) in CRATES {
        let items = items_in(&[dir, "engine/core/src/"], |_| true);
        for (_, exported) in exports.iter().filter(|(from, _)| from == name) {
            let described = describe_type(exported, &items);
            assert!(!described.is_empty(), "{exported} is not defined in {dir}");
            lines.extend(described);
        }
    }
    let is_known = |from: &str| !from.starts_with("keyraft_") || CRATES.iter().any(|(name, _)| *name == from);
    assert!(exports.iter().all(|(from, _)| is_known(from)), "add the crate to CRATES: {exports:?}");
    lines
}

/// The items that programs find at the crate's root or in `blocking`, as `#[interface]` generates them.
pub fn items_of_module(module: &str) -> Vec<Item> {
    let mut items = Vec::new();
    for path in library_files() {
        let home = if path[LIBRARY.len()..].starts_with(BLOCKING) { BLOCKING } else { "" };
        for item in syn::parse_file(&text(&path)).expect(&path).items {
            if let Some(Twins { blocking, asynchronous, .. }) = twins_of(&item) {
                let form = if module == BLOCKING { blocking } else { asynchronous };
                items.extend(syn::parse2::<syn::File>(form).expect(&path).items);
            } else if module_of(&item, home) == Some(module) && !is_hidden(&item) {
                items.push(item);
            }
        }
    }
    items
}

/// The files of what is promised.
pub fn library_files() -> Vec<String> {
    let mut all: Vec<String> = files(&[".rs"]).into_iter().filter(|path| path.starts_with(LIBRARY)).collect();
    for parent in all.clone() {
        let dir = parent.rsplit_once('/').expect("is in a folder").0;
        for item in syn::parse_file(&text(&parent)).expect(&parent).items.iter().filter(|it| is_hidden(it)) {
            if let Item::Mod(module) = item {
                let own = format!("{dir}/{}", module.ident);
                all.retain(|path| !path.strip_prefix(&own).is_some_and(|rest| rest.starts_with(['.', '/'])));
            }
        }
    }
    all
}

/// What only the commands use is not promised.
fn is_hidden(item: &Item) -> bool {
    let attrs = match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => return false,
    };
    attrs.iter().any(|attr| code(&attr.meta) == "doc(hidden)")
}

fn twins_of(item: &Item) -> Option<Twins> {
    let (Item::Struct(syn::ItemStruct { attrs, .. }) | Item::Impl(ItemImpl { attrs, .. })) = item else {
        return None;
    };
    attrs.iter().any(|attr| attr.path().is_ident("interface")).then(|| Twins::of(item).expect("is valid"))
}

/// An `impl` names the public form of a handle by its path. None for the private handle itself.
fn module_of<'a>(item: &Item, home: &'a str) -> Option<&'a str> {
    match item {
        Item::Impl(item) if implemented_for(item).is_some_and(|name| HANDLES.contains(&name.as_str())) => {
            let path = item.self_ty.to_token_stream().to_string();
            path.starts_with("crate").then_some(if path.contains(BLOCKING) { BLOCKING } else { "" })
        }
        _ => Some(home),
    }
}

pub fn items_in(dirs: &[&str], is_wanted: impl Fn(&str) -> bool) -> Vec<Item> {
    let paths = files(&[".rs"]).into_iter().filter(|path| dirs.iter().any(|dir| path.starts_with(dir)));
    paths
        .filter(|path| is_wanted(path))
        .flat_map(|path| syn::parse_file(&text(&path)).expect(&path).items)
        .collect()
}

/// What is not part of a type. Adds the crates and names of `pub use` to `exports`.
fn describe_own(item: &Item, exports: &mut Vec<(String, String)>) -> Vec<String> {
    match item {
        Item::Use(item) if is_public(&item.vis) => {
            let from = code(&item.tree).split("::").next().unwrap_or_default().to_string();
            let names = used_names(&item.tree);
            exports.extend(names.iter().map(|name| (from.clone(), name.clone())));
            names.iter().map(|name| format!("{}use {name}", conditions(&item.attrs))).collect()
        }
        Item::Mod(item) if is_public(&item.vis) => {
            vec![format!("{}mod {}", conditions(&item.attrs), item.ident)]
        }
        Item::Fn(item) if is_public(&item.vis) => vec![conditions(&item.attrs) + &signature(&item.sig)],
        Item::Const(item) if is_public(&item.vis) => {
            vec![format!("const {}: {}", item.ident, code(&item.ty))]
        }
        Item::Type(item) if is_public(&item.vis) => vec![format!("type {} = {}", item.ident, code(&item.ty))],
        Item::Trait(item) if is_public(&item.vis) => panic!("list the methods of the trait {}", item.ident),
        // The variants of an enum that a macro defines.
        Item::Macro(item) if item.ident.is_none() && !item.mac.path.is_ident("thread_local") => {
            vec![format!("{EXHAUSTIVE}{}", code(&item.mac))]
        }
        _ => Vec::new(),
    }
}

fn used_names(tree: &UseTree) -> Vec<String> {
    match tree {
        UseTree::Path(path) => used_names(&path.tree),
        UseTree::Group(group) => group.items.iter().flat_map(used_names).collect(),
        UseTree::Name(name) => vec![name.ident.to_string()],
        UseTree::Rename(name) => vec![name.rename.to_string()],
        other => panic!("export each item by its own name, and not as {}", code(other)),
    }
}

/// The public type that an item defines or implements something for.
fn type_name(item: &Item) -> Option<String> {
    match item {
        Item::Struct(item) if is_public(&item.vis) => Some(item.ident.to_string()),
        Item::Enum(item) if is_public(&item.vis) => Some(item.ident.to_string()),
        // A macro defines this one.
        Item::Impl(item) => implemented_for(item).filter(|name| name == "Mechanism"),
        _ => None,
    }
}

pub fn implemented_for(item: &ItemImpl) -> Option<String> {
    let Type::Path(path) = &*item.self_ty else { return None };
    Some(path.path.segments.last()?.ident.to_string())
}

fn describe_type(name: &str, items: &[Item]) -> Vec<String> {
    let describe = |item: &Item| match item {
        Item::Struct(item) if item.ident == name && is_public(&item.vis) => {
            let is_open = item.fields.iter().any(|field| !is_public(&field.vis));
            let head = format!("struct {name}{}", code(&item.generics));
            describe_definition(name, &head, &item.attrs, fields(&item.fields, is_public), is_open)
        }
        Item::Enum(item) if item.ident == name && is_public(&item.vis) => {
            let variants = item.variants.iter().map(|variant| {
                let fields = fields(&variant.fields, |_| true).join(", ");
                format!("{}{}({fields})", conditions(&variant.attrs), variant.ident).replace("()", "")
            });
            let head = format!("enum {name}{}", code(&item.generics));
            describe_definition(name, &head, &item.attrs, variants.collect(), false)
        }
        Item::Impl(item) if implemented_for(item).as_deref() == Some(name) => describe_impl(name, item),
        _ => Vec::new(),
    };
    items.iter().flat_map(describe).collect()
}

fn fields(fields: &Fields, is_visible: fn(&Visibility) -> bool) -> Vec<String> {
    let visible = fields.iter().enumerate().filter(|(_, field)| is_visible(&field.vis));
    let name = |index: usize, field: &syn::Field| {
        field.ident.as_ref().map_or(index.to_string(), ToString::to_string)
    };
    visible.map(|(index, field)| format!("{}: {}", name(index, field), code(&field.ty))).collect()
}

/// All parts of an exhaustive type are in one line, which a new part changes.
fn describe_definition(
    name: &str,
    head: &str,
    attrs: &[Attribute],
    mut parts: Vec<String>,
    is_open: bool,
) -> Vec<String> {
    let mut lines = Vec::new();
    for derive in attrs.iter().filter(|attr| attr.path().is_ident("derive")) {
        let traits = code(&derive.meta.require_list().expect("lists traits").tokens);
        lines.extend(
            traits
                .split(',')
                .filter_map(|path| path.rsplit("::").next())
                .map(|derived| format!("{name}: impl {}", derived.trim())),
        );
    }
    if is_open || attrs.iter().any(|attr| attr.path().is_ident("non_exhaustive")) {
        lines.push(head.into());
        lines.extend(parts.iter().map(|part| format!("{name}: {part}")));
    } else {
        parts.sort();
        lines.push(format!("{EXHAUSTIVE}{head} {{ {} }}", parts.join(", ")));
    }
    lines
}

fn describe_impl(name: &str, item: &ItemImpl) -> Vec<String> {
    let head = format!("{name}: {}", conditions(&item.attrs));
    if head.contains("cfg(test)") {
        return Vec::new();
    }
    if let Some((_, path, _)) = &item.trait_ {
        let implemented = format!("{head}impl {}", code(&path.segments.last()));
        let types = item.items.iter().filter_map(|part| match part {
            ImplItem::Type(part) => Some(format!("{implemented} with {} = {}", part.ident, code(&part.ty))),
            _ => None,
        });
        return types.chain([implemented.clone()]).collect();
    }
    let describe = |part: &ImplItem| match part {
        ImplItem::Fn(part) if is_public(&part.vis) => Some(conditions(&part.attrs) + &signature(&part.sig)),
        ImplItem::Const(part) if is_public(&part.vis) => {
            Some(format!("const {}: {}", part.ident, code(&part.ty)))
        }
        _ => None,
    };
    item.items.iter().filter_map(describe).map(|part| format!("{head}{part}")).collect()
}

/// Without the names of its parameters, which callers do not see.
fn signature(function: &Signature) -> String {
    let parameter = |input: &FnArg| match input {
        FnArg::Receiver(receiver) => format!("self: {}", code(&receiver.ty)),
        FnArg::Typed(typed) => code(&typed.ty),
    };
    let parameters: Vec<String> = function.inputs.iter().map(parameter).collect();
    let Signature { constness, asyncness, ident, generics, output, .. } = function;
    let (head, bounds) =
        (code(&quote::quote!(#constness #asyncness fn #ident #generics)), &generics.where_clause);
    format!("{head}({}) {}", parameters.join(", "), code(&quote::quote!(#output #bounds))).trim_end().into()
}

/// The features that an item needs. The released feature `member` enables `hsm-member`, and stands for it here.
fn conditions(attrs: &[Attribute]) -> String {
    let conditions = attrs.iter().filter(|attr| attr.path().is_ident("cfg"));
    conditions.map(|attr| code(&attr.meta).replace("hsm-member", "member") + " ").collect()
}

pub fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Source text, with spaces about where rustfmt puts them, and with paths as programs write them.
pub fn code(tokens: &impl ToTokens) -> String {
    let spaced = [" :: ", " <", "< ", " >", " ,", "& ", " (", " !", " ;"];
    let text = tokens.to_token_stream().to_string();
    let text = spaced.iter().fold(text, |text, spaced| text.replace(spaced, spaced.trim()));
    text.replace("->(", "-> (").replace("crate::", "")
}
