//! Values: data objects that are stored, read and watched by their names.
//!
//! A value is an ordinary data object, so partitions, quotas, protection, rotations and backups need nothing new for it.
//! No token imports a data object, so a transaction takes one entry, and has no finalization.
//!
//! Labels are encrypted, so the state does not know which object has a name. The primary looks that up in its index, and
//! decides about the caller's condition. Its entry names the state in which it has done so, the *basis*, and a keyed hash
//! of the name, the *bucket*. The entry is rejected if the answer may have changed since: if another put or delete has
//! written the same bucket, or another command, such as one of the module, has changed a data object of the partition.
//!
//! Each member derives its index of names from the [`DataChange`](crate::DataChange)s that `apply` returns.

pub(crate) mod changes; // what an entry has done to data objects
pub(crate) mod earlier; // the contents that puts have replaced
pub(crate) mod edits; // deleted, hidden and destroyed versions
pub(crate) mod leases; // lifetimes and leases
pub(crate) mod revisions; // revisions, and the last write of each bucket
#[cfg(test)]
mod tests;
pub(crate) mod writes; // puts, deletes and transactions
