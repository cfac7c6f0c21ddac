//! Framing of requests and answers. The transport between members has an async version.

pub mod blocking; // reads and writes frames on a blocking stream
pub mod frame; // the format
pub mod spin; // waits for a fast peer without sleeping
