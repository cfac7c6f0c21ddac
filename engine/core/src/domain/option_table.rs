//! The names and values of the options, as commands read and show them.

use super::client::LoginForChanges;
use super::group::AutoRecovery;
use super::options::{
    AuditFull, AuditKeep, DirectChanges, Distribution, FipsMixed, GroupOption, IsolatedService, Options,
    PartialKeys, ServiceMode, WeakKeys,
};
use super::smk::RotationInterval;

/// The value of an option, as commands show and accept it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum OptionValue {
    /// One of several words.
    Word(&'static str),
    /// True or false.
    Flag(bool),
    /// A number.
    Number(u32),
    /// How members rejoin.
    #[display("{},{}s", _0.retries, _0.interval_seconds)]
    Recovery(AutoRecovery),
    /// The time between rotations.
    Interval(RotationInterval),
}

/// An option as commands know it.
pub struct OptionInfo {
    /// Its name.
    pub name: &'static str,
    /// What it does, for the help and for docs/reference/configuration.md.
    pub meaning: &'static str,
    /// The values that it accepts, for error messages.
    pub values: &'static str,
    /// Reads a value. None if it is not one of `values`.
    pub parse: fn(&str) -> Option<GroupOption>,
    /// Its current value.
    pub value: fn(&Options) -> OptionValue,
}

/// All options, in the order in which commands show them.
pub const OPTIONS: &[OptionInfo] = &[
    OptionInfo {
        name: "partial_keys",
        meaning: "Whether a key is created although the token of an in-sync member does not support its \
                  type. With `allow`, only the other members hold and use it.",
        values: "refuse or allow",
        parse: |text| match text {
            "refuse" => Some(GroupOption::PartialKeys(PartialKeys::Refuse)),
            "allow" => Some(GroupOption::PartialKeys(PartialKeys::Allow)),
            _ => None,
        },
        value: |options| {
            OptionValue::Word(match options.partial_keys {
                PartialKeys::Refuse => "refuse",
                PartialKeys::Allow => "allow",
            })
        },
    },
    OptionInfo {
        name: "allow_inmemory_import",
        meaning: "Lets members import keys by value if a token cannot unwrap their type. Such keys pass \
                  through the members' memory in clear, and the SMK does not protect their stored record. \
                  They stay when this is turned off.",
        values: "true or false",
        parse: |text| text.parse().ok().map(GroupOption::AllowInmemoryImport),
        value: |options| OptionValue::Flag(options.allow_inmemory_import),
    },
    OptionInfo {
        name: "isolated_service",
        meaning: "What a member without a quorum does. With `serve` it keeps using its keys. With `fence` it \
                  stops when its lease ends, so that no key is used after its deletion was acknowledged.",
        values: "serve or fence",
        parse: |text| match text {
            "serve" => Some(GroupOption::IsolatedService(IsolatedService::Serve)),
            "fence" => Some(GroupOption::IsolatedService(IsolatedService::Fence)),
            _ => None,
        },
        value: |options| {
            OptionValue::Word(match options.isolated_service {
                IsolatedService::Serve => "serve",
                IsolatedService::Fence => "fence",
            })
        },
    },
    OptionInfo {
        name: "allow_init_token",
        meaning: "Lets the security officer call C_InitToken, which deletes every key of the partition.",
        values: "true or false",
        parse: |text| text.parse().ok().map(GroupOption::AllowInitToken),
        value: |options| OptionValue::Flag(options.allow_init_token),
    },
    OptionInfo {
        name: "auto_recovery",
        meaning: "How many attempts a member that has returned makes to get back in sync. After the last attempt, \
                  the member waits for `keyraft member readmit`.",
        values: "the number of attempts (0 for none, -1 for no limit), and the time between attempts, such as 5,60s",
        parse: |text| AutoRecovery::parse(text).map(GroupOption::AutoRecovery),
        value: |options| OptionValue::Recovery(options.auto_recovery),
    },
    OptionInfo {
        name: "primary_override",
        meaning: "Whether the members' priorities count more than their uptimes when the group selects its \
                  primary. With `true`, a preferred member becomes the primary again when it returns.",
        values: "true or false",
        parse: |text| text.parse().ok().map(GroupOption::PrimaryOverride),
        value: |options| OptionValue::Flag(options.primary_override),
    },
    OptionInfo {
        name: "uptime_margin_s",
        meaning: "When the primary is selected, uptimes that differ by at most this many seconds count as \
                  equal.",
        values: "a duration from 0s to 86400s",
        parse: |text| {
            crate::duration::parse_seconds(text)
                .map(GroupOption::UptimeMargin)
                .filter(|option| option.check().is_ok())
        },
        value: |options| OptionValue::Number(options.uptime_margin_s),
    },
    OptionInfo {
        name: "direct_changes",
        meaning: "What `keyraft synchronize` does with objects that were created or deleted in one member's \
                  own slot: it undoes these changes, or applies them to the group.",
        values: "undo or adopt",
        parse: |text| match text {
            "undo" => Some(GroupOption::DirectChanges(DirectChanges::Undo)),
            "adopt" => Some(GroupOption::DirectChanges(DirectChanges::Adopt)),
            _ => None,
        },
        value: |options| {
            OptionValue::Word(match options.direct_changes {
                DirectChanges::Undo => "undo",
                DirectChanges::Adopt => "adopt",
            })
        },
    },
    OptionInfo {
        name: "weak_keys",
        meaning: "Whether RSA keys of 1,024 to 2,047 bits can be generated, imported and unwrapped. Existing \
                  ones can always be used.",
        values: "refuse or allow",
        parse: |text| match text {
            "refuse" => Some(GroupOption::WeakKeys(WeakKeys::Refuse)),
            "allow" => Some(GroupOption::WeakKeys(WeakKeys::Allow)),
            _ => None,
        },
        value: |options| {
            OptionValue::Word(match options.weak_keys {
                WeakKeys::Refuse => "refuse",
                WeakKeys::Allow => "allow",
            })
        },
    },
    OptionInfo {
        name: "fips_mixed",
        meaning: "What happens to a new key that a member in FIPS mode may not hold: it is created on the \
                  other members with a warning, or refused.",
        values: "exclude or refuse",
        parse: |text| match text {
            "exclude" => Some(GroupOption::FipsMixed(FipsMixed::Exclude)),
            "refuse" => Some(GroupOption::FipsMixed(FipsMixed::Refuse)),
            _ => None,
        },
        value: |options| {
            OptionValue::Word(match options.fips_mixed {
                FipsMixed::Exclude => "exclude",
                FipsMixed::Refuse => "refuse",
            })
        },
    },
    OptionInfo {
        name: "login_for_changes",
        meaning: "Whether creating, changing and destroying public token objects needs a login. For private \
                  ones it always does.",
        values: "required or optional",
        parse: |text| match text {
            "required" => Some(GroupOption::LoginForChanges(LoginForChanges::Required)),
            "optional" => Some(GroupOption::LoginForChanges(LoginForChanges::Optional)),
            _ => None,
        },
        value: |options| {
            OptionValue::Word(match options.login_for_changes {
                LoginForChanges::Required => "required",
                LoginForChanges::Optional => "optional",
            })
        },
    },
    OptionInfo {
        name: "audit_uses",
        meaning: "The audit log also records every use of a key.",
        values: "true or false",
        parse: |text| text.parse().ok().map(GroupOption::AuditUses),
        value: |options| OptionValue::Flag(options.audit_uses),
    },
    OptionInfo {
        name: "audit_full",
        meaning: "What a member does while it cannot write its audit log: it serves and reports the problem, \
                  or refuses the requests that it would have to record.",
        values: "continue or stop",
        parse: |text| {
            let all = [AuditFull::Continue, AuditFull::Stop];
            all.into_iter().find(|value| value.name() == text).map(GroupOption::AuditFull)
        },
        value: |options| OptionValue::Word(options.audit_full.name()),
    },
    OptionInfo {
        name: "audit_keep_mib",
        meaning: "How much each member keeps of its own and former members' audit logs.",
        values: "a number of MiB, or 0 to keep everything",
        parse: |text| text.parse().ok().map(AuditKeep).map(GroupOption::AuditKeepMib),
        value: |options| OptionValue::Number(options.audit_keep_mib.0),
    },
    OptionInfo {
        name: "service_mode",
        meaning: "Which members use keys: all active ones (`balanced`), or only the primary \
                  (`active-passive`). With `distributed`, the member that is asked also spreads the calls of \
                  applications that know only one address.",
        values: "balanced, active-passive or distributed",
        parse: |text| {
            let all = [ServiceMode::Balanced, ServiceMode::ActivePassive, ServiceMode::Distributed];
            all.into_iter().find(|mode| mode.name() == text).map(GroupOption::ServiceMode)
        },
        value: |options| OptionValue::Word(options.service_mode.name()),
    },
    OptionInfo {
        name: "distribution",
        meaning: "How the service mode `distributed` selects a member: one for each process, the one with \
                  the fewest calls in progress, or each in turn.",
        values: "source, fewest-connections or round-robin",
        parse: |text| {
            let all = [Distribution::Source, Distribution::FewestConnections, Distribution::RoundRobin];
            all.into_iter().find(|algorithm| algorithm.name() == text).map(GroupOption::Distribution)
        },
        value: |options| OptionValue::Word(options.distribution.name()),
    },
    OptionInfo {
        name: "session_pickup",
        meaning: "With distribution by source: whether members tell each other which member they have assigned to \
                  each process. A process then keeps its member when a virtual address moves or the primary changes.",
        values: "true or false",
        parse: |text| match text {
            "true" | "on" => Some(GroupOption::SessionPickup(true)),
            "false" | "off" => Some(GroupOption::SessionPickup(false)),
            _ => None,
        },
        value: |options| OptionValue::Flag(options.session_pickup),
    },
    OptionInfo {
        name: "smk_rotation",
        meaning: "The time between automatic rotations of the SMK.",
        values: "off, or a duration such as 90d",
        parse: |text| RotationInterval::parse(text).map(GroupOption::SmkRotation),
        value: |options| OptionValue::Interval(options.smk_rotation),
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::UPTIME_MARGIN_MAX_SECONDS;

    #[test]
    fn every_option_accepts_what_it_shows() {
        let values = [
            "allow",
            "true",
            "fence",
            "true",
            "5,60",
            "true",
            "7",
            "adopt",
            "allow",
            "refuse",
            "optional",
            "true",
            "stop",
            "64",
            "active-passive",
            "round-robin",
            "true",
            "90d",
        ];
        assert_eq!(OPTIONS.len(), values.len());
        for (info, text) in OPTIONS.iter().zip(values) {
            let mut options = Options::default();
            let before = (info.value)(&options);
            let option = (info.parse)(text).expect(info.name);
            assert_eq!(option.check(), Ok(()), "{}", info.name);
            options.set(option);
            assert_ne!((info.value)(&options), before, "{}", info.name);
            assert_eq!((info.parse)("x"), None, "{}", info.name);
        }
        assert!(
            OPTIONS.iter().any(|info| info.values.ends_with(&format!("to {UPTIME_MARGIN_MAX_SECONDS}s")))
        );
    }
}
