//! `invite`.

use crate::command::prelude::*;
use crate::setup;
use keyraft::operations::INVITATION_LIFE_SECONDS;

/// Print an invitation for one new member
#[derive(Debug, Args)]
pub struct Invite {
    /// Lifetime of the invitation
    #[arg(long, value_name = "DURATION", default_value_t = limits::INVITE_LIFE_SECONDS,
        value_parser = values::seconds::<u64>(INVITATION_LIFE_SECONDS))]
    life: u64,
    /// Invite a standby member, which has all keys but serves only while no active member does
    #[arg(long)]
    standby: bool,
    /// Include the secret of the cloning domain and the user PIN, for 'keyraft setup --join'. The output
    /// gives access to all keys
    #[arg(long)]
    with_secrets: bool,
    /// Let the new member with this name join a locked group, even if keys can be taken from its token
    #[arg(long, value_name = "NAME")]
    accept_token: Option<String>,
}

impl Action for Invite {
    const TASK: Task = Task::SetUp(2);
    const EXAMPLES: &[&str] = &["invite --with-secrets --life 15m", "invite --standby"];

    fn scope(&self) -> Scope {
        if self.with_secrets { Scope::DataDirectory } else { Scope::Group }
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if !self.with_secrets {
            return self.at_member(global);
        }
        let config = Config::load(&global.config)?;
        // The device's library needs its environment.
        let config = if config.domain_secret.is_sealed() { global.load_member_config()? } else { config };
        runtime(false)?.block_on(async {
            let member = global.connect().await?;
            let client = Requests::new(&member, global.deadline());
            Ok(invitation(&setup::invite(client, &config, self.request(client).await?).await?))
        })
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        Ok(invitation(&client.request(self.request(client).await?).await?))
    }
}

impl Invite {
    /// Accepts the new member's token if that is wanted, and returns the request for the invitation.
    async fn request(&self, client: Requests<'_>) -> Result<typed::TypedRequest<String>> {
        Ok(client.prepare_invitation(self.life, self.standby, self.accept_token.as_deref()).await?)
    }
}

fn invitation(text: &str) -> CommandOutput {
    CommandOutput::new(text, Invitation { invitation: text.into() })
}

fields! {
    struct Invitation { invitation: String }
}
