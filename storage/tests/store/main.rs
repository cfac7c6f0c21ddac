//! Tests of the store.

mod crash; // kills and power cuts
#[path = "../../../tests/src/disk.rs"]
mod disk; // a full disk
mod power; // simulated power failures
#[path = "../../../tests/src/root.rs"]
mod root; // tests that require root
mod suite; // openraft's suite, and further properties
mod support; // helpers

use root::root;
