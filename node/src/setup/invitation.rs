//! An invitation together with the secrets that a new machine needs, as one line of text:
//! `krs1.DOMAIN.SECRET.PIN.INVITATION`. The first three fields are base64url. The invitation comes last, so that
//! its checksum reveals a line that was cut off.

use super::files::USER_PIN;
use crate::command::install::new_member::read_invitation_text;
use crate::config::Config;
use crate::exit::{CommandError, Result};
use crate::member_client::Requests;
use crate::secret::SecretPurpose;
use data_encoding::BASE64URL_NOPAD;
use keyraft_core::bounded_read;
use keyraft_core::limits::SECRET_FILE_MAX_BYTES;
use keyraft_custody::admission::Invitation;
use keyraft_protocol::typed;
use std::io::{ErrorKind, IsTerminal};
use zeroize::Zeroizing;

const PREFIX: &str = "krs1.";

/// What `setup --join` reads. The output of a plain `keyraft invite` has only the invitation.
pub struct SetupInvitation {
    pub invitation: Invitation,
    pub domain: Option<String>,
    pub domain_secret: Option<Zeroizing<String>>,
    pub user_pin: Option<Zeroizing<String>>,
}

impl SetupInvitation {
    /// Parses the output of `keyraft invite`, with or without `--with-secrets`.
    pub fn parse(text: &str) -> Result<Self> {
        let invalid = |what: &dyn std::fmt::Display| {
            CommandError::usage(what, "create one on a member with 'keyraft invite --with-secrets'")
        };
        let damaged = || invalid(&"the invitation is incomplete or was changed");
        let text = text.trim();
        let fields = match text.strip_prefix(PREFIX) {
            Some(fields) => fields.split('.').collect(),
            None => vec!["", "", "", text],
        };
        let [domain, domain_secret, user_pin, invitation] = fields[..] else { return Err(damaged()) };
        let decode = |field: &str| {
            let bytes = Zeroizing::new(BASE64URL_NOPAD.decode(field.as_bytes()).map_err(|_| damaged())?);
            let text = std::str::from_utf8(&bytes).map_err(|_| damaged())?;
            Ok::<_, CommandError>((!text.is_empty()).then(|| Zeroizing::new(text.to_string())))
        };
        Ok(Self {
            invitation: Invitation::parse(invitation).map_err(|error| invalid(&error))?,
            domain: decode(domain)?.map(|name| name.to_string()),
            domain_secret: decode(domain_secret)?,
            user_pin: decode(user_pin)?,
        })
    }

    /// The line for an invitation's text and the secrets. An empty PIN means none.
    pub fn to_text(invitation: &str, domain: &str, domain_secret: &str, user_pin: &str) -> Zeroizing<String> {
        let [domain, secret, pin] = [domain, domain_secret, user_pin]
            .map(|text| Zeroizing::new(BASE64URL_NOPAD.encode(text.as_bytes())));
        Zeroizing::new(format!("{PREFIX}{}.{}.{}.{invitation}", *domain, *secret, *pin))
    }

    /// True if the text is meant as an invitation, and not as the name of a file.
    pub(super) fn has_prefix(text: &str) -> bool {
        text.starts_with(PREFIX) || text.starts_with("kr1-")
    }
}

/// `invite --with-secrets`. The secrets come from the files of the member on this machine.
pub(crate) async fn invite(
    client: Requests<'_>,
    config: &Config,
    request: typed::TypedRequest<String>,
) -> Result<Zeroizing<String>> {
    let secret = config.domain_secret.read(SecretPurpose::DomainSecret)?;
    let path = config.path.with_file_name(USER_PIN);
    let pin = match bounded_read::file(&path, SECRET_FILE_MAX_BYTES) {
        Ok(pin) => keyraft_core::text::decode_secret(&pin),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            eprintln!("note: there is no {}, so the invitation contains no user PIN", path.display());
            Zeroizing::default()
        }
        Err(error) => return Err(CommandError::io(format_args!("reading {}", path.display()), &error)),
    };
    let invitation = &client.request(request).await?;
    if std::io::stdout().is_terminal() {
        eprintln!("warning: this line gives access to all keys, and the secrets in it do not expire");
    }
    let pin = pin.trim_end_matches(['\r', '\n']);
    Ok(SetupInvitation::to_text(invitation, &config.domain, &secret, pin))
}

/// Reads an invitation from a file, or from standard input if the path is `-`.
pub(super) fn read_invitation(path: &std::path::Path) -> Result<SetupInvitation> {
    SetupInvitation::parse(&read_invitation_text(path)?)
}

/// The addresses of the members in an invitation.
pub(super) fn peers(invitation: Option<&SetupInvitation>) -> Vec<&str> {
    invitation.iter().flat_map(|all| &all.invitation.members).map(|(address, _)| address.as_str()).collect()
}
