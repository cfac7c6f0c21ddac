//! Host configurations, as an application follows them. Each answer of a member carries the version of the
//! group's topology. If it is newer, the client fetches the topology, verifies its signature, stores it, and
//! uses the servers that it names. The topology also brings the keys of the members, the current CA, and a
//! renewed certificate, so applications without a host configuration fetch it too. They use
//! its members in addition to their own.
//!
//! A listed member gets calls once it has answered a connection attempt. While none of its usual members answers, a
//! client asks the others for the topology, and reads its cache and its `client.toml` again.

mod cache; // keeps the newest topology for later processes
mod routes; // the servers and timeouts that follow from a topology (pure)
mod signature; // signs and verifies topologies

pub use cache::TopologyCache;
pub use routes::{ClientFiles, Endpoint, Overrides, ServerList, Subscription};
pub(crate) use routes::{ListedMembers, Routes};
pub use signature::{TopologyError, sign, verify};
