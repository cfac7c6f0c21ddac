//! Small secrets by name, and the watches of their changes.
//!
//! Each write has a revision, which is the same at every member. It is the condition of a compare-and-swap, and the place
//! from which a watch continues. Members keep no state for a watch: it asks for the changes after its position, and the
//! member answers when there are some. So a watch continues at any member after a failover, and in another process after
//! a restart, and reports each change once.
//!
//! Such a request occupies a thread and a connection while it waits. It must not take the threads of other calls, and a
//! thousand idle watches must not need a thousand connections. So the watches of a group share a few long polls, each on
//! a thread of its own. A watch sends a request itself only if it is behind, and that request does not wait.

pub(crate) mod handle; // writes, reads and lists
pub(crate) mod long_polls; // the requests in which watches wait
pub(crate) mod value; // revisions, values, listings and changes as results
pub(crate) mod watch;
