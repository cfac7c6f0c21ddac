//! Golden scripts: commands with their results and the changed rows in `tests/scripts/state`, and the bytes
//! of all commands and results in `tests/scripts/format`. `KEYRAFT_UPDATE_SCRIPTS=1 cargo test` rewrites
//! them. Check the difference before you commit it. Once a version is released, the files in `format` must
//! not change.

use crate::released::tests::{FIRST_RELEASE, SECOND_LEVEL};
use crate::tests::fixtures::{
    bootstrap, change_objects, change_pin, create_objects, info, object, pin_hash, remove_objects,
    with_release,
};
use crate::*;
use data_encoding::HEXLOWER;
use keyraft_core::codec;
use keyraft_core::domain::{
    AddressChange, AutoRecovery, ClientId, DirectChanges, Distribution, Fingerprint, GroupOption, InviteId,
    IsolatedService, PartialKeys, Principal, RecoveryCopy, Role, ServiceMode, Version, WeakKeys,
};
use keyraft_core::domain::{AuditFull, AuditKeep, UnsupportedLevel};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

const UPDATE: &str = "KEYRAFT_UPDATE_SCRIPTS";

fn dir(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(name)
}

fn compare(path: &Path, expected: &str, actual: &str) {
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(path, actual).expect("the script is writable");
    } else {
        assert!(expected == actual, "{} differs; {UPDATE}=1 rewrites it. Now:\n{actual}", path.display());
    }
}

#[test]
fn scripts_produce_the_expected_results() {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(dir("state"))
        .expect("lists the scripts")
        .map(|entry| entry.expect("readable").path())
        .collect();
    paths.sort();
    assert!(paths.len() >= 10, "scripts are missing");
    for path in paths {
        let text = std::fs::read_to_string(&path).expect("readable");
        let mut runner = ScriptRunner::default();
        let blocks: Vec<String> = text.trim().split("\n\n").map(|block| runner.run_block(block)).collect();
        compare(&path, &text, &(blocks.join("\n\n") + "\n"));
    }
}

/// The state of a running script.
#[derive(Default)]
struct ScriptRunner {
    state: State,
}

impl ScriptRunner {
    /// Executes the commands of a block, and returns the block with their results.
    fn run_block(&mut self, block: &str) -> String {
        let head: Vec<&str> = block.lines().take_while(|line| *line != "---").collect();
        let mut out = String::new();
        for line in head.iter().filter(|line| !line.starts_with('#')) {
            self.run_line(line, &mut out);
        }
        let head = head.join("\n");
        if out.is_empty() { head } else { format!("{head}\n---\n{}", out.trim_end()) }
    }

    fn run_line(&mut self, line: &str, out: &mut String) {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        match words[0] {
            "roster" => self.print_members(out),
            "waits" => {
                let request = request(words[1]);
                let _ = writeln!(out, "{} waits for {:?}", words[1], self.state.waits_for(request));
            }
            _ => {
                let mut index = LogIndex(self.state.applied().0 + 1);
                if words[0] == "at" {
                    index = LogIndex(words[1].parse().expect("an index"));
                    words.drain(..2);
                }
                self.apply(index, command(&words), out);
            }
        }
    }

    fn apply(&mut self, index: LogIndex, command: Command, out: &mut String) {
        let before = self.state.clone();
        let effects = self.state.apply(index, command);
        let _ = writeln!(out, "{index} {:?}", effects.outcome);
        for (id, member) in self.state.members() {
            if before.member(id) != Some(member) {
                let _ = write!(out, "   member {id} {} {:?}", member.info.name, member.sync_state);
                out.push_str(&optional_properties(member));
            }
        }
        for (id, member) in before.members() {
            if self.state.member(id).is_none() {
                let _ = writeln!(out, "   member {id} {} removed", member.info.name);
            }
        }
        for id in &effects.objects {
            match self.state.object(*id) {
                Some(object) => {
                    let _ = write!(out, "   object {id} {} {}", object.class, phase(&object.phase));
                    for (member, refusal) in &object.excluded {
                        let _ = write!(out, ", without {member}: {}", refusal.reason);
                    }
                    out.push('\n');
                }
                None => {
                    let _ = writeln!(out, "   object {id} removed");
                }
            }
        }
        for (key, _) in &effects.contents {
            let _ = writeln!(out, "   content {key}");
        }
    }

    fn print_members(&self, out: &mut String) {
        for (id, member) in self.state.members() {
            let _ = write!(out, "{id} {} {} {:?}", member.info.name, member.info.address, member.sync_state);
            out.push_str(&optional_properties(member));
        }
    }
}

/// Properties that most members do not have.
fn optional_properties(member: &Member) -> String {
    let serving_role = if member.serving_role == ServingRole::Standby { ", standby" } else { "" };
    let tries = match member.rejoin_attempts.tries {
        0 => String::new(),
        tries => format!(", tries {tries}"),
    };
    let called = if member.rejoin_attempts.requested { ", called" } else { "" };
    format!("{serving_role}{tries}{called}\n")
}

fn phase(phase: &Phase) -> String {
    match phase {
        Phase::Creating(request) => format!("creating {}", name(*request)),
        Phase::Active => "active".into(),
        Phase::Deleting(request) => format!("deleting {}", name(*request)),
    }
}

/// In scripts, clients are letters: `a` is born at index 1, `a@5` at index 5.
fn request(text: &str) -> RequestId {
    let (client, sequence) = text.split_once('.').expect("client.sequence");
    let (letter, born) = client.split_once('@').unwrap_or((client, "1"));
    let client =
        ClientId { born: LogIndex(born.parse().expect("an index")), nonce: letter.as_bytes()[0].into() };
    RequestId { client, sequence: sequence.parse().expect("a sequence") }
}

fn name(request: RequestId) -> String {
    let letter = char::from(u8::try_from(request.client.nonce).expect("a letter"));
    format!("{letter}.{}", request.sequence)
}

fn member(text: &str) -> MemberId {
    MemberId(text.trim_start_matches('m').parse().expect("a member"))
}

fn number(text: &str) -> u64 {
    text.trim_start_matches('#').parse().expect("a number")
}

/// The value of a `key=value` word. Other words are positional.
fn option<'a>(words: &[&'a str], key: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

fn refusals(words: &[&str]) -> BTreeMap<MemberId, Refusal> {
    let refusal = |text: &str| {
        let (member_name, reason) = text.split_once(':').expect("member:reason");
        (member(member_name), Refusal { member: member(member_name), reason: reason.into() })
    };
    option(words, "without").into_iter().map(refusal).collect()
}

fn context(words: &[&str]) -> RequestContext {
    RequestContext {
        generation: Generation(1),
        id: request(words[1]),
        watermark: option(words, "watermark").map_or(0, number),
        parameters: [option(words, "parameters").map_or(0, number) as u8; 16],
    }
}

fn new_object(word: &str, words: &[&str]) -> NewObject {
    let (class, id) = word.split_once(':').expect("class:id");
    let class = match class {
        "secret" => ObjectClass::SecretKey,
        "private" => ObjectClass::PrivateKey,
        "public" => ObjectClass::PublicKey,
        "certificate" => ObjectClass::Certificate,
        other => panic!("no class {other}"),
    };
    let generation = Generation(option(words, "generation").map_or(1, number) as u32);
    let version = Version(option(words, "version").map_or(1, number) as u32);
    let content = ContentKey { object: ObjectId(number(id)), version, generation };
    NewObject { excluded: refusals(words), ..object(content, class) }
}

fn invite_id(text: &str) -> InviteId {
    InviteId([text.as_bytes()[0]; 8])
}

fn command(words: &[&str]) -> Command {
    let positional: Vec<&str> = words.iter().skip(2).filter(|word| !word.contains('=')).copied().collect();
    let millis = |key| UnixMillis(option(words, key).map_or(0, number));
    match words[0] {
        "bootstrap" => bootstrap(),
        "invite" => Command::Invite {
            id: invite_id(words[1]),
            secret_hash: [0; 32],
            expires: millis("expires"),
            at: millis("at"),
            serving_role: if words.contains(&"standby") { ServingRole::Standby } else { ServingRole::Active },
        },
        "admit" => Command::Admit {
            invite: invite_id(words[1]),
            at: millis("at"),
            info: Box::new(info(positional[0])),
        },
        "announce" => Command::Announce { member: member(words[1]), info: Box::new(info(positional[0])) },
        "remove-member" => Command::RemoveMember { member: member(words[1]) },
        "enter" => Command::EnterInSync { member: member(words[1]) },
        "reach" => {
            Command::ReachInSync { member: member(words[1]), reached: LogIndex(number(positional[0])) }
        }
        "leave" => Command::LeaveInSync {
            member: member(words[1]),
            reason: match positional[0] {
                "unreachable" => LeaveReason::Unreachable,
                "stopped" => LeaveReason::Stopped,
                reason => LeaveReason::TokenFailed(reason.into()),
            },
        },
        "reserve" => Command::ReserveIds { member: member(words[1]), count: number(positional[0]) },
        "create" => {
            create_objects(context(words), positional.iter().map(|word| new_object(word, words)).collect())
        }
        "remove" => {
            remove_objects(context(words), positional.iter().map(|word| ObjectId(number(word))).collect())
        }
        "replace" => change_objects(context(words), ObjectChange::Replace(new_object(positional[0], words))),
        "compare-failed" => Command::CompareFailed {
            request: context(words),
            object: ObjectId(number(positional[0])),
            version: Version(option(words, "version").map_or(1, number) as u32),
        },
        "done" => {
            let holders = positional.iter().map(|word| member(word)).collect();
            finalize(words[1], FinalizationResult::Done { holders, excluded: refusals(words) })
        }
        "abort" => {
            let reason = positional[1..].join(" ");
            finalize(words[1], FinalizationResult::Aborted(Refusal { member: member(positional[0]), reason }))
        }
        "partial-keys" => Command::SetOption(GroupOption::PartialKeys(match words[1] {
            "allow" => PartialKeys::Allow,
            _ => PartialKeys::Refuse,
        })),
        "set-pin" => change_pin(
            None,
            role(words[1]),
            PinChange::Set {
                hash: positional.first().map(|hash| pin_hash(hash)),
                follows: option(words, "follows").map_or(0, number) as u32,
                by: option(words, "by").map(request),
            },
        ),
        "count-pin-attempt" => change_pin(
            Some(Principal(words[1].into())),
            role(positional[0]),
            PinChange::CountAttempt(
                request(positional[1]),
                [option(words, "tag").map_or(0, number) as u8; 16],
            ),
        ),
        "reencrypt-pin" => change_pin(None, role(words[1]), PinChange::Reencrypt(1, pin_hash("hash"))),
        "clear-pin" => {
            change_pin(Some(Principal(words[1].into())), role(positional[0]), PinChange::ClearAttempts)
        }
        "add-client" => Command::AddClient {
            name: words[1].parse().expect("a name"),
            tls: Fingerprint([number(positional[0]) as u8; 32]),
            host_config: None,
        },
        "serving-role" => Command::SetServingRole {
            member: member(words[1]),
            serving_role: match positional[0] {
                "standby" => ServingRole::Standby,
                _ => ServingRole::Active,
            },
        },
        "count-retry" => Command::CountRetry { member: member(words[1]) },
        "request-readmission" => Command::RequestReadmission { member: member(words[1]) },
        "auto-recovery" => Command::SetOption(GroupOption::AutoRecovery(AutoRecovery {
            retries: words[1].parse().expect("a number"),
            interval_seconds: option(words, "interval").map_or(60, number) as u32,
        })),
        "remove-client" => Command::RemoveClient { name: words[1].parse().expect("a name") },
        other => panic!("no command {other}"),
    }
}

fn role(text: &str) -> Role {
    match text {
        "user" => Role::User,
        "so" => Role::SecurityOfficer,
        other => panic!("no role {other}"),
    }
}

fn finalize(id: &str, result: FinalizationResult) -> Command {
    Command::Finalize { finalizations: vec![Finalization { request: request(id), result }] }
}

#[test]
fn command_encoding_is_unchanged() {
    let path = dir("format").join("commands.txt");
    let mut actual = String::from("# The bytes of every command, after the format version.\n");
    for command in every_command() {
        let bytes = codec::encode(&command).expect("encodes");
        assert_eq!(codec::decode::<Command>(&bytes, bytes.len()), Ok(command.clone()));
        let _ = writeln!(actual, "{command}\n  {}", HEXLOWER.encode(&bytes));
    }
    compare(&path, &std::fs::read_to_string(&path).unwrap_or_default(), &actual);
    let path = dir("format").join("outcomes.txt");
    let mut actual = String::from("# The bytes of every result, after the format version.\n");
    for outcome in every_outcome() {
        let bytes = codec::encode(&outcome).expect("encodes");
        assert_eq!(codec::decode::<CommandResult>(&bytes, bytes.len()), Ok(outcome.clone()));
        let _ = writeln!(actual, "{outcome:?}\n  {}", HEXLOWER.encode(&bytes));
    }
    compare(&path, &std::fs::read_to_string(&path).unwrap_or_default(), &actual);
}

fn every_command() -> Vec<Command> {
    let lines = [
        "bootstrap",
        "invite a expires=300 at=2",
        "admit a two at=5",
        "announce m2 three",
        "remove-member m2",
        "enter m2",
        "reach m2 #9",
        "leave m2 unreachable",
        "leave m2 broken",
        "leave m2 stopped",
        "reserve m1 256",
        "create a.1 secret:7 watermark=1 parameters=9 without=m3:full",
        "create a.1 private:8 public:9",
        "create a.1 certificate:10",
        "done a.1 m1 m2 without=m3:full",
        "abort a.1 m2 full",
        "remove a.2 8 9",
        "partial-keys refuse",
        "partial-keys allow",
    ];
    let mut commands: Vec<Command> =
        lines.iter().map(|line| command(&line.split_whitespace().collect::<Vec<_>>())).collect();
    commands.extend([
        Command::SetOption(GroupOption::AllowInmemoryImport(true)),
        Command::SetOption(GroupOption::IsolatedService(IsolatedService::Serve)),
        Command::SetOption(GroupOption::IsolatedService(IsolatedService::Fence)),
        command(&["replace", "a.3", "secret:7", "version=2"]),
    ]);
    let Command::Bootstrap(mut bootstrap) = bootstrap() else { panic!("not a bootstrap") };
    bootstrap.smk.recovery =
        vec![RecoveryCopy { recipient: vec![6; 2], smk: vec![7; 2], envelope_key: vec![8; 2], tag: [9; 32] }];
    commands.push(Command::Bootstrap(bootstrap));
    commands.push(Command::SetOption(GroupOption::AllowInitToken(true)));
    let more_lines = [
        "set-pin user hash follows=1",
        "set-pin so follows=2 by=a.1",
        "reencrypt-pin user",
        "count-pin-attempt uid:5 user a.1 tag=9",
        "clear-pin uid:5 so",
        "add-client web 5",
        "remove-client web",
        "serving-role m2 standby",
        "serving-role m2 active",
        "count-retry m2",
        "request-readmission m2",
        "auto-recovery -1 interval=60",
        "auto-recovery 5 interval=1",
        "invite a standby expires=300 at=2",
    ];
    commands.extend(more_lines.iter().map(|line| command(&line.split_whitespace().collect::<Vec<_>>())));
    commands.push(Command::SetOption(GroupOption::PrimaryOverride(true)));
    commands.push(Command::SetOption(GroupOption::UptimeMargin(300)));
    commands.push(Command::SetPriority { member: MemberId(2), priority: 1 });
    commands.push(Command::ConfirmFence { member: MemberId(2), since: LogIndex(9) });
    commands.extend(
        [DirectChanges::Undo, DirectChanges::Adopt]
            .map(|value| Command::SetOption(GroupOption::DirectChanges(value))),
    );
    commands.push(command(&["compare-failed", "a.4", "7", "version=2"]));
    commands.push(Command::SetOption(GroupOption::WeakKeys(WeakKeys::Allow)));
    commands.push(Command::SetOption(GroupOption::ServiceMode(ServiceMode::ActivePassive)));
    commands.extend(access::management::tests::every_command());
    commands.push(Command::SetOption(GroupOption::ServiceMode(ServiceMode::Distributed)));
    commands.push(Command::SetOption(GroupOption::Distribution(Distribution::RoundRobin)));
    commands.push(Command::SetOption(GroupOption::SessionPickup(true)));
    let audit = [
        GroupOption::AuditUses(true),
        GroupOption::AuditFull(AuditFull::Stop),
        GroupOption::AuditKeepMib(AuditKeep(64)),
    ];
    commands.extend(audit.map(Command::SetOption));
    commands.push(Command::SetWeight { member: MemberId(2), weight: 40 });
    let address = crate::members::addresses::tests::address("192.0.2.10", &[2, 1]);
    commands
        .extend([AddressChange::Remove(address.ip), AddressChange::Add(address)].map(Command::ChangeAddress));
    commands.extend(crate::smk::rotation::tests::samples().map(Command::Rotation));
    commands.push(crate::access::authority::tests::replace(2, 1));
    commands.push(Command::Upgrade(SECOND_LEVEL));
    commands.push(access::management::tests::command(
        17,
        keyraft_core::domain::ManagementChange::ForgetMember(MemberId(2)),
    ));
    commands.into_iter().map(|command| with_release(command, FIRST_RELEASE)).collect()
}

fn every_outcome() -> Vec<CommandResult> {
    let id = ObjectId(7);
    let rejections = [
        Rejection::AlreadyBootstrapped,
        Rejection::NotBootstrapped,
        Rejection::NoSuchMember(MemberId(2)),
        Rejection::TooManyMembers,
        Rejection::MemberExists("two".into()),
        Rejection::InviteInvalid,
        Rejection::TooManyInvites,
        Rejection::LastInSync(MemberId(2)),
        Rejection::WrongSyncState(MemberId(2)),
        Rejection::IdNotFree(id),
        Rejection::StaleGeneration(Generation(1)),
        Rejection::NoSuchObject(id),
        Rejection::Expired,
        Rejection::ParametersDiffer,
        Rejection::TooManyRequests,
        Rejection::Malformed("so".into()),
        Rejection::PinLocked,
        Rejection::PinNotSet(Role::User),
        Rejection::PinChanged(Role::SecurityOfficer),
        Rejection::Superseded(Version(2)),
        Rejection::ClientExists("web".parse().expect("a name")),
        Rejection::NoSuchClient("web".parse().expect("a name")),
        Rejection::TooManyClients,
        Rejection::LastActive(MemberId(2)),
        Rejection::NoSuchAddress([192, 0, 2, 10].into()),
        Rejection::TooManyAddresses,
        Rejection::UnsupportedLevel(UnsupportedLevel { release: FIRST_RELEASE, level: SECOND_LEVEL }),
    ];
    let requests = [
        RequestState::Creating(vec![id]),
        RequestState::Removing(vec![id]),
        RequestState::Created(vec![id, ObjectId(8)]),
        RequestState::Removed(vec![id]),
        RequestState::Aborted(Refusal { member: MemberId(2), reason: "full".into() }),
        RequestState::Rejected(Rejection::NoSuchObject(id)),
        RequestState::Replaced(id),
        RequestState::Differs(id),
    ];
    let mut outcomes = vec![
        CommandResult::Applied,
        CommandResult::Admitted(MemberId(2)),
        CommandResult::Reserved { first: id, count: 256 },
        CommandResult::Finalized(vec![true, false]),
    ];
    outcomes.push(CommandResult::PinAttempts(2));
    outcomes.extend(requests.map(CommandResult::Request));
    outcomes.extend(rejections.map(CommandResult::Rejected));
    outcomes.extend(access::management::tests::every_outcome());
    outcomes
}
