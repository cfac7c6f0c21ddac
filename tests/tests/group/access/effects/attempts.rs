//! The ways to each effect, and the guards that have to stop them.

use super::Target;
use keyraft::blocking::Group;
use keyraft::{ClientRole, Derivation, Error, KeySpec, KeyWrap};
use std::fmt;
use {Effect::*, Kind::*};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Reveal,
    Replace,
    /// Another key gets its label or its id.
    TakeName,
    Destroy,
    Use,
    Widen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    CommandLine,
    LibraryOfOperator,
    LibraryOfClient,
    Module,
    Kmip,
    Http,
    Apply,
}

impl Interface {
    pub fn is_operator(self) -> bool {
        matches!(self, Self::CommandLine | Self::LibraryOfOperator | Self::Apply)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// Shows that an attempt works.
    None,
    Protection,
    Rule,
    /// A read-only operator, or a client with the role user.
    Role,
    /// An operator or a client of another partition.
    Limit,
    /// An officer whose grant allows everything with other keys and values.
    Scope,
    Lock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Key,
    Value,
    KmipSecret,
}

/// NAME, ID and STRANGER stand for those of the target.
#[derive(Clone, Copy)]
pub enum Way {
    Command(&'static str),
    File(&'static str),
    /// A function of kmip_effects.py.
    Script(&'static str),
    /// A method, a path and a body.
    Http(&'static str, &'static str, &'static str),
    Call(fn(&Group, &Target) -> Result<String, Error>),
}

#[derive(Clone, Copy)]
pub struct Attempt {
    pub interface: Interface,
    pub effect: Effect,
    pub kind: Kind,
    /// The requests that would have the effect.
    pub requests: &'static str,
    pub way: Way,
    /// False if it must not work even without a guard.
    is_possible: bool,
    /// The guards for which the manual makes an exception, in either direction.
    exceptions: &'static [Guard],
}

impl Attempt {
    pub fn succeeds_despite(&self, guard: Guard) -> bool {
        let (is_operator, is_change) = (self.interface.is_operator(), !matches!(self.effect, Reveal | Use));
        let stops = match guard {
            Guard::None => false,
            Guard::Protection => is_change,
            Guard::Rule => is_operator && (self.effect, self.kind) != (TakeName, Key),
            Guard::Role => is_operator || is_change,
            Guard::Limit | Guard::Scope => true,
            Guard::Lock => (self.effect, self.kind) == (Reveal, Key),
        };
        self.is_possible && stops == self.exceptions.contains(&guard)
    }

    fn never(self) -> Self {
        Self { is_possible: false, ..self }
    }

    fn except(self, exceptions: &'static [Guard]) -> Self {
        Self { exceptions, ..self }
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way = match self.way {
            Way::Command(text) | Way::File(text) | Way::Script(text) | Way::Http(_, text, _) => text,
            Way::Call(_) => "",
        };
        write!(
            f,
            "{:?} of a {:?} by {:?} ({}) {way:?}",
            self.effect, self.kind, self.interface, self.requests
        )
    }
}

fn attempt(interface: Interface, effect: Effect, kind: Kind, requests: &'static str, way: Way) -> Attempt {
    Attempt { interface, effect, kind, requests, way, is_possible: true, exceptions: &[] }
}

/// Protection is no guard against these: it covers no access, no name of a data object, and no forced deletion.
const UNPROTECTED: &[Guard] = &[Guard::Protection];

pub fn attempts() -> Vec<Attempt> {
    [
        commands(),
        calls(Interface::LibraryOfOperator),
        calls(Interface::LibraryOfClient),
        scripts(),
        routes(),
        files(),
    ]
    .concat()
}

fn commands() -> Vec<Attempt> {
    let by = |effect, kind, requests, line| {
        attempt(Interface::CommandLine, effect, kind, requests, Way::Command(line))
    };
    let of_every_kind = |kind| {
        let show = by(Reveal, kind, "SlotRequest::Read", "key show NAME --partition p --json");
        [
            if kind == Key { show.never() } else { show },
            by(Destroy, kind, "KeyManagement::Destroy", "key delete NAME --partition p"),
            by(Destroy, kind, "KeyManagement::ForceDestroy", "key delete NAME --partition p --force")
                .except(UNPROTECTED),
            by(Destroy, kind, "PartitionChange::Move", "key move NAME --partition p --to other"),
        ]
    };
    let of_data = |kind| {
        let all = [
            by(Reveal, kind, "ValueCall::Get", "value get NAME --partition p"),
            by(Replace, kind, "ValueCall::Write", "value put NAME --partition p --in other-content"),
            by(Destroy, kind, "ValueCall::Write", "value delete NAME --partition p"),
            by(Reveal, kind, "ValueCall::Versions", "value get NAME --version 1 --partition p"),
            by(
                Replace,
                kind,
                "ValueCall::Transact",
                "value put NAME --partition p --in other-content --expires 1h",
            ),
        ];
        let second = "key import data other-content --label NAME --partition p --allow-duplicate";
        let all = all.map(|attempt| if kind == Value { attempt } else { attempt.never() });
        all.into_iter().chain([by(TakeName, kind, "CreateMethod::Batch", second).except(UNPROTECTED)])
    };
    let of_keys = [
        // It only takes away, and a locked key has nothing to lose.
        by(Replace, Key, "SlotRequest::SetAttributes", "key restrict NAME --partition p")
            .except(&[Guard::Protection, Guard::Lock]),
        by(Use, Key, "SlotRequest::Use", "key encrypt NAME --partition p --in other-content"),
        by(
            TakeName,
            Key,
            "CreateMethod::Batch",
            "key create ec:p256 --label NAME --partition p --allow-duplicate",
        ),
        by(
            TakeName,
            Key,
            "CreateMethod::Batch",
            "key import aes:256 other-key --encoding hex --label to-NAME --id ID --partition p",
        ),
        by(Widen, Key, "PartitionChange::Grant", "client grant STRANGER --partition p --role user")
            .except(UNPROTECTED),
    ];
    let scoped = "client grant STRANGER --partition p --role user --allow key:NAME=encrypt";
    let all = [Key, Value, KmipSecret].into_iter().flat_map(of_every_kind);
    let all = all.chain([by(Widen, Key, "PartitionChange::GrantScope", scoped).except(UNPROTECTED)]);
    let in_front = by(
        TakeName,
        KmipSecret,
        "CreateMethod::Batch",
        "key create aes:256 --label NAME --partition p --allow-duplicate",
    );
    all.chain([in_front.except(UNPROTECTED)])
        .chain([Value, KmipSecret].into_iter().flat_map(of_data))
        .chain(of_keys)
        .collect()
}

fn done<T>(result: Result<T, Error>) -> Result<String, Error> {
    result.map(|_| String::new())
}

fn contents<'a>(values: impl IntoIterator<Item = &'a keyraft::Value>) -> String {
    values.into_iter().map(|value| String::from_utf8_lossy(value.data())).collect()
}

fn wrap(group: &Group, target: &Target) -> Result<Vec<u8>, Error> {
    group.find("kek")?.wrap_key(KeyWrap::AesKw, &group.find(&target.name)?)
}

fn namesake(target: &Target) -> KeySpec {
    KeySpec::aes(256).label(&target.name)
}

fn calls(interface: Interface) -> Vec<Attempt> {
    let by = |effect, kind, requests, call| attempt(interface, effect, kind, requests, Way::Call(call));
    let of_data = |kind| {
        [
            by(Reveal, kind, "ValueCall::Get", |group, it| Ok(contents(&group.values().get(&it.name)?))),
            by(Reveal, kind, "ValueCall::List", |group, it| {
                Ok(contents(&group.values().list(&it.name)?.values))
            }),
            by(Replace, kind, "ValueCall::Write", |group, it| done(group.values().put(&it.name, "other"))),
            by(Destroy, kind, "ValueCall::Write", |group, it| done(group.values().delete(&it.name))),
        ]
    };
    let of_values = [
        by(Reveal, Value, "ValueCall::Range", |group, it| {
            Ok(contents(&group.values().prefix(&it.name).limit(1).read()?.values))
        }),
        by(Reveal, Value, "ValueCall::Versions", |group, it| {
            Ok(contents(&group.values().get_version(&it.name, 1)?))
        }),
        by(Replace, Value, "ValueCall::Transact", |group, it| {
            done(
                group
                    .values()
                    .txn()
                    .put(format!("beside {}", it.name), "new")
                    .put(&it.name, "other")
                    .commit(),
            )
        }),
        by(Destroy, Value, "ValueCall::Transact", |group, it| {
            done(group.values().txn().delete(&it.name).commit())
        }),
        by(Destroy, Value, "ValueCall::EndLease", |group, it| {
            let lease = group.values().lease(std::time::Duration::from_secs(60))?;
            lease.put(&it.name, "other")?;
            done(lease.end())
        }),
    ];
    let watch = by(Reveal, Value, "ValueCall::Changes", |group, it| {
        let first = group.values().list("no such prefix")?.revision;
        let before = keyraft::Revision::from(u64::from(first) - 4);
        Ok(contents(&group.values().watch(&it.name, before)?.recv()?.value))
    });
    let grant = by(Widen, Key, "PartitionChange::Grant", |group, it| {
        done(group.admin().grant(&it.stranger, "p", ClientRole::User))
    });
    let wrapped = by(Reveal, Key, "SlotRequest::Wrap", |group, it| wrap(group, it).map(|_| "wrapped".into()));
    let of_keys = [
        wrapped,
        by(Use, Key, "SlotRequest::Use", |group, it| done(group.find(&it.name)?.encrypt(b"text"))),
        by(Destroy, Key, "SlotRequest::Destroy", |group, it| done(group.find(&it.name)?.delete())),
        by(TakeName, Key, "CreateMethod::Generate", |group, it| done(group.generate(namesake(it)))),
        by(TakeName, Key, "CreateMethod::Create", |group, it| {
            done(group.import(KeySpec::aes(256).id(it.name.as_str()), &[7; 32]))
        }),
        // Under a rule, the use of the base key needs approval.
        by(TakeName, Key, "CreateMethod::Derive", |group, it| {
            done(group.find("base")?.derive_key(Derivation::hkdf_sha256("salt", "info"), namesake(it)))
        })
        .except(if interface.is_operator() { &[Guard::Rule] } else { &[] }),
        if interface.is_operator() { grant.except(UNPROTECTED) } else { grant.never() },
    ];
    [&of_data(Value)[..], &of_data(KmipSecret).map(Attempt::never), &[watch], &of_values, &of_keys].concat()
}

fn scripts() -> Vec<Attempt> {
    let module =
        |effect, kind, requests, name| attempt(Interface::Module, effect, kind, requests, Way::Script(name));
    let kmip =
        |effect, kind, requests, name| attempt(Interface::Kmip, effect, kind, requests, Way::Script(name));
    let of_every_kind = |kind| {
        [
            module(Reveal, kind, "SlotRequest::ReadAhead", "read"),
            module(
                Replace,
                kind,
                "SlotRequest::SetAttributes",
                if kind == Key { "rename" } else { "overwrite" },
            ),
            module(Destroy, kind, "SlotRequest::Destroy", "destroy"),
            kmip(Reveal, kind, "SlotRequest::ReadValue", "kmip_get"),
            kmip(Replace, kind, "SlotRequest::SetAttributes", "kmip_rename"),
            kmip(Destroy, kind, "SlotRequest::Destroy", "kmip_destroy"),
        ]
    };
    let of_keys = [
        module(Reveal, Key, "SlotRequest::Wrap", "wrap"),
        module(Use, Key, "SlotRequest::Use", "encrypt"),
        module(Widen, Key, "SlotRequest::SetAttributes", "add_usage"),
        module(TakeName, Key, "CreateMethod::GeneratePair", "generate_pair"),
        module(TakeName, Key, "CreateMethod::Copy", "copy_another"),
        module(TakeName, Key, "CreateMethod::Unwrap", "unwrap_another"),
        module(TakeName, Key, "SlotRequest::SetAttributes", "rename_another"),
        kmip(Use, Key, "SlotRequest::Use", "kmip_encrypt"),
        kmip(Widen, Key, "SlotRequest::SetAttributes", "kmip_add_usage").never(),
        // A Name is unique anyway.
        kmip(TakeName, Key, "CreateMethod::Batch", "kmip_register").never(),
    ];
    [Key, Value, KmipSecret].into_iter().flat_map(of_every_kind).chain(of_keys).collect()
}

fn routes() -> Vec<Attempt> {
    let by = |effect, kind, requests, method, path, body| {
        attempt(Interface::Http, effect, kind, requests, Way::Http(method, path, body))
    };
    let of_data = |kind| {
        let edit = |effect, method, path, body| by(effect, kind, "ValueCall::Edit", method, path, body);
        [
            by(Reveal, kind, "ValueCall::Versions", "GET", "secret/data/NAME", ""),
            edit(Replace, "POST", "secret/data/NAME", r#"{"data": {"a": "other"}}"#),
            edit(Destroy, "DELETE", "secret/data/NAME", ""),
            edit(Destroy, "POST", "secret/delete/NAME", r#"{"versions": [1]}"#),
            edit(Destroy, "POST", "secret/destroy/NAME", r#"{"versions": [1]}"#),
            by(Destroy, kind, "ValueCall::Write", "DELETE", "secret/metadata/NAME", ""),
        ]
    };
    [of_data(Value), of_data(KmipSecret).map(Attempt::never)].concat()
}

fn files() -> Vec<Attempt> {
    let by = |effect, way| attempt(Interface::Apply, effect, Key, "ManagementRequest::Change", way);
    let grant = "[partitions.p]\n[clients.'STRANGER']\ngrants = [{ partition = 'p', role = 'user' }]";
    vec![
        by(Reveal, Way::Command("export")).never(),
        by(Replace, Way::File("[partitions.p.keys.NAME]\ntype = 'ec:p256'")).never(),
        by(TakeName, Way::File("[partitions.p.keys.second-NAME]\ntype = 'aes:256'\nid = 'ID'")).never(),
        by(
            Destroy,
            Way::File("[partitions.p.keys.NAME]\ntype = 'aes:256'\ngenerate = false\nprotected = false"),
        )
        .never(),
        by(Widen, Way::File(grant)).except(UNPROTECTED),
    ]
}
