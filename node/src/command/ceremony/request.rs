//! Begins a ceremony, and writes its request.

use crate::command::member_lookup::find_member;
use crate::command::prelude::*;
use crate::files::ceremony_file;
use crate::files::text_file::check_creatable;
use crate::secret::shell_quote;
use keyraft_core::domain::CeremonyPurpose;
use keyraft_custody::ceremony_file::RequestFile;
use keyraft_protocol::{BeginCeremony, CeremonyRequest};

/// Options of the commands that begin a ceremony.
#[derive(Debug, Args)]
pub struct RequestOptions {
    /// File for the request, which must not exist
    #[arg(long, value_name = "FILE", default_value = "ceremony.request")]
    pub out: PathBuf,
    /// How long the members wait for the answer
    #[arg(long, value_name = "DURATION",
        default_value_t = u32::try_from(limits::CEREMONY_LIFE_DEFAULT.as_secs()).unwrap_or(u32::MAX),
        value_parser = values::seconds::<u32>(1..=limits::CEREMONY_LIFE_MAX.as_secs()))]
    pub life: u32,
    /// A member that takes no part, and needs a ceremony of its own later. Can be repeated
    #[arg(long, value_name = "MEMBER")]
    pub without: Vec<MemberName>,
}

pub(crate) async fn plan_ceremony(
    client: Requests<'_>,
    purpose: CeremonyPurpose,
    options: &RequestOptions,
) -> Result<BeginCeremony> {
    let mut plan = BeginCeremony { life_seconds: Some(options.life), ..BeginCeremony::from(purpose) };
    for member in &options.without {
        plan.without.insert(find_member(client, member).await?);
    }
    Ok(plan)
}

/// Begins a ceremony, and writes its request.
pub(crate) async fn begin_ceremony(
    client: Requests<'_>,
    plan: BeginCeremony,
    out: &Path,
) -> Result<CommandOutput> {
    check_creatable(out)?;
    write_request(client.request(typed::begin_ceremony(plan)).await?, out)
}

pub(crate) fn write_request(request: CeremonyRequest, out: &Path) -> Result<CommandOutput> {
    let (mut view, file) = (output::ceremony_request(&request, None), shell_quote(out));
    ceremony_file::write(out, &RequestFile::Smk(request.into())).map_err(|problem| CommandError {
        help: "the ceremony has begun: repeat this with another --out, or run 'keyraft ceremony cancel'"
            .into(),
        ..problem
    })?;
    view = view.with(Written::new(out));
    view.text += &format!(
        "\n\nNext, note the fingerprint on each receiver's own machine:\n    keyraft ceremony show\n\
         Then take the request to the machine with the recovery key:\n    \
         keyraft ceremony answer {file} --recovery-key KEY --out ANSWER"
    );
    Ok(view)
}

fields! {
    pub(crate) struct Written(path: &Path) { file: String = path.to_string_lossy().into() }
}
