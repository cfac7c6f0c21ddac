//! Tests unmodified PKCS#11 programs with the module of a group. tests/src/clients.rs explains how the
//! results are compared.

mod conformance; // a foreign test suite, and programs with their settings for SoftHSM
mod direct; // the slots of single members
mod edge_cases; // special cases of PKCS#11
mod exports; // exported functions
mod faults; // killed members, misbehaving applications
mod gnutls; // GnuTLS
mod host; // what the module uses of its host
mod http; // OpenBao's clients, and OpenBao's answers
mod import; // `key import`
mod java; // Java
mod key_formats; // the key files that these programs write
mod migration; // SoftHSM tokens and the key files of BIND
mod monitoring; // the dashboard, Prometheus and Grafana
mod nss; // NSS
mod openssl; // OpenSSL
mod partitions; // the slots of partitions
mod pkcs11_tool; // OpenSC
mod programs; // servers that run for months
mod python; // python-pkcs11
mod recipes; // the pages in docs/how-to/recipes
mod rust; // the cryptoki crate
mod ssh; // OpenSSH
