//! The same tests with the embedded token, with SoftHSM, and between both. The state of a PKCS#11 library is
//! global to its process, so each test runs this program again with its own environment.

mod bench; // tokens for the tests
mod by_value; // keys that SoftHSM cannot unwrap
mod calls; // the number of calls, and which of them overlap
mod cloning; // keys without an SMK
mod copies; // copies that are compared with their envelope
mod faults; // crashes and foreign objects
mod keys; // keys of all types
mod locked_smk; // the SMK of a locked group
mod simulation; // a hanging token in virtual time
mod smk; // the SMK, and the member's keys
mod speed; // measurements
mod uses; // operations of applications
