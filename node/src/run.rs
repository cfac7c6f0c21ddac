//! Parses the command line, executes the command, and returns the exit code.

use crate::cli::{
    AnswerOptions, AuditCommand, BackupCommand, BackupRestore, CeremonyCommand, Cli, ClientCommand, Command,
    ConfigCommand, CreateToken, Global, GroupPins, Init, Join, Key, KeyCommand, Recover, TokenCommand,
};
use crate::config::{self, Config, LogSection};
use crate::confirmation::confirm_command;
use crate::engine::{self, CreatedMember, InitGroup, NewMember, SocketClient};
use crate::exit::{CommandError, Exit};
use crate::exit_pipe::ExitSender;
use crate::inputs::Inputs;
use crate::member_client::{MemberClient, Requests};
use crate::operator_client::OperatorClient;
use crate::output::{self, CommandOutput};
use crate::recovery_key::{self, KeyInToken};
use crate::secret::{self, SecretPurpose, SecretSource};
use crate::{command, demo, manuals, process, serve, setup, supervisor, token_check};
use keyraft_core::domain::Replication;
use keyraft_engine::member::old_data_dir;
use keyraft_protocol::SecretBytes;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use zeroize::Zeroizing;

/// How long threads may take to end after the member has stopped.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// Executes the command line. The exit codes are defined in `exit`.
pub fn main() -> ExitCode {
    let cli = Cli::read();
    let mut supervisor = None;
    let result = match &cli.command {
        Command::Serve(options) if options.try_token => load_member_config(&cli)
            .and_then(|config| runtime(true)?.block_on(engine::try_token(&config)))
            .map(|()| Exit::Done.code()),
        Command::Serve(options) if options.supervised.is_none() => supervise(&cli, options.end_with_parent),
        Command::Serve(options) => options.exit_pipe.map(ExitSender::open).transpose().and_then(|pipe| {
            supervisor = pipe;
            dispatch(&cli).map(|()| Exit::Done.code())
        }),
        Command::Setup(options) => {
            check_operator_options(&cli).and_then(|()| setup::run(&cli, options, runtime(false)?))
        }
        _ => dispatch(&cli).map(|()| Exit::Done.code()),
    };
    let message = result.as_ref().err().map(|problem| problem.message.clone()).unwrap_or_default();
    let code = match result {
        Ok(code) => code,
        Err(problem) => {
            let problem = match cli.command {
                _ if cli.global.is_query => problem.of_query(),
                Command::Key(_) | Command::Backup(BackupCommand::Restore { .. }) => problem,
                _ => problem.without_key_hint(),
            };
            problem.print(cli.global.json);
            problem.exit.code()
        }
    };
    if let Some(supervisor) = supervisor {
        supervisor.send(code, &message);
    }
    ExitCode::from(code)
}

/// `serve` as the supervisor of the member's process.
fn supervise(cli: &Cli, parent: Option<u32>) -> Result<u8, CommandError> {
    let config = load_stopped_member_config(cli)?;
    if let Some(parent) = parent {
        process::exit_with_parent(parent)?;
    }
    serve::start_log(&config.log)?;
    // A single thread, because the member's process ends with the thread that has started it.
    runtime(false)?.block_on(supervisor::supervise(&config.socket, config.token.settings.timeouts.open))
}

fn dispatch(cli: &Cli) -> Result<(), CommandError> {
    check_operator_options(cli)?;
    match &cli.command {
        Command::Config(ConfigCommand::Example) => {
            let example = config::example();
            print(cli, &CommandOutput::line(example.trim_end(), json!({"example": example})))
        }
        Command::Audit(AuditCommand::Export(options)) => command::audit::export(&cli.global, options),
        Command::Audit(AuditCommand::Verify(options)) if options.offline => {
            command::audit::verify_offline(&cli.global, options)
        }
        Command::Demo(options) => runtime(false)?.block_on(demo::run(options, cli.global.json)),
        Command::Serve(options) => {
            let config = load_member_config(cli)?;
            if let Some(parent) = options.supervised {
                process::exit_with_parent(parent)?;
            }
            process::raise_file_limit();
            serve::start_log(&config.log)?;
            serve::lock_memory();
            let runtime = runtime(true)?;
            let result = runtime.block_on(serve::serve(&config, options.again));
            // A thread that waits for a hanging token, or the token's library, must not prevent the exit.
            process::kill_after(keyraft_core::limits::END_GRACE);
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
            result
        }
        Command::Client(ClientCommand::Config { sockets }) => client_config(cli, sockets),
        Command::Dashboard(options) => runtime(false)?
            .block_on(async { crate::dashboard::run(connect(cli).await?, options, cli.global.json).await }),
        Command::SetupToken => engine::create_first_token(&prepare_offline_command(cli)?),
        Command::SetupRestore { accept_token } => {
            setup::restore_member(&prepare_offline_command(cli)?, accept_token, &runtime(true)?)
        }
        Command::Invite { options, standby, with_secrets: true, accept_token } => {
            invite_with_secrets(cli, options.life, *standby, accept_token.as_deref())
        }
        Command::RecoveryKey(command) => print(cli, &recovery_key::files::run(command)?),
        Command::Ceremony(CeremonyCommand::Answer(options)) => answer(cli, options),
        Command::Ceremony(CeremonyCommand::Show { file: Some(file), .. }) => {
            print(cli, &command::ceremony_answer::show(file)?)
        }
        Command::Manuals { dir } => manuals::write(dir),
        Command::Init(options) => init(cli, options),
        Command::Join(options) => join(cli, options),
        Command::Backup(BackupCommand::Restore { options, keys: None, .. }) => restore_backup(cli, options),
        Command::Backup(BackupCommand::List { options, compare: Some(other) }) => {
            print(cli, &command::backup_contents::compare(options, other)?)
        }
        Command::Backup(action @ (BackupCommand::Verify(options) | BackupCommand::List { options, .. })) => {
            let lists = matches!(action, BackupCommand::List { .. });
            print(cli, &runtime(false)?.block_on(command::backup_contents::inspect(options, lists))?)
        }
        Command::Check(options) if !is_member_running(cli)? => check(cli, options.deep),
        Command::Recover(options) | Command::ForceRestore(options) if !is_member_running(cli)? => {
            recover(cli, options)
        }
        Command::ForceQuorum(options) => {
            let config = prepare_offline_command(cli)?;
            print(
                cli,
                &runtime(true)?
                    .block_on(command::force_quorum::run(&config, options.discard_other_members))?,
            )
        }
        Command::Migrate(options) => {
            let config = prepare_offline_command(cli)?;
            print(cli, &runtime(true)?.block_on(engine::migrate::run(&config, options))?)
        }
        Command::Token(TokenCommand::Check(options)) => {
            token_check::run(&cli.global, options, runtime(false)?)
        }
        Command::Token(TokenCommand::SealPin(options)) => {
            let config = prepare_offline_command(cli)?;
            print(cli, &runtime(false)?.block_on(engine::seal_pin::run(&config, options))?)
        }
        Command::Status(options) if options.watch => {
            let interval = Duration::from_secs(options.interval);
            runtime(false)?.block_on(command::status::watch(
                async || connect(cli).await,
                &cli.global,
                interval,
            ))
        }
        _ => runtime(false)?.block_on(async {
            check_running_recovery(&cli.command)?;
            confirm_command(cli)?;
            warn_about_short_pin(cli);
            match command::run(Requests::new(&*connect(cli).await?, cli.global.deadline()), cli).await? {
                Some(output) => print(cli, &output),
                None => Ok(()),
            }
        }),
    }
}

/// Refuses the options of `recover` that are for a stopped member.
fn check_running_recovery(command: &Command) -> Result<(), CommandError> {
    match command {
        Command::Recover(options) | Command::ForceRestore(options) if !options.recovery_key.is_empty() => {
            Err(CommandError::usage(
                "--recovery-key is for a group that has lost all of its tokens, but this member is still running",
                "see 'keyraft status'. If all tokens of the group are lost, stop every member and run this \
             command again",
            ))
        }
        Command::Recover(options) if options.token.create_token => Err(CommandError::usage(
            "--create-token creates a new token, but the member is still running with its old one",
            "stop the member, then run this command again. To continue with the old token, omit \
             --create-token",
        )),
        Command::Recover(options) if so_pin_source(&options.token).is_some() => Err(CommandError::usage(
            "the security officer's PIN unlocks a token, but the member is still running with it",
            "stop the member, then run this command again",
        )),
        _ => Ok(()),
    }
}

/// Refuses commands that would concern another member than the operator expects.
fn check_operator_options(cli: &Cli) -> Result<(), CommandError> {
    match (&cli.global.operator, &cli.global.via, &cli.command) {
        (None, Some(_), _) => Err(CommandError::usage("--via needs a certificate", "add --operator FOLDER")),
        (
            Some(_),
            _,
            Command::Init(_)
            | Command::Join(_)
            | Command::Setup(_)
            | Command::SetupToken
            | Command::SetupRestore { .. }
            | Command::Invite { with_secrets: true, .. }
            | Command::ForceQuorum(_)
            | Command::ForceRestore(_)
            | Command::Migrate(_)
            | Command::Token(TokenCommand::Check(_) | TokenCommand::SealPin(_))
            | Command::Backup(BackupCommand::Restore { keys: None, .. }),
        ) => Err(CommandError::usage(
            "this command works on the data directory of a member, not over the network",
            "run it on the member's machine, without --operator and KEYRAFT_OPERATOR",
        )),
        (
            Some(_),
            None,
            Command::Check(_)
            | Command::Recover(_)
            | Command::Key(KeyCommand { action: Key::Adopt { .. }, .. }),
        ) => Err(CommandError::usage("this command concerns one member", "name its address with --via")),
        _ => Ok(()),
    }
}

/// Connects to the group in the operator's folder, or else to the member on this machine.
async fn connect(cli: &Cli) -> Result<Box<dyn MemberClient>, CommandError> {
    let global = &cli.global;
    if let Some(folder) = &global.operator {
        return Ok(Box::new(
            OperatorClient::connect(folder, global.via.as_deref(), global.deadline()).await?,
        ));
    }
    let socket = SocketClient::new(socket_path(cli)?);
    socket.connect().await?;
    Ok(Box::new(socket))
}

fn print(cli: &Cli, output: &CommandOutput) -> Result<(), CommandError> {
    command::print(output, cli.global.json)
}

fn runtime(many_threads: bool) -> Result<Runtime, CommandError> {
    let mut builder = if many_threads { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    builder.enable_all().build().map_err(|e| CommandError::io("starting threads", &e))
}

/// Reads the configuration for a command that opens the token in this process. The process may execute itself
/// again, which would lose data that was already read from a pipe. So standard input and other files are read
/// after this.
fn load_member_config(cli: &Cli) -> Result<Config, CommandError> {
    let path = &cli.global.config;
    if std::fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        let what = format!(
            "the configuration {} is not a regular file, but it has to be read more than once",
            path.display()
        );
        return Err(CommandError::new(Exit::Config, what, "save it as a file, and use that for --config"));
    }
    let config = Config::load(&cli.global.config)?;
    process::apply_environment(&config)?;
    process::harden_process()?;
    Ok(config)
}

/// The same for a command that writes to the data directory, which may belong to the user of a service.
fn load_stopped_member_config(cli: &Cli) -> Result<Config, CommandError> {
    let config = load_member_config(cli)?;
    process::check_data_owner(&config)?;
    engine::migrate::finish_interrupted(&config)?;
    Ok(config)
}

/// The same, with a log that only shows warnings.
fn prepare_offline_command(cli: &Cli) -> Result<Config, CommandError> {
    let config = load_stopped_member_config(cli)?;
    // Not earlier, because the process may have executed itself again.
    confirm_command(cli)?;
    serve::start_log(&LogSection { json: false, filter: "warn".into() })?;
    Ok(config)
}

/// The check of a running member reads its PIN too, if that is in a file that this user may read.
fn warn_about_short_pin(cli: &Cli) {
    if matches!(cli.command, Command::Check(_))
        && cli.global.socket.is_none()
        && cli.global.operator.is_none()
        && let Ok(config) = Config::load(&cli.global.config)
        && matches!(config.token.pin, Some(crate::secret::SecretSource::File(_)))
        && let Ok(pin) = engine::read_token_pin(&config)
        && let Some(note) =
            engine::short_pin_note(&engine::token_config(&config, engine::slot_choice(&config), pin))
    {
        eprintln!("note: {}", output::printable(&note));
    }
}

fn socket_path(cli: &Cli) -> Result<PathBuf, CommandError> {
    match &cli.global.socket {
        Some(path) => Ok(path.clone()),
        None => Ok(Config::load(&cli.global.config)?.socket),
    }
}

/// True if a member answers at the socket. In this case it executes the command, because only one process can
/// use a token.
fn is_member_running(cli: &Cli) -> Result<bool, CommandError> {
    let is_named = cli.global.socket.is_some() || cli.global.operator.is_some();
    Ok(is_named || std::os::unix::net::UnixStream::connect(socket_path(cli)?).is_ok())
}

fn created_member_output(mut text: String, created: &CreatedMember) -> CommandOutput {
    if created.needs_ceremony {
        text += &format!("\n{}:\n    {}", output::CEREMONY_IS_NEXT, output::REQUEST_COMMAND);
    }
    let output = CommandOutput::line(text, created_member_json(created));
    match &created.dependencies {
        Some(dependencies) => crate::output::DependencyView::new(dependencies, |_| true).append_to(output),
        None => output,
    }
}

fn created_member_json(created: &engine::CreatedMember) -> serde_json::Value {
    json!({
        "group": created.group.to_string(), "member": created.member.to_string(),
        "recoverable": created.recoverable, "needs_ceremony": created.needs_ceremony,
    })
}

/// `recover` for a member that is not running.
fn recover(cli: &Cli, options: &Recover) -> Result<(), CommandError> {
    let config = prepare_offline_command(cli)?;
    let runtime = runtime(true)?;
    if !options.recovery_key.is_empty() {
        let restore = runtime
            .block_on(command::restore::examine(
                &config,
                &options.recovery_key,
                options.discard_other_members,
            ))?
            .accepting(options.accept_token.as_slice());
        prepare_token(&config, &options.token, &runtime)?;
        return print(cli, &runtime.block_on(command::restore::finish(&config, restore))?);
    }
    // A migration needs the PIN, so the token is unlocked first.
    if !options.token.create_token
        && so_pin_source(&options.token).is_some()
        && old_data_dir::identity(&config.data).is_some()
        && let Some(_locked) = engine::migrate::examine(&config)?
    {
        prepare_token(&config, &options.token, &runtime)?;
        let text = "the token accepts its PIN: continue with 'keyraft migrate'";
        return print(cli, &CommandOutput::line(text.to_string(), json!({"needs_migration": true})));
    }
    // If the member is starting, or its supervisor is waiting, no other process may use its token.
    let storage = runtime.block_on(engine::open_member_storage(&config))?;
    let is_unlocked = prepare_token(&config, &options.token, &runtime)?;
    // A token that has kept its keys needs no other member.
    let created = if is_unlocked && runtime.block_on(engine::check(&config))?.errors.is_empty() {
        engine::existing_member(&config)?
    } else {
        runtime.block_on(engine::recover(&config, storage))?
    };
    let text = format!(
        "{} of group {} can use its token again: start it with 'keyraft serve'",
        created.member, created.group
    );
    print(cli, &created_member_output(text, &created))
}

/// Creates or unlocks the token, if the options ask for that. True if an existing token accepts the PIN now.
fn prepare_token(config: &Config, options: &CreateToken, runtime: &Runtime) -> Result<bool, CommandError> {
    if let Some(so_pin) = new_token_so_pin(options)? {
        return engine::replace_token(config, &so_pin).map(|()| false);
    }
    let Some(source) = so_pin_source(options) else { return Ok(false) };
    runtime.block_on(engine::unlock_token(config, &source.read(SecretPurpose::NewTokenSoPin)?)).map(|()| true)
}

fn so_pin_source(options: &CreateToken) -> Option<SecretSource> {
    secret::first_source(options.so_pin_file.as_ref(), options.so_pin_env.as_ref(), None)
}

/// The security officer's PIN for a new token. None if no token has to be created.
fn new_token_so_pin(options: &CreateToken) -> Result<Option<Zeroizing<String>>, CommandError> {
    if !options.create_token {
        return Ok(None);
    }
    let source = so_pin_source(options).ok_or_else(|| {
        CommandError::usage(
            "a new token requires a security officer's PIN",
            "use --token-so-pin-file or --token-so-pin-env, and keep the PIN in a safe place",
        )
    })?;
    source.read(SecretPurpose::NewTokenSoPin).map(Some)
}

fn init(cli: &Cli, options: &Init) -> Result<(), CommandError> {
    let config = prepare_offline_command(cli)?;
    let created = match engine::already_created(&config, false)? {
        Some(created) => CreatedMember { recoverable: options.recovery_key.is_some(), ..created },
        None => {
            let mut inputs = Inputs::default();
            let so_pin = inputs.take(new_token_so_pin(&options.token)).flatten();
            let member = NewMember::read(&config, so_pin.as_ref().map(|pin| pin.as_str()), &mut inputs);
            inputs.take(options.lock.check_name(&config.name));
            let recovery_key = inputs.take(initial_recovery_key(options)).flatten();
            let (user_pin, so_pin) = group_pins(&options.pins, &mut inputs);
            inputs.check()?;
            let label = options.label.clone();
            let group = InitGroup {
                label,
                recovery_key,
                replication: options.replication,
                user_pin,
                so_pin,
                locked: options.lock.locked,
                accepted_tokens: options.lock.accept_token.iter().cloned().collect(),
                ..InitGroup::default()
            };
            runtime(true)?.block_on(member.ok_or_else(secrets_not_read)?.init(group))?
        }
    };
    let pins = &options.pins;
    if pins.group_pin_file.is_none() && pins.group_pin_env.is_none() && pins.group_pin_credential.is_none() {
        eprintln!(
            "note: no --group-pin-file was specified: applications cannot log in until you set a PIN with \
             'keyraft pin set --role user'"
        );
    }
    if options.lock.locked
        && let Err(problem) = recovery_key::files::check_absent(&config.path)
    {
        eprintln!("warning: {problem}");
    }
    if !created.recoverable {
        eprintln!("warning: no --recovery-key was specified: if all tokens are lost, all keys are lost too");
    }
    let text = format!(
        "created group {} '{}' with this member as {}: start it with 'keyraft serve'",
        created.group, options.label, created.member
    );
    print(cli, &created_member_output(text, &created))?;
    engine::clear_attempt(&config)
}

fn initial_recovery_key(options: &Init) -> Result<Option<Vec<u8>>, CommandError> {
    let Some(key) = &options.recovery_key else { return Ok(None) };
    let what = match options.replication {
        Replication::Cloning if options.lock.locked => "cannot be locked",
        Replication::Cloning if KeyInToken::parse(key)?.is_some() => {
            "cannot be restored with a recovery key in a token"
        }
        _ => return recovery_key::read_public(key).map(Some),
    };
    Err(CommandError::usage(format!("a group that replicates by cloning {what}"), "omit --replication"))
}

fn secrets_not_read() -> CommandError {
    CommandError::new(Exit::Unexpected, "the configuration's secrets were not read", "try again")
}

/// The user's and the security officer's PIN of the group, if they are specified.
fn group_pins(pins: &GroupPins, inputs: &mut Inputs) -> (Option<SecretBytes>, Option<SecretBytes>) {
    let mut read = |source: Option<SecretSource>, purpose| {
        source.and_then(|source| inputs.take(engine::group_pin(&source, purpose)))
    };
    let user = secret::first_source(
        pins.group_pin_file.as_ref(),
        pins.group_pin_env.as_ref(),
        pins.group_pin_credential.as_ref(),
    );
    let so = secret::first_source(
        pins.group_so_pin_file.as_ref(),
        pins.group_so_pin_env.as_ref(),
        pins.group_so_pin_credential.as_ref(),
    );
    (read(user, SecretPurpose::GroupPin), read(so, SecretPurpose::GroupSoPin))
}

/// `client config`: the configuration of the PKCS#11 module.
fn client_config(cli: &Cli, sockets: &[PathBuf]) -> Result<(), CommandError> {
    let paths = if sockets.is_empty() { vec![socket_path(cli)?] } else { sockets.to_vec() };
    let absolute: Result<Vec<PathBuf>, _> = paths.iter().map(std::path::absolute).collect();
    let absolute = absolute.map_err(|e| CommandError::io("finding the working directory", &e))?;
    print(cli, &output::client_config(&absolute))
}

fn invite_with_secrets(
    cli: &Cli,
    life: u64,
    is_standby: bool,
    accepted: Option<&str>,
) -> Result<(), CommandError> {
    let config = Config::load(&cli.global.config)?;
    // The device's library needs its environment.
    let config = if config.domain_secret.is_sealed() { load_member_config(cli)? } else { config };
    runtime(false)?.block_on(async {
        let member = connect(cli).await?;
        let client = Requests::new(&*member, cli.global.deadline());
        if let Some(name) = accepted {
            command::ceremony::accept_token(client, name).await?;
        }
        print(cli, &setup::invite(client, &config, command::invite(life, is_standby)).await?)
    })
}

fn join(cli: &Cli, options: &Join) -> Result<(), CommandError> {
    let config = prepare_offline_command(cli)?;
    let created = match engine::already_created(&config, true)? {
        Some(created) => created,
        None => {
            let mut inputs = Inputs::default();
            let invitation = inputs.take(engine::read_invitation(&options.invitation));
            let so_pin = inputs.take(new_token_so_pin(&options.token)).flatten();
            let member = NewMember::read(&config, so_pin.as_ref().map(|pin| pin.as_str()), &mut inputs);
            inputs.check()?;
            let (member, invitation) = member.zip(invitation).ok_or_else(secrets_not_read)?;
            run_join(&cli.global, member.join(invitation))?
        }
    };
    let text = format!("joined group {} as {}: start it with 'keyraft serve'", created.group, created.member);
    print(cli, &created_member_output(text, &created))?;
    engine::clear_attempt(&config)
}

/// Only an explicit `--timeout` limits a join, because testing a slow token takes longer than the default.
fn run_join<T>(
    global: &Global,
    join: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    let runtime = runtime(true)?;
    if !global.has_explicit_deadline {
        return runtime.block_on(join);
    }
    let result = runtime.block_on(async { tokio::time::timeout(global.deadline(), join).await });
    result.unwrap_or_else(|_| {
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        let what = format!("joining did not finish within {} s", global.deadline);
        Err(CommandError::new(Exit::TryAgain, what, "run this command again: it continues where it stopped"))
    })
}

fn restore_backup(cli: &Cli, options: &BackupRestore) -> Result<(), CommandError> {
    let config = prepare_offline_command(cli)?;
    let so_pin = new_token_so_pin(&options.token)?;
    let verify = || {
        Ok(command::backup::verify(&options.file, &options.recovery_key)?
            .accepting(options.accept_token.as_slice()))
    };
    let restore = command::backup::restore(&config, verify, so_pin.as_ref().map(|pin| pin.as_str()));
    print(cli, &runtime(true)?.block_on(restore)?)
}

fn answer(cli: &Cli, options: &AnswerOptions) -> Result<(), CommandError> {
    process::apply_embedded_environment()?;
    process::harden_process()?;
    // Few users may keep memory out of swap, and the others have to answer too.
    let _ = process::lock_memory();
    print(cli, &runtime(false)?.block_on(command::ceremony_answer::answer(options, cli.global.json))?)
}

fn check(cli: &Cli, is_deep: bool) -> Result<(), CommandError> {
    let config = prepare_offline_command(cli)?;
    let mut findings = runtime(true)?.block_on(engine::check_stopped(&config))?;
    let not_deep = "no key was compared, because --deep needs a running member: start it, and check again";
    findings.errors.extend(is_deep.then(|| not_deep.into()));
    let notes = findings.notes.iter().map(|n| format!("note: {n}"));
    let lines: Vec<String> = findings.errors.iter().map(|e| format!("error: {e}")).chain(notes).collect();
    let mut output = output::findings(&lines);
    output.json = json!({"errors": findings.errors, "notes": findings.notes});
    print(cli, &output)?;
    if findings.errors.is_empty() { Ok(()) } else { Err(command::found(&findings.errors)) }
}

#[cfg(test)]
mod tests;
