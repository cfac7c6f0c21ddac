//! How the options of a group are encoded. They keep the released form while all newer options have their defaults, so
//! whatever contains them is readable by earlier releases until then.

use super::features::{Feature, FeatureLevel};
use crate::codec::numbered;
use crate::domain::{GroupOption, Options, PartialKeys};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! options {
    ($($number:literal => $field:ident: $variant:ident since $feature:ident,)+) => {
        crate::numbered_fields!(stored Options {} optional { $($number => $field),+ });

        impl GroupOption {
            /// Its name in commands.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant(_) => stringify!($field),)+
                }
            }

            /// What a group needs before it is set.
            pub fn feature(self) -> Feature {
                match self {
                    $(Self::$variant(_) => Feature::$feature,)+
                }
            }
        }

        impl Options {
            /// With the defaults of the options that a reader at this level does not know.
            #[must_use]
            pub fn at_level(self, level: FeatureLevel) -> Self {
                Self { $($field: if level.supports(Feature::$feature) { self.$field } else { Default::default() }),+ }
            }
        }
    };
}

options! {
    1 => partial_keys: PartialKeys since Base,
    2 => allow_inmemory_import: AllowInmemoryImport since Base,
    3 => isolated_service: IsolatedService since Base,
    4 => allow_init_token: AllowInitToken since Base,
    5 => auto_recovery: AutoRecovery since Base,
    6 => primary_override: PrimaryOverride since Base,
    7 => uptime_margin_s: UptimeMargin since Base,
    8 => direct_changes: DirectChanges since Base,
    9 => weak_keys: WeakKeys since Base,
    10 => audit_uses: AuditUses since Base,
    11 => audit_full: AuditFull since Base,
    12 => audit_keep_mib: AuditKeepMib since Base,
    13 => service_mode: ServiceMode since Base,
    14 => distribution: Distribution since Base,
    15 => session_pickup: SessionPickup since Base,
    16 => smk_rotation: SmkRotation since Base,
    17 => fips_mixed: FipsMixed since Base,
    18 => login_for_changes: LoginForChanges since Base,
}

/// The released form begins with `partial_keys`, which has two values. A third one announces numbered fields.
#[derive(Serialize, Deserialize)]
enum Form<Rest> {
    RefusePartialKeys(Rest),
    AllowPartialKeys(Rest),
    Numbered(#[serde(with = "numbered")] Options),
}

/// The other fields of the released form, in their order. serde knows no tuple that is long enough for all of them.
macro_rules! released_rest {
    ($options:ident) => {
        (
            (
                $options.allow_inmemory_import,
                $options.isolated_service,
                $options.allow_init_token,
                $options.auto_recovery,
                $options.primary_override,
                $options.uptime_margin_s,
                $options.direct_changes,
                $options.weak_keys,
                $options.audit_uses,
            ),
            (
                $options.audit_full,
                $options.audit_keep_mib,
                $options.service_mode,
                $options.distribution,
                $options.session_pickup,
                $options.smk_rotation,
                $options.fips_mixed,
                $options.login_for_changes,
            ),
        )
    };
}

impl Serialize for Options {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let form = match self.partial_keys {
            _ if *self != self.at_level(Feature::Base.level()) => Form::Numbered(*self),
            PartialKeys::Refuse => Form::RefusePartialKeys(released_rest!(self)),
            PartialKeys::Allow => Form::AllowPartialKeys(released_rest!(self)),
        };
        form.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Options {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (partial_keys, rest) = match Form::deserialize(deserializer)? {
            Form::RefusePartialKeys(rest) => (PartialKeys::Refuse, rest),
            Form::AllowPartialKeys(rest) => (PartialKeys::Allow, rest),
            Form::Numbered(options) => return Ok(options),
        };
        let mut options = Self { partial_keys, ..Self::default() };
        released_rest!(options) = rest;
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};
    use crate::domain::OPTIONS;

    /// Neighbouring fields differ, so that an exchange shows.
    #[test]
    fn released_options_keep_their_bytes() {
        let mut options = Options::default();
        for (name, value) in [
            ("partial_keys", "allow"),
            ("isolated_service", "fence"),
            ("auto_recovery", "5,60"),
            ("uptime_margin_s", "7"),
            ("direct_changes", "adopt"),
            ("audit_uses", "true"),
            ("audit_keep_mib", "64"),
            ("service_mode", "active-passive"),
            ("distribution", "round-robin"),
            ("session_pickup", "true"),
            ("smk_rotation", "off"),
            ("fips_mixed", "refuse"),
        ] {
            let info = OPTIONS.iter().find(|info| info.name == name).expect(name);
            options.set((info.parse)(value).expect(name));
        }
        let bytes = [1, 1, 0, 1, 0, 10, 60, 0, 7, 1, 0, 1, 0, 64, 1, 2, 1, 0, 1, 0];
        assert_eq!(encode(&options).expect("encodes"), bytes);
        assert_eq!(decode(&bytes, bytes.len()), Ok(options));
    }

    #[test]
    fn numbered_options_are_read_and_an_unknown_one_is_refused() {
        assert_eq!(decode(&[1, 2, 1, 7, 9], 9), Ok(Options { uptime_margin_s: 9, ..Options::default() }));
        let error = decode::<Options>(&[1, 2, 1, 250, 9], 9).expect_err("is refused").to_string();
        assert!(error.contains("field 250 of Options is from a newer release"), "{error}");
    }
}
