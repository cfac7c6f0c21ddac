//! The options of a group. The order of the variants is the log format.

use super::roles::AutoRecovery;
use crate::limits::UPTIME_MARGIN_MAX_SECONDS;
use serde::{Deserialize, Serialize};

/// Whether a key may exist that some in-sync member does not support. The order of the variants is the log
/// format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PartialKeys {
    /// The key is refused before it is committed.
    #[default]
    Refuse,
    /// The key is created. Its status shows which members lack it, and operations are sent to the others.
    Allow,
}

/// What a member without a quorum does. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IsolatedService {
    /// It continues to use existing keys.
    #[default]
    Serve,
    /// It uses keys only with a valid lease.
    Fence,
}

/// What `synchronize` does with changes to a single member's own slot. The order of the variants is the log
/// format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DirectChanges {
    /// Undo them: created objects are deleted, and deleted objects are imported again.
    #[default]
    Undo,
    /// Apply them to the group: created objects become the group's, and deleted objects are deleted in the
    /// group.
    Adopt,
}

/// Whether 1,024-bit RSA keys may be created. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WeakKeys {
    /// No new ones. Existing keys can be used.
    #[default]
    Refuse,
    /// They can be generated, imported and unwrapped like other keys.
    Allow,
}

/// Which members use keys. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceMode {
    /// All active members.
    #[default]
    Balanced,
    /// Only the primary. The others are standby members.
    ActivePassive,
    /// All active members. The member that is asked distributes the calls of applications that know one address.
    Distributed,
}

impl ServiceMode {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Balanced => "balanced",
            Self::ActivePassive => "active-passive",
            Self::Distributed => "distributed",
        }
    }
}

/// How calls are distributed in [`ServiceMode::Distributed`]. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Distribution {
    /// A process gets a member by weighted round robin, and keeps it.
    #[default]
    Source,
    /// To the member with the fewest calls in progress.
    FewestConnections,
    /// To the members in turn.
    RoundRobin,
}

impl Distribution {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::FewestConnections => "fewest-connections",
            Self::RoundRobin => "round-robin",
        }
    }
}

/// The options of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "WrittenOptions", try_from = "WrittenOptions")]
pub struct Options {
    /// See [`PartialKeys`].
    pub partial_keys: PartialKeys,
    /// Allows keys to be imported by value through process memory if a token cannot unwrap their type.
    pub allow_inmemory_import: bool,
    /// See [`IsolatedService`].
    pub isolated_service: IsolatedService,
    /// Allows the security officer to clear the virtual token with C_InitToken.
    pub allow_init_token: bool,
    /// See [`AutoRecovery`].
    pub auto_recovery: AutoRecovery,
    /// When the primary is selected, priority is compared before uptime.
    pub primary_override: bool,
    /// Uptimes of candidates for primary that differ by at most this much count as equal, seconds.
    pub uptime_margin_s: u32,
    /// See [`DirectChanges`].
    pub direct_changes: DirectChanges,
    /// See [`WeakKeys`].
    pub weak_keys: WeakKeys,
    /// See [`ServiceMode`].
    pub service_mode: ServiceMode,
    /// See [`Distribution`].
    pub distribution: Distribution,
    /// Members that distribute by source send their tables to the others.
    pub session_pickup: bool,
}

/// The stored form of the options. The format cannot be extended by fields, so the last options share the
/// byte that belonged to the first of them. Data of older versions is read correctly.
#[derive(Serialize, Deserialize)]
struct WrittenOptions {
    partial_keys: PartialKeys,
    allow_inmemory_import: bool,
    isolated_service: IsolatedService,
    allow_init_token: bool,
    auto_recovery: AutoRecovery,
    primary_override: bool,
    uptime_margin_s: u32,
    /// The bits of [`FLAGS`].
    flags: u8,
}

/// The values that are stored as bits, from the lowest bit on. The order is the log format.
const FLAGS: [GroupOption; 7] = [
    GroupOption::DirectChanges(DirectChanges::Adopt),
    GroupOption::WeakKeys(WeakKeys::Allow),
    GroupOption::ServiceMode(ServiceMode::ActivePassive),
    GroupOption::ServiceMode(ServiceMode::Distributed),
    GroupOption::Distribution(Distribution::FewestConnections),
    GroupOption::Distribution(Distribution::RoundRobin),
    GroupOption::SessionPickup(true),
];

impl From<Options> for WrittenOptions {
    fn from(options: Options) -> Self {
        let has = |value: GroupOption| {
            let mut with_value = options;
            with_value.set(value);
            with_value == options
        };
        Self {
            partial_keys: options.partial_keys,
            allow_inmemory_import: options.allow_inmemory_import,
            isolated_service: options.isolated_service,
            allow_init_token: options.allow_init_token,
            auto_recovery: options.auto_recovery,
            primary_override: options.primary_override,
            uptime_margin_s: options.uptime_margin_s,
            flags: FLAGS.into_iter().enumerate().map(|(bit, value)| u8::from(has(value)) << bit).sum(),
        }
    }
}

impl TryFrom<WrittenOptions> for Options {
    type Error = String;

    fn try_from(written: WrittenOptions) -> Result<Self, String> {
        let mut options = Self {
            partial_keys: written.partial_keys,
            allow_inmemory_import: written.allow_inmemory_import,
            isolated_service: written.isolated_service,
            allow_init_token: written.allow_init_token,
            auto_recovery: written.auto_recovery,
            primary_override: written.primary_override,
            uptime_margin_s: written.uptime_margin_s,
            ..Self::default()
        };
        for (bit, value) in FLAGS.into_iter().enumerate() {
            if written.flags & (1 << bit) != 0 {
                options.set(value);
            }
        }
        // This finds unknown bits, and two values of one option.
        if WrittenOptions::from(options).flags != written.flags {
            return Err(format!("this version does not know the option flags {:#x}", written.flags));
        }
        Ok(options)
    }
}

/// An option with its value. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupOption {
    /// See [`PartialKeys`].
    PartialKeys(PartialKeys),
    /// See [`Options::allow_inmemory_import`].
    AllowInmemoryImport(bool),
    /// See [`IsolatedService`].
    IsolatedService(IsolatedService),
    /// See [`Options::allow_init_token`].
    AllowInitToken(bool),
    /// See [`AutoRecovery`].
    AutoRecovery(AutoRecovery),
    /// See [`Options::primary_override`].
    PrimaryOverride(bool),
    /// See [`Options::uptime_margin_s`]; at most `limits::UPTIME_MARGIN_MAX_SECONDS`.
    UptimeMargin(u32),
    /// See [`DirectChanges`].
    DirectChanges(DirectChanges),
    /// See [`WeakKeys`].
    WeakKeys(WeakKeys),
    /// See [`ServiceMode`].
    ServiceMode(ServiceMode),
    /// See [`Distribution`].
    Distribution(Distribution),
    /// See [`Options::session_pickup`].
    SessionPickup(bool),
}

impl GroupOption {
    /// Checks the value's limits, which a member of another version may not have checked.
    ///
    /// # Errors
    /// The reason why the value is not allowed.
    pub fn check(self) -> Result<(), &'static str> {
        match self {
            Self::AutoRecovery(value) if !value.is_valid() => {
                Err("auto_recovery has too many retries, or an interval that is too short or too long")
            }
            Self::UptimeMargin(seconds) if seconds > UPTIME_MARGIN_MAX_SECONDS => {
                Err("the minimum difference of uptimes exceeds its limit")
            }
            _ => Ok(()),
        }
    }
}

impl Options {
    /// Replaces the value of an option.
    pub fn set(&mut self, option: GroupOption) {
        match option {
            GroupOption::PartialKeys(value) => self.partial_keys = value,
            GroupOption::AllowInmemoryImport(value) => self.allow_inmemory_import = value,
            GroupOption::IsolatedService(value) => self.isolated_service = value,
            GroupOption::AllowInitToken(value) => self.allow_init_token = value,
            GroupOption::AutoRecovery(value) => self.auto_recovery = value,
            GroupOption::PrimaryOverride(value) => self.primary_override = value,
            GroupOption::UptimeMargin(seconds) => self.uptime_margin_s = seconds,
            GroupOption::DirectChanges(value) => self.direct_changes = value,
            GroupOption::WeakKeys(value) => self.weak_keys = value,
            GroupOption::ServiceMode(value) => self.service_mode = value,
            GroupOption::Distribution(value) => self.distribution = value,
            GroupOption::SessionPickup(value) => self.session_pickup = value,
        }
    }
}

/// The value of an option, as commands show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionValue {
    /// One of several words.
    Word(&'static str),
    /// True or false.
    Flag(bool),
    /// A number.
    Number(u32),
    /// How members rejoin.
    Recovery(AutoRecovery),
}

/// An option as commands know it.
pub struct OptionInfo {
    /// Its name.
    pub name: &'static str,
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
        values: "true or false",
        parse: |text| text.parse().ok().map(GroupOption::AllowInmemoryImport),
        value: |options| OptionValue::Flag(options.allow_inmemory_import),
    },
    OptionInfo {
        name: "isolated_service",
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
        values: "true or false",
        parse: |text| text.parse().ok().map(GroupOption::AllowInitToken),
        value: |options| OptionValue::Flag(options.allow_init_token),
    },
    OptionInfo {
        name: "auto_recovery",
        values: "the number of attempts (0 for none, -1 for no limit), and the seconds between two: 5,60",
        parse: |text| AutoRecovery::parse(text).map(GroupOption::AutoRecovery),
        value: |options| OptionValue::Recovery(options.auto_recovery),
    },
    OptionInfo {
        name: "primary_override",
        values: "true or false",
        parse: |text| text.parse().ok().map(GroupOption::PrimaryOverride),
        value: |options| OptionValue::Flag(options.primary_override),
    },
    OptionInfo {
        name: "uptime_margin_s",
        values: "a number of seconds from 0 to 86400",
        parse: |text| {
            text.parse().ok().map(GroupOption::UptimeMargin).filter(|option| option.check().is_ok())
        },
        value: |options| OptionValue::Number(options.uptime_margin_s),
    },
    OptionInfo {
        name: "direct_changes",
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
        name: "service_mode",
        values: "balanced, active-passive or distributed",
        parse: |text| {
            let all = [ServiceMode::Balanced, ServiceMode::ActivePassive, ServiceMode::Distributed];
            all.into_iter().find(|mode| mode.name() == text).map(GroupOption::ServiceMode)
        },
        value: |options| OptionValue::Word(options.service_mode.name()),
    },
    OptionInfo {
        name: "distribution",
        values: "source, fewest-connections or round-robin",
        parse: |text| {
            let all = [Distribution::Source, Distribution::FewestConnections, Distribution::RoundRobin];
            all.into_iter().find(|algorithm| algorithm.name() == text).map(GroupOption::Distribution)
        },
        value: |options| OptionValue::Word(options.distribution.name()),
    },
    OptionInfo {
        name: "session_pickup",
        values: "true or false",
        parse: |text| match text {
            "true" | "on" => Some(GroupOption::SessionPickup(true)),
            "false" | "off" => Some(GroupOption::SessionPickup(false)),
            _ => None,
        },
        value: |options| OptionValue::Flag(options.session_pickup),
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn last_options_are_encoded_in_one_byte() {
        use ServiceMode::{ActivePassive, Balanced};
        for (direct_changes, weak_keys, service_mode, flags) in [
            (DirectChanges::Undo, WeakKeys::Refuse, Balanced, 0),
            // As stored by versions without the options `weak_keys` and `service_mode`.
            (DirectChanges::Adopt, WeakKeys::Refuse, Balanced, 1),
            (DirectChanges::Undo, WeakKeys::Allow, Balanced, 2),
            (DirectChanges::Adopt, WeakKeys::Allow, ActivePassive, 7),
        ] {
            let options = Options { direct_changes, weak_keys, service_mode, ..Options::default() };
            let mut bytes = codec::encode(&options).expect("is written");
            assert_eq!(bytes.last(), Some(&flags));
            assert_eq!(codec::decode(&bytes, 100), Ok(options));
            for invalid in [128, 4 | 8, 16 | 32] {
                *bytes.last_mut().expect("is not empty") = invalid;
                assert!(codec::decode::<Options>(&bytes, 100).is_err());
            }
        }
        for (distribution, session_pickup, flags) in [
            (Distribution::Source, true, 8 | 64),
            (Distribution::FewestConnections, false, 8 | 16),
            (Distribution::RoundRobin, false, 8 | 32),
        ] {
            let service_mode = ServiceMode::Distributed;
            let options = Options { service_mode, distribution, session_pickup, ..Options::default() };
            let bytes = codec::encode(&options).expect("is written");
            assert_eq!((bytes.last(), codec::decode(&bytes, 100)), (Some(&flags), Ok(options)));
        }
    }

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
            "active-passive",
            "round-robin",
            "true",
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
        assert!(OPTIONS.iter().any(|info| info.values.ends_with(&format!("to {UPTIME_MARGIN_MAX_SECONDS}"))));
    }
}
