//! OpenBao's transit and KV interface.
