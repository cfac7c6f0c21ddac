//! Tests of complete groups.

mod addresses; // virtual addresses
mod audit; // the audit log
mod backup; // backup files
mod backup_keys;
mod certificates; // rotation of the CA, and renewal
mod clients; // applications on other machines
mod cloning; // groups without an SMK, and copies between groups
mod crash; // members that are killed under load
mod domains; // cloning domains
mod failover; // an application while members fail
mod faulty_token; // faulty tokens
mod fingerprints; // what identifies a key
mod fips; // members in FIPS mode
mod full; // full tokens and disks
mod guards; // no second feature leads around a guard
mod imports; // certificates and check values
mod input_lengths; // wrong lengths, and the limits of all interfaces
mod invalid_input; // invalid input
mod isolation; // force-quorum
mod kept; // deleted keys on disks and in backups
mod key_adoption; // keys that a token already holds
mod key_types; // the less common curves, sizes and HMAC keys
mod kmip; // the KMIP port
mod kmip_crypto; // KMIP's cryptographic operations and key formats
mod kmip_enrollment; // the certificates of KMIP clients
mod kmip_port;
mod kmip_products; // the requests of databases, hypervisors and storage
mod kmip_script; // runs scripts against KMIP ports
mod kmip_years; // five years of a database
mod lagging; // applications at members that are not up to date
mod limits; // quotas, and attacks on logins
mod listener; // detecting two holders of an address
mod load_balancer; // HAProxy in front of the members
mod lock_keys; // which keys a locked group locks
mod lock_recovery; // restores and copies of locked keys
mod lock_status; // ceremonies that do not end well
mod locked; // locking, and late or foreign answers
mod locked_kills; // kills during ceremonies
mod long_running; // applications that run for months
mod lost; // lost tokens and data directories
mod management; // host configurations, operators and `settings push`
mod mechanisms; // advertised flags, wrapping, and the codes for wrong data
mod member_list; // applications that use the members that the group lists
mod members; // removed members
mod migrate; // data directories of commit b75852a
mod mixed; // different tokens in one group
mod moves; // new addresses, and copies of members
mod on_demand; // small tokens
mod other_histories; // backups in which the ids of the running group mean other keys
mod partition_table; // every request against every role
mod pin_key; // a PIN that a device seals
mod post_quantum; // ML-DSA, ML-KEM and SLH-DSA
mod recovery; // the offline recovery key
mod released_backups;
mod replacement; // members that take the places of others
mod restricted_tokens;
mod rollback; // a majority that comes back from snapshots
mod rotation; // the rotation of the SMK
mod scrub; // damaged envelopes and tokens
mod secrets; // no plaintext keys
mod service_modes; // active-passive and distributed
mod standby; // standby members and recovery
mod stolen_host;
mod store_attacks; // altered and rolled back stores
mod streams; // long MACs and AES-GCM
mod telemetry; // diagnostics
mod token_check; // `token check`
mod token_outage; // tokens that go away, and refused PINs
mod token_settings; // timeouts, sessions and the slot of a token
mod topology; // applications with host configurations
mod under_load; // all faults under load
mod upgrade; // members and modules of different releases
mod weaker_tokens; // tokens that cannot hold existing keys
