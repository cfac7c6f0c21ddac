//! `operator add --csr`: the public files for an operator that has created its own key.

use crate::command::client::files::{read_certificate, read_signed_request};
use crate::command::prelude::*;
use keyraft::operations::client_folder::certificate_files;
use keyraft::operations::files::{NewFile, prepare_folder};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, MEMBERS};
use keyraft_core::domain::Fingerprint;
use keyraft_engine::transport::pki;

/// Gets the request in `csr` certified, writes all files of a folder but the key, and returns that key's fingerprint.
pub(super) async fn write_folder(
    csr: &Path,
    out: &Path,
    members: String,
    certify: impl AsyncFnOnce(Vec<u8>) -> Result<typed::Certified, ApiError>,
) -> Result<Fingerprint> {
    let request = read_signed_request(csr)?;
    let key = pki::request_fingerprint(&request).map_err(|why| {
        let help = "create the request with 'openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256'";
        CommandError::usage(format!("--csr {}: {why}", csr.display()), help)
    })?;
    // The command can be repeated, but does not replace the files that belong to another key.
    let present = read_certificate(&out.join(CERTIFICATE), None).ok();
    let is_own = present.is_some_and(|certificate| pki::fingerprint(&certificate) == Ok(key));
    prepare_folder(out, if is_own { &[] } else { &[CERTIFICATE, AUTHORITY, MEMBERS] })?;
    let [certificate, authority] = certificate_files(&certify(request).await?, &[]);
    [certificate, authority, NewFile::public(MEMBERS, members)]
        .iter()
        .try_for_each(|file| file.write(out))?;
    Ok(key)
}
