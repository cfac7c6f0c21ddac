//! Turns a table of functions into entry points for C.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use cryptoki_sys::*;

use crate::module::{self, Module, initialization};
use crate::operation::OperationKind;
use crate::rv::{Result, Rv};
use crate::session::Session;

/// Executes the body of a function, and converts its result into a CK_RV. A panic becomes CKR_GENERAL_ERROR.
pub(super) fn catch_panic(work: impl FnOnce() -> Result<()>) -> CK_RV {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => CKR_OK,
        Ok(Err(rv)) => rv.0,
        Err(_) => CKR_GENERAL_ERROR,
    }
}

/// The same, for functions that need an initialised module.
pub(super) fn with_module(work: impl FnOnce(&Module) -> Result<()>) -> CK_RV {
    catch_panic(|| work(&*initialization::current(super::host::process_id())?))
}

/// The same, for functions that need a session.
pub(super) fn with_session(handle: CK_SESSION_HANDLE, work: impl FnOnce(&Session) -> Result<()>) -> CK_RV {
    catch_panic(|| {
        let session: Arc<Session> = initialization::current(super::host::process_id())?.session(handle)?;
        work(&session).map_err(Rv::in_session)
    })
}

/// The same, for functions that continue operations. Every error ends those, except a short buffer.
pub(super) fn with_operations(
    handle: CK_SESSION_HANDLE,
    operations: &[Active],
    work: impl FnOnce(&Session) -> Result<()>,
) -> CK_RV {
    with_session(handle, |session| {
        work(session).inspect_err(|rv| {
            if rv.0 != CKR_BUFFER_TOO_SMALL {
                operations.iter().for_each(|operation| operation.end(session));
            }
        })
    })
}

/// Defines one function of a table in `functions!`. It converts one argument after the other. Each of them
/// adds its parameters in C, the conversion of its pointers, and how the result is returned. The parameters
/// `first` and `second` of different arguments are different ones, by the rules of macros.
macro_rules! function {
    // The module or session that the body uses.
    ($name:ident [$session:ident: Session, $($more:tt)*] $body:expr) => {
        function!(@ [$name with_session [$session,] [$session] [$session: CK_SESSION_HANDLE,] [] []]
            [$($more)*] $body);
    };
    ($name:ident [$session:ident: Session[$($active:ident $(($kind:ident))?),+], $($more:tt)*] $body:expr) => {
        function!(@ [$name with_operations
            [$session, &[$(super::entry::Active::$active $(($crate::operation::OperationKind::$kind))?),+],]
            [$session] [$session: CK_SESSION_HANDLE,] [] []] [$($more)*] $body);
    };
    ($name:ident [$module:ident: Module, $($more:tt)*] $body:expr) => {
        function!(@ [$name with_module [] [$module] [] [] []] [$($more)*] $body);
    };
    ($name:ident $arguments:tt $body:expr) => {
        function!(@ [$name catch_panic [] [] [] [] []] $arguments $body);
    };

    // Input.
    (@ $state:tt [$a:ident: Bytes, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_BYTE_PTR, CK_ULONG, input::bytes] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Bytes>, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_BYTE_PTR, CK_ULONG, input::optional_bytes] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Pin, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_BYTE_PTR, CK_ULONG, input::pin] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Template, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a *mut CK_ATTRIBUTE, CK_ULONG, input::template] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: NoParameter, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_VOID_PTR, CK_ULONG, parameters::no_parameter] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: GcmMessage, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_VOID_PTR, CK_ULONG, parameters::gcm_message] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Mechanism, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_MECHANISM, parameters::mechanism] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Mechanism>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_MECHANISM, parameters::optional_mechanism] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<EncryptionMechanism>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_MECHANISM, parameters::encryption_mechanism] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<BareMechanism>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_MECHANISM, parameters::bare_mechanism] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<InitializeArguments>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a CK_VOID_PTR, input::initialize_arguments] [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Text>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut CK_UTF8CHAR, input::text] [$($more)*] $body);
    };

    // Output.
    (@ $state:tt [$a:ident: Buffer, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_BYTE_PTR, CK_ULONG_PTR, results::output_buffer, write_output]
            [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Option<Buffer>, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_BYTE_PTR, CK_ULONG_PTR, results::optional_buffer, write_optional]
            [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Attributes, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a *mut CK_ATTRIBUTE, CK_ULONG, input::attribute_types, write_attributes]
            [$($more)*] $body);
    };
    (@ $state:tt [$a:ident: Random, $($more:tt)*] $body:expr) => {
        function!(@two $state [$a CK_BYTE_PTR, CK_ULONG, results::filled_length, write_random]
            [$($more)*] $body);
    };
    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] $let:tt [$($write:tt)*]]
        [$a:ident: List<$type:ty>, $($more:tt)*] $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: *mut $type, count: CK_ULONG_PTR,] $let
            [$($write)* [write_list $a, count]]] [$($more)*] $body);
    };
    // A missing variable is an error before anything is created for it.
    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [$($let:tt)*] [$($write:tt)*]]
        [$a:ident: Out<$type:ty>, $($more:tt)*] $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: *mut $type,] [super::input::not_null($a)?; $($let)*]
            [$($write)* [write_value $a]]] [$($more)*] $body);
    };

    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [] []] [$a:ident: Found,] $body:expr) => {
        function!(@ [$name $run $handle $scope
            [$($c)* list: *mut CK_OBJECT_HANDLE, $a: CK_ULONG, count: CK_ULONG_PTR]
            [super::input::not_null(count)?; if $a > 0 { super::input::not_null(list)?; }]
            [[write_found list, $a, count]]] [] $body);
    };

    // A pointer to another type that may be NULL, or any other type, which is the same in C.
    (@ $state:tt [$a:ident: Option<$type:ty>, $($more:tt)*] $body:expr) => {
        function!(@one $state [$a *mut $type, input::optional] [$($more)*] $body);
    };
    (@ [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] $let:tt $write:tt]
        [$a:ident: $type:ty, $($more:tt)*] $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: $type,] $let $write] [$($more)*] $body);
    };

    (@one [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [$($let:tt)*] $write:tt]
        [$a:ident $type:ty, $file:ident::$convert:ident] $more:tt $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* $a: $type,]
            // SAFETY: callers pass the pointers that PKCS#11 requires, as each conversion demands.
            [$($let)* let $a = unsafe { super::$file::$convert($a)? };] $write] $more $body);
    };
    (@two [$name:ident $run:ident $handle:tt $scope:tt [$($c:tt)*] [$($let:tt)*] [$($write:tt)*]]
        [$a:ident $first:ty, $second:ty, $file:ident::$convert:ident $(, $return:ident)?] $more:tt $body:expr) => {
        function!(@ [$name $run $handle $scope [$($c)* first: $first, second: $second,]
            // SAFETY: as above.
            [$($let)* let $a = unsafe { super::$file::$convert(first, second)? };]
            [$($write)* $([$return first, second])?]] $more $body);
    };

    // All arguments are converted.
    (@ [$name:ident $run:ident [$($handle:tt)*] [$($scope:tt)*] [$($c:tt)*] [$($let:tt)*] $write:tt]
        [] $body:expr) => {
        #[unsafe(no_mangle)]
        pub(super) unsafe extern "C" fn $name($($c)*) -> CK_RV {
            super::host::run_shielded(&mut || {
                super::entry::$run($($handle)* |$($scope)*| {
                    $($let)*
                    function!(@return $write $body)
                })
            })
        }
    };
    (@return [] $body:expr) => {
        $body
    };
    (@return [[$write:ident $($place:ident),*]] $body:expr) => {{
        let result: $crate::rv::Result<_> = $body;
        // SAFETY: as above.
        unsafe { super::results::$write(result?, $($place),*) }
    }};
    (@return [[$write:ident $($one:ident),*] [$again:ident $other:ident]] $body:expr) => {{
        let results = $body?;
        // SAFETY: as above.
        unsafe { super::results::$write(results.0, $($one),*).and(super::results::$again(results.1, $other)) }
    }};
}

/// Defines functions of PKCS#11. Each line has the arguments in the order of the standard, and an expression that
/// returns the result.
///
/// | argument | in C | in the expression |
/// | --- | --- | --- |
/// | Session | session handle | the session |
/// | `Session[..]` | session handle | the session. An error ends the [`Active`] operations in the brackets |
/// | Module | nothing | the initialised module |
/// | Bytes, Pin | pointer and length | the bytes |
/// | Template | list and number of attributes | the attributes |
/// | Mechanism | pointer | the mechanism with its parameter |
/// | GcmMessage | pointer and length | the parameter of a message |
/// | `Option<T>` | as T | None if the pointer is NULL |
/// | Buffer | pointer and length | the length of the buffer. The result is the output |
/// | `Out<T>`, `List<T>` | pointer; list and number | nothing. The result is the value or the list |
/// | Attributes, Found, Random | as in C_GetAttributeValue, C_FindObjects, C_GenerateRandom | the request |
/// | any other | the same | the same |
macro_rules! functions {
    ($($name:ident($($arguments:tt)*) => $body:expr;)*) => {
        $(function!($name [$($arguments)*,] $body);)*
    };
}

// An error ends the operation that a function continues, even if its arguments could not be read (PKCS#11 v3.1
// section 5.8.2 and the similar ones).

/// What a function continues.
#[derive(Clone, Copy)]
pub(super) enum Active {
    Digest,
    Keyed(OperationKind),
    /// A message of several parts. Its operation stays active for the next message.
    Message(OperationKind),
}

impl Active {
    /// Ends it, if it is active.
    pub fn end(self, session: &Session) {
        match self {
            Self::Digest => session.cancel_digest(),
            Self::Keyed(kind) => module::cancel(session, kind).unwrap_or_default(),
            Self::Message(kind) => drop(session.take_multipart(kind)),
        }
    }
}
