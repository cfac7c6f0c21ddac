//! The two public forms of a handle and of its functions. The test of the library's interface uses this file too.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::{
    Attribute, Error, Expr, ExprLit, FnArg, GenericArgument, Ident, ImplItem, ImplItemConst, ImplItemFn,
    Item, ItemImpl, ItemStruct, Lit, PatType, PathArguments, PathSegment, ReturnType, Signature, Type,
    Visibility,
};

/// The types that have both forms.
pub const HANDLES: [&str; 14] = [
    "Admin",
    "Cluster",
    "Events",
    "Group",
    "HostConfig",
    "Key",
    "KeyRing",
    "Lease",
    "Lock",
    "Mirror",
    "Transaction",
    "ValueRange",
    "Values",
    "Watch",
];

const BLOCKING_ONLY: &str = "blocking_only";

pub struct Twins {
    pub handle: Ident,
    /// The item without what only the public forms need.
    pub source: TokenStream,
    pub blocking: TokenStream,
    pub asynchronous: TokenStream,
}

impl Twins {
    pub fn of(item: &Item) -> syn::Result<Self> {
        match item {
            Item::Struct(item) => Ok(Self::of_struct(item.clone())),
            Item::Impl(item) => Self::of_impl(item.clone()),
            other => Err(Error::new_spanned(other, "#[interface] belongs on a struct or an impl")),
        }
    }

    fn of_struct(mut item: ItemStruct) -> Self {
        let (handle, docs) = (item.ident.clone(), take(&mut item.attrs, "doc"));
        let is_clone = item.attrs.iter().any(|attr| attr.to_token_stream().to_string().contains("Clone"));
        let derive = is_clone.then(|| quote!(#[derive(Clone)]));
        let generics = item.generics.clone();
        let wrapper = |inner: TokenStream| {
            quote! {
                #derive
                pub struct #handle #generics(pub(crate) #inner #generics);

                impl #generics std::fmt::Debug for #handle #generics {
                    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        std::fmt::Debug::fmt(&self.0, f)
                    }
                }
            }
        };
        let (blocking, asynchronous) =
            (wrapper(quote!(super::#handle)), wrapper(quote!(super::blocking::#handle)));
        let summary = first_paragraph(&docs);
        let link =
            format!(" This is the blocking form of [`{handle}`](crate::{handle}), which has the details.");
        Self {
            source: item.into_token_stream(),
            blocking: quote!(#(#summary)* #[doc = ""] #[doc = #link] #blocking),
            asynchronous: quote!(#(#docs)* #asynchronous),
            handle,
        }
    }

    fn of_impl(mut item: ItemImpl) -> syn::Result<Self> {
        let handle = syn::parse2::<PathSegment>(item.self_ty.to_token_stream())?.ident;
        let (generics, ty) = (&item.generics, &item.self_ty);
        let head = quote!(impl #generics #ty);
        let (docs, mut forms) = (take(&mut item.attrs, "doc"), Forms::default());
        for part in &mut item.items {
            match part {
                ImplItem::Const(constant) if matches!(constant.vis, Visibility::Public(_)) => {
                    forms.add_constant(&handle, constant);
                }
                ImplItem::Fn(function) if matches!(function.vis, Visibility::Public(_)) => {
                    forms.add_function(&handle, function)?;
                }
                _ => {}
            }
        }
        let (Forms { runners, blocking, asynchronous }, summary) = (forms, first_paragraph(&docs));
        Ok(Self {
            source: quote!(#item #head { #runners }),
            blocking: quote!(#(#summary)* #head { #blocking }),
            asynchronous: quote!(#(#docs)* #head { #asynchronous }),
            handle,
        })
    }
}

/// What the public items of an `impl` become.
#[derive(Default)]
struct Forms {
    /// For each operation `x`, the function `run_x`, which blocks. It is not generic, so the operation's future is
    /// compiled once in the library, and not again in each program.
    runners: TokenStream,
    blocking: TokenStream,
    asynchronous: TokenStream,
}

impl Forms {
    fn add_constant(&mut self, handle: &Ident, constant: &mut ImplItemConst) {
        let (docs, name, ty) = (take(&mut constant.attrs, "doc"), &constant.ident, &constant.ty);
        let both = quote!(#(#docs)* pub const #name: #ty = super::#handle::#name;);
        self.blocking.extend(both.clone());
        self.asynchronous.extend(both);
    }

    fn add_function(&mut self, handle: &Ident, function: &mut ImplItemFn) -> syn::Result<()> {
        let has_twin = take(&mut function.attrs, BLOCKING_ONLY).is_empty();
        let attrs = function.attrs.clone();
        function.attrs.retain(|attr| attr.path().is_ident("cfg"));
        let has_call = function.sig.inputs.iter().any(|input| refers_to(input, &["Call"]));
        let (blocking, asynchronous) =
            if has_call { self.operation(handle, function)? } else { forwarded(handle, &function.sig) };
        self.blocking.extend(quote!(#(#attrs)* pub #blocking));
        self.asynchronous.extend(has_twin.then(|| quote!(#(#attrs)* pub #asynchronous)));
        Ok(())
    }

    /// Both forms of a function that asks the group.
    fn operation(
        &mut self,
        handle: &Ident,
        function: &mut ImplItemFn,
    ) -> syn::Result<(TokenStream, TokenStream)> {
        let mut inputs = function.sig.inputs.iter_mut();
        let (Some(FnArg::Receiver(receiver)), Some(FnArg::Typed(_call))) = (inputs.next(), inputs.next())
        else {
            return Err(Error::new(
                function.sig.ident.span(),
                "an operation begins with self and call: &Call",
            ));
        };
        let receiver = receiver.clone();
        let mut all = Arguments::default();
        for input in inputs {
            if let FnArg::Typed(input) = input {
                all.add(input)?;
            }
        }
        let Arguments { names, declared, blocking, passed, asynchronous, kept, lent } = all;
        let (conditions, name, output) = (&function.attrs, &function.sig.ident, &function.sig.output);
        let run = format_ident!("run_{name}");
        self.runners.extend(quote! {
            #(#conditions)*
            pub(crate) fn #run(#receiver, call: &crate::calls::Call, #declared) #output {
                crate::calls::run(self.#name(call, #names))
            }
        });
        let here = wrap_result(handle, output, quote!(self.0.#run(&call, #passed)), false);
        let offloaded =
            quote!(crate::calls::offload(&(self.0).0, move |handle, call| handle.#run(call, #lent)).await);
        let offloaded = wrap_result(handle, output, offloaded, true);
        Ok((
            quote!(fn #name(#receiver, #blocking) #output { let call = crate::calls::begin(&self.0); #here }),
            quote!(async fn #name(#receiver, #asynchronous) #output { #kept #offloaded }),
        ))
    }
}

/// Both forms of a function without a `Call`. They have its arguments.
fn forwarded(handle: &Ident, source: &Signature) -> (TokenStream, TokenStream) {
    let form = |private: TokenStream, is_async: bool| {
        let arguments = source.inputs.iter().filter_map(|input| {
            let FnArg::Typed(PatType { pat, .. }) = input else { return None };
            Some(if refers_to(input, &HANDLES) { quote!(&#pat #private) } else { quote!(#pat) })
        });
        let name = &source.ident;
        let callee = if source.receiver().is_some() {
            quote!(self #private.#name)
        } else {
            quote!(super::#handle::#name)
        };
        let result = quote!(#callee(#(#arguments),*));
        let result = match source.asyncness {
            None => result,
            Some(_) if is_async => quote!(#result.await),
            Some(_) => quote!(crate::calls::wait(#result)),
        };
        let signature = Signature { asyncness: source.asyncness.filter(|_| is_async), ..source.clone() };
        let body = wrap_result(handle, &source.output, result, is_async);
        quote!(#signature { #body })
    };
    let field = quote!(.0);
    (form(field.clone(), false), form(quote!(#field #field), true))
}

/// True if the argument is a reference to one of these types.
fn refers_to(input: &FnArg, names: &[&str]) -> bool {
    let FnArg::Typed(input) = input else { return false };
    let Type::Reference(reference) = &*input.ty else { return false };
    names.contains(&reference.elem.to_token_stream().to_string().as_str())
}

/// The lists in which the arguments of an operation appear.
#[derive(Default)]
struct Arguments {
    names: TokenStream,
    declared: TokenStream,
    blocking: TokenStream,
    passed: TokenStream,
    asynchronous: TokenStream,
    kept: TokenStream,
    lent: TokenStream,
}

impl Arguments {
    fn add(&mut self, input: &mut PatType) -> syn::Result<()> {
        let marker: String = input.attrs.drain(..).map(|attr| attr.to_token_stream().to_string()).collect();
        let (name, ty) = (&input.pat, &input.ty);
        let form = format!("{marker}{}", ty.to_token_stream()).replace(' ', "");
        let [blocking, passed, asynchronous, kept, lent] = match argument(&form, &name.to_token_stream()) {
            Some(row) => row,
            None if marker.is_empty() => {
                [quote!(#ty), quote!(#name), quote!(#ty), quote!(#name), quote!(#name)]
            }
            None => return Err(Error::new_spanned(input, "this type has no such marker")),
        };
        self.names.extend(quote!(#name,));
        self.declared.extend(quote!(#name: #ty,));
        self.blocking.extend(quote!(#name: #blocking,));
        self.passed.extend(quote!(#passed,));
        self.asynchronous.extend(quote!(#name: #asynchronous,));
        self.kept.extend(quote!(let #name = #kept;));
        self.lent.extend(quote!(#lent,));
        Ok(())
    }
}

/// For an argument `x` of the source: its type in the blocking form and what that passes on, and its type in the async
/// form, what that keeps, and what it passes on. Other types are the same in all. Texts and copies are wiped, because
/// they may be PINs or plaintexts.
fn argument(form: &str, x: &TokenStream) -> Option<[TokenStream; 5]> {
    let borrowed = |blocking, asynchronous, kept| [blocking, quote!(#x), asynchronous, kept, quote!(&#x)];
    let (bytes, any_bytes) = (quote!(&[u8]), quote!(impl AsRef<[u8]>));
    let copy = quote!(zeroize::Zeroizing::new(#x.as_ref().to_vec()));
    Some(match form {
        "&str" => borrowed(
            quote!(&str),
            quote!(impl Into<String>),
            quote!(zeroize::Zeroizing::<String>::new(#x.into())),
        ),
        "&[u8]" => borrowed(bytes, quote!(impl Into<Vec<u8>>), quote!(Into::<Vec<u8>>::into(#x))),
        "#[secret]&[u8]" => borrowed(
            bytes,
            quote!(impl Into<Zeroizing<Vec<u8>>>),
            quote!(Into::<Zeroizing<Vec<u8>>>::into(#x)),
        ),
        "#[copied]&[u8]" => borrowed(bytes, any_bytes, copy),
        "#[any]&[u8]" => [any_bytes.clone(), quote!(#x.as_ref()), any_bytes, copy, quote!(&#x)],
        "Option<&str>" => {
            let ty = quote!(Option<&str>);
            [ty.clone(), quote!(#x), ty, quote!(#x.map(String::from)), quote!(#x.as_deref())]
        }
        "&Path" => {
            let kept = quote!(Into::<PathBuf>::into(#x));
            [quote!(impl AsRef<Path>), quote!(#x.as_ref()), quote!(impl Into<PathBuf>), kept, quote!(&#x)]
        }
        "WatchPosition" => {
            let (ty, converted) = (quote!(impl Into<WatchPosition>), quote!(Into::<WatchPosition>::into(#x)));
            [ty.clone(), converted.clone(), ty, converted, quote!(#x)]
        }
        "&Key" => [quote!(&Key), quote!(&#x.0), quote!(&Key), quote!((#x.0).0.clone()), quote!(&#x)],
        // Only a blocking function can borrow a writer.
        "&mutdynWrite" => [quote!(impl Write), quote!(&mut { #x }), quote!(), quote!(), quote!()],
        _ => return None,
    })
}

/// Gives the handles in a result their public form.
fn wrap_result(own: &Ident, output: &ReturnType, value: TokenStream, is_async: bool) -> TokenStream {
    let ReturnType::Type(_, ty) = output else { return value };
    wrap(own, ty, &value, is_async).unwrap_or(value)
}

/// None if the type has no handle.
fn wrap(own: &Ident, ty: &Type, value: &TokenStream, is_async: bool) -> Option<TokenStream> {
    let Type::Path(path) = ty else { return None };
    let last = path.path.segments.last()?;
    let name = if last.ident == "Self" { own } else { &last.ident };
    if HANDLES.iter().any(|handle| name == handle) {
        let blocking = quote!(crate::blocking::#name(#value));
        return Some(if is_async { quote!(crate::#name(#blocking)) } else { blocking });
    }
    let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
    let GenericArgument::Type(content) = arguments.args.first()? else { return None };
    let content = wrap(own, content, &quote!(it), is_async)?;
    Some(match name == "Vec" {
        true => quote!(#value.into_iter().map(|it| #content).collect()),
        false => quote!(#value.map(|it| #content)),
    })
}

/// Removes the attributes with this name, and returns them.
fn take(attrs: &mut Vec<Attribute>, name: &str) -> Vec<Attribute> {
    attrs.extract_if(.., |attr| attr.path().is_ident(name)).collect()
}

fn first_paragraph(docs: &[Attribute]) -> Vec<&Attribute> {
    let is_blank = |attr: &Attribute| {
        let text = attr.meta.require_name_value().map(|pair| &pair.value);
        matches!(text, Ok(Expr::Lit(ExprLit { lit: Lit::Str(line), .. })) if line.value().trim().is_empty())
    };
    docs.iter().take_while(|attr| !is_blank(attr)).collect()
}
