//! The settings of the KMIP port.

use super::file::MemberFile;
use super::{Checked, config_error};
use keyraft_engine::transport::KmipConfig;
use keyraft_engine::transport::pki::kmip::host_names;
use std::net::SocketAddr;
use std::path::Path;

pub(super) fn port(dir: &Path, member: &MemberFile) -> Checked<Option<KmipConfig>> {
    let Some(text) = &member.kmip else { return Ok(None) };
    let listen: SocketAddr = text.parse().map_err(|_| {
        let why = format!("is '{text}', which is not an IP address with a port");
        config_error("member.kmip", why, "write it like 0.0.0.0:5696 or [::]:5696")
    })?;
    if member.kmip_certificate.is_some() != member.kmip_key.is_some() {
        let why = "and member.kmip_certificate belong together";
        return Err(config_error("member.kmip_key", why, "set both or none"));
    }
    let files = member.kmip_certificate.as_ref().zip(member.kmip_key.as_ref());
    let certificate = files.map(|(chain, key)| (dir.join(chain), dir.join(key)));
    Ok(Some(KmipConfig {
        listen,
        certificate,
        names: host_names(&member.kmip_names, listen.ip(), member.advertise.iter().chain([&member.listen])),
        tls12: member.kmip_tls12,
    }))
}
