//! How well a group is.

/// How well a group is: the first words of `keyraft status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// There is no problem, a primary has just confirmed that, and every known application survives the loss of any one
    /// member.
    Ok,
    /// There is no problem, but the loss of one member would stop changes, an application, or the use of a key.
    NoRedundancy,
    /// There are problems, but keys can be used.
    Degraded,
    /// No key can be used, at least at the member that has answered.
    Down,
}
