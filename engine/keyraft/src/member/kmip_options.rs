//! The KMIP port of a member in this process.

use keyraft_engine::transport::{PortConfig, PortKind};
use std::net::SocketAddr;
use std::path::PathBuf;

/// The settings for [`MemberOptions::kmip`](crate::MemberOptions::kmip). By default, the port speaks TLS 1.3, and presents a
/// certificate of the group's KMIP CA.
///
/// ```
/// # doc_group::with_options(async |_| {
/// # let options = doc_group::options("a");
/// # let [first, second] = [doc_group::address().parse()?, doc_group::address().parse()?];
/// # let own = rcgen::generate_simple_self_signed(["kmip.example.net".to_string()])?;
/// # std::fs::write("kmip.pem", own.cert.pem())?;
/// # std::fs::write("kmip.key", own.signing_key.serialize_pem())?;
/// # std::fs::set_permissions("kmip.key", std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
/// use keyraft::KmipOptions;
///
/// let of_group = KmipOptions::new(first).host_name("kmip.example.net").allow_tls12();
/// let own = KmipOptions::new(second).certificate("kmip.pem", "kmip.key");
/// for (kmip, address) in [(of_group, first), (own, second)] {
///     let member = options.clone().kmip(kmip).start().await?;
///     assert!(std::net::TcpStream::connect(address).is_ok());
///     member.stop().await;
/// }
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct KmipOptions(pub(crate) PortConfig);

impl KmipOptions {
    /// A port at this address. The usual port number is 5696.
    pub fn new(listen: SocketAddr) -> Self {
        Self(PortConfig { kind: PortKind::Kmip, listen, certificate: None, names: Vec::new(), tls12: false })
    }

    /// Adds a host name or an IP address to the certificate. The machine's name and the member's addresses are always in
    /// it.
    #[must_use]
    pub fn host_name(mut self, name: impl Into<String>) -> Self {
        self.0.names.push(name.into());
        self
    }

    /// Presents the certificate chain and the key in these PEM files instead.
    #[must_use]
    pub fn certificate(self, chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self(PortConfig { certificate: Some((chain.into(), key.into())), ..self.0 })
    }

    /// Also accepts TLS 1.2, for older clients.
    #[must_use]
    pub fn allow_tls12(self) -> Self {
        Self(PortConfig { tls12: true, ..self.0 })
    }
}
