//! Generates the async and the blocking interface of the crate `keyraft` from one source. Only that crate can use it.
//!
//! A handle such as `Key` is a private struct there, and each of its operations is an ordinary `async fn` that takes
//! the `Call` with its deadline. `#[interface]` leaves that code as it is, and adds two public wrappers with its
//! documentation: `blocking::Key` runs an operation on the caller's thread, and `Key` on a thread of its group.
//!
//! - On a struct, it defines the wrappers in the modules `blocking` and `asynchronous`, so a file has one handle.
//! - On an `impl`, it gives both wrappers each `pub` item. A handle in a result is wrapped too.
//! - The async wrapper has the whole documentation of a struct or an `impl`, and the blocking one has its first
//!   paragraph. So each example runs once.
//! - An `async fn` without a `Call` really waits, for example for a lock. The async wrapper awaits it in the caller's
//!   task, so it can borrow. The blocking one parks its thread.
//! - `#[blocking_only]` leaves out the async form of a function, which is then absent or written by hand.
//!
//! An async call owns its arguments, because it continues when its future is dropped. `argument` in `twins.rs` has the
//! table of their types.

mod twins;

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::{ImplItem, Item, parse_macro_input};
use twins::{HANDLES, Twins};

/// Adds the async and the blocking form of a handle, or of its functions.
#[proc_macro_attribute]
pub fn interface(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let item = parse_macro_input!(item as Item);
    expand(&item).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Each form gets a module in which the names of all handles mean that form, in signatures and in links.
fn expand(item: &Item) -> syn::Result<proc_macro2::TokenStream> {
    let Twins { handle, source, blocking, asynchronous } = Twins::of(item)?;
    let is_defined_here = |name: &str| matches!(item, Item::Struct(_)) && handle == name;
    let imports = HANDLES.iter().filter(|name| !is_defined_here(name));
    let suffix = module_suffix(item);
    let module = |form: &str, path: proc_macro2::TokenStream, items| {
        let name = format_ident!("{form}{suffix}");
        let imports = imports.clone().map(|handle| {
            let condition = (*handle == "Mirror").then(|| quote!(#[cfg(feature = "mirror")]));
            let handle = format_ident!("{handle}");
            quote!(#condition use #path::#handle;)
        });
        quote! {
            #[allow(unused_imports, reason = "only links need some of them")]
            pub(crate) mod #name {
                use super::*;
                #(#imports)*
                #items
            }
        }
    };
    let asynchronous = module("asynchronous", quote!(crate), asynchronous);
    let blocking = module("blocking", quote!(crate::blocking), blocking);
    Ok(quote!(#source #asynchronous #blocking))
}

/// The first function of an `impl` tells it from the others in its file.
fn module_suffix(item: &Item) -> String {
    let Item::Impl(item) = item else { return String::new() };
    let name = |part: &ImplItem| match part {
        ImplItem::Fn(function) => Some(format!("_{}", function.sig.ident)),
        _ => None,
    };
    item.items.iter().find_map(name).unwrap_or_default()
}
