//! How a request is declared. A row of `requests!` has the request's fields, everything that members and clients
//! must know about it, and its answer:
//!
//! ```text
//! /// Sets a member's share of the sources.
//! SetWeight { member: MemberId, weight: u32 } = 25 =>
//!     write(Base).once().with("member", member).with("weight", weight).audited_by_fields("member weight"),
//!     fn set_weight -> () { Answer::Done => () };
//! ```
//!
//! The expression after `=>` begins with the kind of the request, which needs the feature that adds it, so a new
//! request does not compile without one. Its methods then state what differs from the kind. The defaults admit only
//! full operators, with a quorum. They demand no approval: that is right for a request that only reads, adds keys,
//! takes access away, keeps the group running, or is of use only with the recovery key. Audit fields are named one by
//! one, because requests contain secrets.
//!
//! The part from `fn` on is optional. It defines a function in [`crate::typed`] that takes the request's fields, and
//! knows the answer. With `fn name(arguments) -> Result { .. } for request`, the function has other arguments.
//!
//! Only a request that stands directly in `ClientRequest` has a number, because those come from many files. In the
//! enums within it, the order of the rows is the wire format.
//!
//! # Adding a request
//!
//! First look for a request that does nearly the same, and extend it.
//!
//! 1. Add the row at the end of the feature's own enum, such as `BackupRequest`. If the feature has none, add it to its
//!    `client_requests`, with the next free number. A request between members is a row in
//!    `engine/protocol/src/members/requests.rs`.
//! 2. Add the answer at the end of its enum.
//! 3. Build the workspace. The compiler asks for the arm in `engine/src/requests` that executes the request. For a call to
//!    the virtual slot, it also asks for its audit record, because only the member knows the objects that it concerns.
//! 4. Add a sample to `tests/tests/fuzz/wire.rs`. Try the request against each role in
//!    `tests/tests/group/access/partition_table`, and give it a place in `tests/tests/group/access/effects`.

use crate::{AuditDetails, Change, Guarded, InDoubt};
use keyraft_core::domain::{Feature, GuardedAction, PartitionId};
use std::fmt::Display;

/// Defines an enum of requests, its method `info`, and the module `constructors` with the typed requests.
macro_rules! requests {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident -> $info_type:ty $(, within ClientRequest::$outer:ident)? {$(
            $(#[$doc:meta])*
            $variant:ident
            $(($($(#[$item_attribute:meta])* $item:ident: $item_type:ty),+ $(,)?))?
            $({$($(#[$field_attribute:meta])* $field:ident: $field_type:ty),+ $(,)?})?
            $(= $number:literal)? => $info:expr
            $(, fn $function:ident $(($($argument:tt)*))? -> $result:ty { $($answer:tt)+ } $(for $request:expr)?)?;
        )+}
    ) => {
        $(#[$attribute])*
        pub enum $name {$(
            $(#[$doc])*
            $variant
            $(($($(#[$item_attribute])* $item_type),+))?
            $({$($(#[$field_attribute])* $field: $field_type),+})?,
        )+}

        impl $name {
            /// The names of its variants, for the tests that have to try each.
            pub const VARIANTS: &[&str] = &[$(stringify!($variant)),+];
            #[allow(dead_code, reason = "the variants of most enums have none")]
            pub(crate) const NUMBERS: &[u32] = &[$($($number,)?)+];

            /// What is declared about this request.
            #[allow(unused_variables, reason = "a declaration uses only some of its fields")]
            pub fn info(&self) -> $info_type {
                match self {
                    $(Self::$variant $(($($item),+))? $({$($field),+})? => $info,)+
                }
            }
        }

        $(impl From<$name> for $crate::ClientRequest {
            fn from(request: $name) -> Self {
                Self::$outer(request.into())
            }
        })?

        pub(crate) mod constructors {
            #[allow(unused_imports, reason = "an enum may have no typed request")]
            use super::*;

            $($crate::declaration::constructor! {
                [$($($item: $item_type),+)? $($($field: $field_type),+)?]
                [$name::$variant $(($($item),+))? $({$($field),+})?]
                $($function $(($($argument)*))? -> $result { $($answer)+ } $(for $request)?)?
            })+
        }
    };
}
pub(crate) use requests;

/// Defines the typed request of a row, if it has one. It gets the row's fields, and the request that is made of them.
macro_rules! constructor {
    ($fields:tt $request:tt) => {};
    ([$($fields:tt)*] [$request:expr] $function:ident -> $result:ty { $($answer:tt)+ }) => {
        $crate::declaration::constructor! { [] [] $function($($fields)*) -> $result { $($answer)+ } for $request }
    };
    (
        $fields:tt $unused:tt
        $function:ident($($argument:tt)*) -> $result:ty { $($answer:pat => $value:expr),+ } for $request:expr
    ) => {
        #[doc = concat!("Sends `", stringify!($request), "`.")]
        pub fn $function($($argument)*) -> $crate::typed::TypedRequest<$result> {
            let read = |answer| match answer {
                $($answer => Ok($value),)+
                _ => Err($crate::ApiError::unexpected_answer()),
            };
            $crate::typed::TypedRequest { request: $crate::ClientRequest::from($request), read }
        }
    };
}
pub(crate) use constructor;

/// What is declared about a client's request.
pub struct RequestInfo<'a> {
    /// Who may send it.
    pub senders: Senders,
    /// True if an operator with a certificate gets the answer although no quorum confirms that it is still listed.
    pub works_without_quorum: bool,
    /// True if a member answers it while its history conflicts with the group's.
    pub works_in_conflict: bool,
    /// True if it needs its level only from the members that receive it, and not from the whole group.
    pub(crate) works_during_upgrade: bool,
    /// Where the request is executed.
    pub route: Route,
    /// What is unknown if an attempt has no answer.
    pub in_doubt: InDoubt,
    /// What a member needs to decode it.
    pub feature: Feature,
    /// The command that `explain` shows. Calls about objects are shown by their kind instead.
    pub command: Option<&'static str>,
    /// The action and the detail of its audit record. The member describes calls about objects itself.
    pub audit: Option<(&'static str, String)>,
    /// The partition of that record, if the request names it by its number.
    pub partition: PartitionId,
    /// The named fields of that record.
    pub(crate) fields: AuditDetails,
    /// What has to be approved in a group with a rule.
    pub(crate) guarded: Option<Guarded<'a>>,
    /// The id under which it is executed once.
    pub(crate) id: Option<Change>,
    pub(crate) needs_id: bool,
    pub(crate) may_revoke: bool,
    pub(crate) issues_client_key: bool,
}

/// To whom a request is open. What a client may do within a partition depends on its grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Senders {
    /// No client. One member sends it to another.
    Members,
    /// Root or the member's own user at its socket, and the program that contains the member.
    LocalOperators,
    /// These, and operators with a certificate that are not read-only.
    FullOperators,
    /// Read-only operators too.
    AllOperators,
    /// All clients but read-only operators.
    SlotClients,
    /// All operators, and applications with a certificate.
    AllButSocketUsers,
    /// All clients.
    All,
}

/// Where a request is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// At the member that received it. The virtual slot forwards its calls by its own rules.
    Here,
    /// At the primary.
    Primary,
}

/// A read at the member that receives it.
pub(crate) fn read(feature: Feature) -> RequestInfo<'static> {
    RequestInfo {
        senders: Senders::FullOperators,
        works_without_quorum: false,
        works_in_conflict: false,
        works_during_upgrade: false,
        route: Route::Here,
        in_doubt: InDoubt::Nothing,
        feature,
        command: None,
        audit: None,
        partition: PartitionId::DEFAULT,
        fields: AuditDetails::default(),
        guarded: None,
        id: None,
        needs_id: false,
        may_revoke: false,
        issues_client_key: false,
    }
}

/// A read that is open to read-only operators.
pub(crate) fn listing(feature: Feature) -> RequestInfo<'static> {
    read(feature).sent_by(Senders::AllOperators)
}

/// A listing that has to work when the group does not.
pub(crate) fn diagnostic(feature: Feature) -> RequestInfo<'static> {
    listing(feature).without_quorum()
}

/// A request to the primary that leaves nothing in doubt.
pub(crate) fn primary_read(feature: Feature) -> RequestInfo<'static> {
    RequestInfo { route: Route::Primary, ..read(feature) }
}

/// A change by the primary that creates or sets something.
pub(crate) fn write(feature: Feature) -> RequestInfo<'static> {
    RequestInfo { in_doubt: InDoubt::Creation, ..primary_read(feature) }
}

/// The same by the member that receives it.
pub(crate) fn local_write(feature: Feature) -> RequestInfo<'static> {
    RequestInfo { in_doubt: InDoubt::Creation, ..read(feature) }
}

/// A change by the primary whose repetition returns its first result.
pub(crate) fn modification(feature: Feature) -> RequestInfo<'static> {
    RequestInfo { in_doubt: InDoubt::Modification, ..primary_read(feature) }
}

impl<'a> RequestInfo<'a> {
    /// What the whole group needs beyond release 0.3.0, because the request may reach any member.
    pub fn group_feature(&self) -> Option<Feature> {
        Some(self.feature).filter(|feature| *feature != Feature::Base && !self.works_during_upgrade)
    }

    pub(crate) fn sent_by(self, senders: Senders) -> Self {
        Self { senders, ..self }
    }

    pub(crate) fn without_quorum(self) -> Self {
        Self { works_without_quorum: true, works_in_conflict: true, ..self }
    }

    pub(crate) fn in_conflict(self, works_in_conflict: bool) -> Self {
        Self { works_in_conflict, ..self }
    }

    /// It has no id of its own, and gets one from its sender.
    pub(crate) fn once(self) -> Self {
        Self { needs_id: true, ..self }
    }

    pub(crate) fn with_id(self, id: Change) -> Self {
        Self { id: Some(id), ..self }
    }

    /// It may take access away, so its sender asks afterwards whether that is final.
    pub(crate) fn revoking(self, may_revoke: bool) -> Self {
        Self { may_revoke, ..self }
    }

    pub(crate) fn issuing_client_key(self, issues_client_key: bool) -> Self {
        Self { issues_client_key, ..self }
    }

    pub(crate) fn guarded_as(self, guarded: Guarded<'a>) -> Self {
        Self { guarded: Some(guarded), ..self }
    }

    pub(crate) fn guarded_by(self, action: impl Into<Option<GuardedAction>>) -> Self {
        Self { guarded: action.into().map(|action| Guarded::Action(action, None)), ..self }
    }

    /// Adds a field to its audit record.
    pub(crate) fn with(self, name: &'static str, value: impl Display) -> Self {
        Self { fields: self.fields.with(name, value), ..self }
    }

    pub(crate) fn with_some(self, name: &'static str, values: impl IntoIterator<Item: Display>) -> Self {
        Self { fields: self.fields.with_some(name, values), ..self }
    }

    pub(crate) fn with_all(mut self, fields: AuditDetails) -> Self {
        self.fields.0.extend(fields.0);
        self
    }

    /// The action is part of the audit log's format. It is also the command, unless `shown_as` follows.
    pub(crate) fn audited(self, action: &'static str, detail: impl Display) -> Self {
        Self { audit: Some((action, detail.to_string())), ..self.shown_as(action) }
    }

    /// The same, with the fields so far as its detail.
    pub(crate) fn audited_by_fields(self, action: &'static str) -> Self {
        let detail = self.fields.to_string();
        self.audited(action, detail)
    }

    pub(crate) fn shown_as(self, command: &'static str) -> Self {
        Self { command: Some(command), ..self }
    }

    pub(crate) fn in_partition(self, partition: PartitionId) -> Self {
        Self { partition, ..self }
    }
}
