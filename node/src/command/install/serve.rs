//! `serve`: the supervisor, and the process of the member that it starts.

use crate::command::prelude::*;
use crate::serve::supervisor;
use crate::serve::supervisor::ExitSender;
use crate::{process, serve};
use keyraft_engine::member::try_token;
use std::time::Duration;

/// A process that has to restart is killed if it has not ended after this time.
const END_GRACE: Duration = Duration::from_secs(2);

/// How long threads may take to end after the member has stopped.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// Run a member in the foreground
#[derive(Debug, Args)]
pub struct Serve {
    /// Exit when the process with this id exits, which must be the parent process
    #[arg(long, hide = true, value_name = "PID")]
    pub end_with_parent: Option<u32>,
    /// Internal: run the member's process. The supervisor that starts it has this id
    #[arg(long, hide = true, value_name = "PID")]
    pub supervised: Option<u32>,
    /// Internal: the member was running before
    #[arg(long, hide = true, requires = "supervised")]
    pub again: bool,
    /// Internal: the descriptor of the pipe for the exit code
    #[arg(long, hide = true, value_name = "FD", requires = "supervised")]
    pub exit_pipe: Option<u32>,
    /// Internal: only test whether the token can be used
    #[arg(long, hide = true)]
    pub try_token: bool,
}

impl Action for Serve {
    const TASK: Task = Task::SetUp(5);
    const EXAMPLES: &[&str] = &["serve --config a.toml"];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if self.try_token {
            let config = global.load_member_config()?;
            runtime(true)?.block_on(try_token(&config.member_config()?))?;
            return Ok(CommandOutput::default());
        }
        let Some(parent) = self.supervised else {
            std::process::exit(supervise(global, self.end_with_parent)?.into())
        };
        let pipe = self.exit_pipe.map(ExitSender::open).transpose()?;
        let problem = serve_member(global, parent, self.again).err().map(CommandError::without_key_hint);
        problem.iter().for_each(|problem| problem.print(global.json));
        let (code, message) = problem.map(|it| (it.exit.code(), it.message)).unwrap_or_default();
        if let Some(pipe) = pipe {
            pipe.send(code, &message);
        }
        std::process::exit(code.into())
    }
}

/// `serve` as the supervisor of the member's process.
fn supervise(global: &Global, parent: Option<u32>) -> Result<u8> {
    let config = global.load_stopped_member_config()?;
    if let Some(parent) = parent {
        process::exit_with_parent(parent)?;
    }
    serve::start_log(&config.log)?;
    // A single thread, because the member's process ends with the thread that has started it.
    runtime(false)?
        .block_on(supervisor::supervise(&config.member.socket, config.member.token.settings.timeouts.open))
}

fn serve_member(global: &Global, parent: u32, again: bool) -> Result<()> {
    let config = global.load_member_config()?;
    process::exit_with_parent(parent)?;
    process::raise_file_limit();
    serve::start_log(&config.log)?;
    serve::lock_memory();
    let runtime = runtime(true)?;
    let raft = keyraft_engine::raft::runtime_builder().build();
    let raft = raft.map_err(|e| CommandError::io("starting threads", &e))?;
    let result = runtime.block_on(serve::serve(&config, again, raft.handle().clone()));
    // A thread that waits for a hanging token, or the token's library, must not prevent the exit.
    process::kill_after(END_GRACE);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    raft.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}
