//! Fuzz targets for all decoders: data from the network, the disk, a token, users and applications. Each
//! target receives valid data with a few changes. It must return without a panic within [`run::ANSWER_MAX`],
//! and use at most [`run::memory_max_bytes`]. The changes are seeded, and $KEYRAFT_FUZZ_SECONDS adds random ones
//! for that time. Failing data is reduced and printed in hexadecimal.

#[path = "fuzz/access_tokens.rs"]
mod access_tokens; // JWTs, and samples of access tokens
#[path = "fuzz/approvals.rs"]
mod approvals; // samples of approvals
#[path = "fuzz/audit.rs"]
mod audit; // samples of requests about audit logs
#[path = "fuzz/ceremonies.rs"]
mod ceremonies; // samples of locked groups
#[path = "fuzz/ceremony_files.rs"]
mod ceremony_files; // requests, answers and shares
#[path = "fuzz/certificates.rs"]
mod certificates; // samples of expiries and the KMIP CA
#[path = "fuzz/disk.rs"]
mod disk; // data from the disk
#[path = "fuzz/http.rs"]
mod http; // requests at the HTTP port
#[path = "fuzz/joining.rs"]
mod joining; // admission of new members
#[path = "fuzz/keys.rs"]
mod keys; // keys from applications and tokens
#[path = "fuzz/kmip.rs"]
mod kmip; // requests of KMIP clients
#[path = "fuzz/log.rs"]
mod log; // replicated data
#[path = "fuzz/meter.rs"]
mod meter; // measures heap memory
#[path = "fuzz/numbered.rs"]
mod numbered; // what has a field or a message of its own from feature level 8
#[path = "fuzz/numbers.rs"]
mod numbers; // mechanisms, parameters and lengths from applications
#[path = "fuzz/partitions.rs"]
mod partitions; // samples of feature level 4
#[path = "fuzz/processes.rs"]
mod processes; // samples of messages about processes
#[path = "fuzz/released.rs"]
mod released; // the messages of earlier releases
#[path = "fuzz/run.rs"]
mod run; // runs a target
#[path = "fuzz/samples.rs"]
mod samples; // valid values
#[path = "fuzz/scrubs.rs"]
mod scrubs; // samples of messages about scrubs
#[path = "fuzz/socket.rs"]
mod socket; // the socket of a running member
#[path = "fuzz/softhsm.rs"]
mod softhsm; // the files of a SoftHSM token
#[path = "fuzz/standing.rs"]
mod standing; // samples of messages about histories
mod support;
#[path = "fuzz/text.rs"]
mod text; // text from users
#[path = "fuzz/topology.rs"]
mod topology; // what applications fetch and cache
#[path = "fuzz/values.rs"]
mod values; // samples of messages and entries about values
#[path = "fuzz/wire.rs"]
mod wire; // data from members and clients
