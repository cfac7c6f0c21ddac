//! Declares the JSON of results.

/// Declares structs whose fields are those of `--json`. Scripts depend on their names and types.
///
/// A struct with parameters gets a function `new`, so that each field is written once, with its type and its value.
#[macro_export]
macro_rules! fields {
    () => {};
    ($(#[$doc:meta])* $vis:vis struct $name:ident {
        $($(#[$serde:meta])* $field:ident: $type:ty),* $(,)?
    } $($rest:tt)*) => {
        $(#[$doc])*
        #[derive(serde::Serialize)]
        $vis struct $name { $($(#[$serde])* $vis $field: $type,)* }
        $crate::fields! { $($rest)* }
    };
    ($(#[$doc:meta])* $vis:vis struct $name:ident($($parameter:ident: $given:ty),*) {
        $($(#[$serde:meta])* $field:ident: $type:ty = $value:expr),* $(,)?
    } $($rest:tt)*) => {
        $crate::fields! { $(#[$doc])* $vis struct $name { $($(#[$serde])* $field: $type),* } $($rest)* }
        impl $name {
            $vis fn new($($parameter: $given),*) -> Self {
                Self { $($field: $value),* }
            }
        }
    };
}
