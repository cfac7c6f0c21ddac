//! `join`.

use super::new_member::{CreateToken, NewMember, clear_attempt, created_member_output, read_invitation_text};
use crate::command::prelude::*;
use crate::config::secrets::Inputs;
use keyraft::operations::ensure::{Origin, existing_member, was_interrupted};
use keyraft_custody::admission::Invitation;
use keyraft_engine::member::confirm_join;

/// Join the group of an invitation
#[derive(Debug, Args)]
pub struct Join {
    /// File with the output of `keyraft invite`, or - for standard input
    #[arg(value_name = "FILE")]
    pub invitation: StreamPath,
    #[command(flatten)]
    pub token: CreateToken,
}

impl Action for Join {
    const TASK: Task = Task::SetUp(4);
    const EXAMPLES: &[&str] = &["join invitation --create-token --token-so-pin-file token-so-pin"];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let config = self.prepare_offline(global)?;
        let dir = &config.member.dir;
        let interrupted = was_interrupted(dir, true)?.then(|| existing_member(dir)).transpose()?;
        let invitation = read_invitation_text(&self.invitation).and_then(|text| {
            Invitation::parse(&text)
                .map_err(|e| CommandError::usage(e, "create a new one with 'keyraft invite'"))
        });
        let created = match (interrupted, invitation) {
            // Nothing is left to create, so the token's PINs and a free port are not needed.
            (Some(created), Ok(invitation)) => confirm_join(dir, invitation.group).map(|()| created)?,
            // The invitation is used up, so its file may have been deleted.
            (Some(created), Err(_)) => created,
            (None, invitation) => {
                let mut inputs = Inputs::default();
                let invitation = inputs.take(invitation);
                let member = NewMember::read(&config, self.token.read_so_pin(), &mut inputs);
                let (member, invitation) = inputs.finish(member.zip(invitation))?;
                member.bring_up(global, Origin::Invitation(invitation))?
            }
        };
        let text =
            format!("joined group {} as {}: start it with 'keyraft serve'", created.group, created.member);
        print(&created_member_output(text, &created, true), global.json)?;
        clear_attempt(&config).map(|()| CommandOutput::default())
    }
}
