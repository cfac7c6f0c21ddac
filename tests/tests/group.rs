//! Tests of complete groups.

#[path = "group/addresses.rs"]
mod addresses; // virtual addresses
#[path = "group/audit.rs"]
mod audit; // the audit log
#[path = "group/backup.rs"]
mod backup; // backup files
#[path = "group/certificates.rs"]
mod certificates; // rotation of the CA, and renewal
#[path = "group/clients.rs"]
mod clients; // applications on other machines
#[path = "group/cloning.rs"]
mod cloning; // groups without an SMK, and copies between groups
#[path = "group/crash.rs"]
mod crash; // members that are killed under load
#[path = "group/domains.rs"]
mod domains; // cloning domains
#[path = "group/failover.rs"]
mod failover; // an application while members fail
#[path = "group/faulty_token.rs"]
mod faulty_token; // faulty tokens
#[path = "group/fips.rs"]
mod fips; // members in FIPS mode
#[path = "group/full.rs"]
mod full; // full tokens and disks
#[path = "group/imports.rs"]
mod imports; // certificates and check values
#[path = "group/input_lengths.rs"]
mod input_lengths; // wrong lengths, and the limits of all interfaces
#[path = "group/invalid_input.rs"]
mod invalid_input; // invalid input
#[path = "group/isolation.rs"]
mod isolation; // force-quorum
#[path = "group/key_adoption.rs"]
mod key_adoption; // keys that a token already holds
#[path = "group/kmip.rs"]
mod kmip; // the KMIP port
#[path = "group/lagging.rs"]
mod lagging; // applications at members that are not up to date
#[path = "group/limits.rs"]
mod limits; // quotas, and attacks on logins
#[path = "group/listener.rs"]
mod listener; // detecting two holders of an address
#[path = "group/load_balancer.rs"]
mod load_balancer; // HAProxy in front of the members
#[path = "group/long_running.rs"]
mod long_running; // applications that run for months
#[path = "group/lost.rs"]
mod lost; // lost tokens and data directories
#[path = "group/management.rs"]
mod management; // host configurations, operators and `settings push`
#[path = "group/member_list.rs"]
mod member_list; // applications that use the members that the group lists
#[path = "group/members.rs"]
mod members; // removed members
#[path = "group/migrate.rs"]
mod migrate; // data directories of commit b75852a
#[path = "group/mixed.rs"]
mod mixed; // different tokens in one group
#[path = "group/moves.rs"]
mod moves; // new addresses, and copies of members
#[path = "group/on_demand.rs"]
mod on_demand; // small tokens
#[path = "group/post_quantum/mod.rs"]
mod post_quantum; // ML-DSA, ML-KEM and SLH-DSA
#[path = "group/recovery.rs"]
mod recovery; // the offline recovery key
#[path = "group/replacement.rs"]
mod replacement; // members that take the places of others
#[path = "group/rotation.rs"]
mod rotation; // the rotation of the SMK
#[path = "group/secrets.rs"]
mod secrets; // no plaintext keys
#[path = "group/service_modes.rs"]
mod service_modes; // active-passive and distributed
#[path = "group/standby.rs"]
mod standby; // standby members and recovery
#[path = "group/store_attacks.rs"]
mod store_attacks; // altered and rolled back stores
#[path = "group/telemetry.rs"]
mod telemetry; // diagnostics
#[path = "group/token_outage.rs"]
mod token_outage; // tokens that go away, and refused PINs
#[path = "group/topology.rs"]
mod topology; // applications with host configurations
#[path = "group/under_load.rs"]
mod under_load; // all faults under load
#[path = "group/upgrade.rs"]
mod upgrade; // members and modules of different releases
