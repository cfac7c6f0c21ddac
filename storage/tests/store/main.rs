//! Tests of the store.

mod crash; // kills and power cuts
mod disk; // a full disk
mod power; // simulated power failures
mod root; // tests that require root
mod suite; // openraft's suite, and further properties
mod support; // helpers

use root::root;
