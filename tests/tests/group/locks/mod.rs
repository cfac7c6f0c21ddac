//! Locked groups.

mod lock_keys; // which keys a locked group locks
mod lock_recovery; // restores and copies of locked keys
mod lock_status; // ceremonies that do not end well
mod locked; // locking, and late or foreign answers
mod locked_kills; // kills during ceremonies
mod stolen_host;
