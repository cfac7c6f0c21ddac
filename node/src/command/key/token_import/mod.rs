//! `key import` of a SoftHSM token. The whole token is read and checked first. Then each object is created on its own,
//! so that one which is doubtful, or which the group refuses, does not keep the others out.

mod source; // what each object becomes (pure)
mod transfer; // creates what the partition lacks

use super::creation::traits::KeyTraits;
use super::creation::warn_of_libp11;
use super::lookup::ids_of;
use crate::command::prelude::*;
use crate::command::report::spinner;
use crate::command::streams;
use crate::secret::{KEY_PASSWORD_VARIABLE, ask_hidden, key_file_password};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, KeyLock, PartitionChange};
use keyraft_core::names::quoted;
use keyraft_key_file::softhsm::{Object, Token, TokenKey};
use source::Source;
use std::collections::BTreeSet;
use std::fs;
use transfer::{Outcome, names_of, transfer};
use zeroize::Zeroizing;

/// The objects of a token, by their [names](Source::name).
type Sources = BTreeMap<(A, Vec<u8>), Vec<Source>>;

pub(super) async fn run(
    path: &Path,
    token: Option<&str>,
    password_file: Option<&Path>,
    traits: &KeyTraits,
    client: Requests<'_>,
    global: &Global,
) -> Result<CommandOutput> {
    let directory = Directory::find(path, token)?;
    let mut warnings = directory.missing_files()?;
    let lost = warnings.len();
    keyraft_token::key_math::init();
    let key = directory.token.unlock(&user_pin(password_file, &directory)?);
    let key = key.map_err(|error| in_file(&directory.token_file(), error))?;
    let (files, sources) = read(&directory, &key, &mut warnings)?;
    let count = lost + sources.values().map(Vec::len).sum::<usize>();
    let objects = client.objects()?;
    let progress = spinner("importing", global.json);
    let (mut results, mut rows) = (Vec::new(), Vec::new());
    let own_names = (!traits.allow_duplicate).then(|| names_of(sources.values().flatten()));
    for (name, namesakes) in &sources {
        let done = format!("{} of {count} objects are done", results.len());
        progress.set_message(done.clone());
        let outcomes = transfer(&objects, name, namesakes, own_names.as_ref()).await.map_err(|problem| {
            CommandError {
                message: format!("{}. {done}, and the same command continues the import", problem.message),
                ..problem
            }
        })?;
        warnings.extend(source::warnings(namesakes));
        results.extend(namesakes.iter().zip(&outcomes).map(|(source, it)| TokenObject::new(source, it)));
        rows.extend(outcomes.iter().filter_map(Outcome::row).cloned());
    }
    progress.finish_and_clear();
    warn_of_libp11(&objects, &rows).await;
    warnings.extend(rows.iter().flat_map(|row| row.warnings.clone()));
    // The objects exist, so their list must be printed whatever fails now.
    let mut protection = Ok(());
    // Only now, because a protected key would keep out the token's other keys with its label or id.
    if traits.protect {
        protection = objects.change_each(&global.partition(), PartitionChange::Protect, &ids_of(&rows)).await;
        warnings.extend(super::protection::extractable_warnings(&rows));
    }
    match check_partition(&objects, &rows).await {
        Ok(found) => warnings.extend(found),
        Err(failure) => warnings.push(format!("the labels and locks were not checked: {failure}")),
    }
    let left = lost + results.iter().filter(|result| !result.reason.is_empty()).count();
    let present = directory.read_objects().ok().map(|files| without_members(files, &key));
    let problem = if let Err(problem) = protection.map_err(CommandError::from) {
        let message = format!("the objects are NOT all protected: {}", problem.message);
        Some(CommandError { message, ..problem })
    } else if present != Some(without_members(files, &key)) {
        let help = "stop the programs that use the token, and run the command again";
        Some(CommandError::new(Exit::TryAgain, "the token was changed during the import", help))
    } else {
        let what = format!("{left} of {count} objects were not imported, or not completely");
        let help =
            "keep the token. If you can remove a reason, run the command again: it adds what is missing";
        (left > 0).then(|| CommandError::refused(what, help))
    };
    with_problem(
        report(&directory, results, count, &global.partition()).with_warnings(&warnings),
        problem,
        global.json,
    )
}

fn user_pin(password_file: Option<&Path>, directory: &Directory) -> Result<Zeroizing<Vec<u8>>> {
    if password_file.is_some() || std::env::var_os(KEY_PASSWORD_VARIABLE).is_some() {
        return key_file_password(password_file);
    }
    let what = format!("the user PIN of the token {}", directory.describe());
    ask_hidden(&what)?.ok_or_else(|| {
        let help = format!("add --password-file FILE, or set {KEY_PASSWORD_VARIABLE}");
        CommandError::usage(format!("there is no terminal to ask for {what}"), help)
    })
}

/// A member that uses this token stores the imported keys in it, which is no change of the source.
fn without_members(mut files: Files, key: &TokenKey) -> Files {
    let is_of_member = |content: &[u8]| key.read(content).is_ok_and(|object| source::is_of_member(&object));
    files.retain(|_, content| !content.as_ref().is_ok_and(|content| is_of_member(content)));
    files
}

fn read(directory: &Directory, key: &TokenKey, warnings: &mut Vec<String>) -> Result<(Files, Sources)> {
    let (files, mut sources) = (directory.read_objects()?, Sources::new());
    for (path, content) in &files {
        let source = match content.as_ref().map(|content| (content, key.read(content))) {
            Ok((_, Ok(object))) if object.is_blank() => {
                warnings.push(format!(
                    "{} is left over from a failed creation, and has no value",
                    path.display()
                ));
                continue;
            }
            Ok((_, Ok(object))) => Source::new(path, object),
            Ok((content, Err(error))) => {
                let what = if content.is_empty() { "the file is empty" } else { &error.message };
                let why = format!(
                    "{what}. If a program was stopped while it created this object, remove the file and its .lock file. \
                     Otherwise restore it from a backup"
                );
                Source::unreadable(path, key.read_names(content), why)
            }
            Err(why) => Source::unreadable(path, Object::default(), why.clone()),
        };
        sources.entry(source.name()).or_default().push(source);
    }
    if sources.is_empty() {
        let what = format!("the token {} has no objects", directory.describe());
        return Err(CommandError::usage(what, "check that this is the right token, with all of its files"));
    }
    warnings.extend(sources.values_mut().flat_map(|namesakes| source::skip_contradictions(namesakes)));
    warnings.extend(source::remark_on_old_keys(sources.values().flatten()));
    // A key comes before its public key and its certificate, as in the import of a file.
    sources.values_mut().for_each(|all| all.sort_by_key(|it| std::cmp::Reverse(it.original.class())));
    Ok((files, sources))
}

/// Warnings about the token's objects in their new place.
async fn check_partition(objects: &Objects<'_>, rows: &[ObjectRow]) -> Result<Vec<String>, ApiError> {
    let (own, mut warnings) = (BTreeSet::from_iter(ids_of(rows)), Vec::new());
    for label in BTreeSet::from_iter(rows.iter().filter_map(|row| row.bytes(A::LABEL))) {
        let (found, _) = objects.find(&[(A::LABEL, V::Bytes(label.into()))].into(), None).await?;
        warnings.extend(found.iter().find(|object| !own.contains(*object)).map(|other| {
            let label = String::from_utf8_lossy(label);
            format!("the label '{label}' is also in use by object {other}, so applications may get either")
        }));
    }
    for (object, lock) in objects.locks(&ids_of(rows)).await?.unwrap_or_default().keys {
        if let KeyLock::Unlocked(reason) = lock {
            warnings.push(format!("object {object} is NOT locked, because {reason}: see 'keyraft key lock'"));
        }
    }
    Ok(warnings)
}

fn report(
    directory: &Directory,
    mut objects: Vec<TokenObject>,
    all: usize,
    partition: &Name,
) -> CommandOutput {
    objects.sort_by(|one, other| one.label.cmp(&other.label));
    let cells = objects.iter().map(|it| {
        let (object, kind) = (it.object.map(|id| id.to_string()).unwrap_or_default(), it.kind.clone());
        vec![
            object,
            it.class.clone(),
            kind.unwrap_or_default(),
            quoted(&it.label).into(),
            it.id.clone(),
            it.result.into(),
        ]
    });
    let mut text = table(&["OBJECT", "CLASS", "KIND", "LABEL", "ID", "RESULT"], cells);
    let there = objects.iter().filter(|it| it.object.is_some()).count();
    text += &format!(
        "\n\nthe partition '{partition}' has {there} of {all} objects of the token {}",
        directory.describe()
    );
    for TokenObject { result, class, label, file, reason, .. } in
        objects.iter().filter(|it| !it.reason.is_empty())
    {
        text += "\n";
        text += &printable(&format!("{result}: '{label}' ({class}, {file}): {reason}"));
    }
    let (token, serial) = (directory.token.label.clone(), directory.token.serial.clone());
    CommandOutput::new(text, ImportedToken { token, serial, objects })
}

/// The result, and its reason. That is empty if nothing stayed behind.
fn describe(source: &Source, outcome: &Outcome) -> (&'static str, String) {
    let (result, row) = match outcome {
        Outcome::Imported(row) => ("imported", row),
        Outcome::Present(row) => ("present", row),
        Outcome::Skipped(reason) => return ("skipped", reason.clone()),
    };
    let lacking = source.lacking_in(row);
    if lacking.is_empty() {
        return (result, String::new());
    }
    let trust = ". Only the security officer can set CKA_TRUSTED: see 'keyraft key trust --help'";
    let help = if lacking.contains(&A::TRUSTED) { trust } else { "" };
    ("differs", format!("object {} differs in {}{help}", row.object, output::names(lacking).join(", ")))
}

fields! {
    struct TokenObject(source: &Source, outcome: &Outcome) {
        object: Option<u64> = outcome.row().map(|row| row.object.0),
        class: String = source.class(),
        kind: Option<String> = source.algorithm().map(|algorithm| algorithm.to_string()),
        label: String = source.label(),
        id: String = hex(source.original.bytes(A::ID)),
        file: String = source.file.clone(),
        result: &'static str = describe(source, outcome).0,
        reason: String = describe(source, outcome).1,
    }
    struct ImportedToken { token: String, serial: String, objects: Vec<TokenObject> }
}

// Finds a SoftHSM token, and reads its files. Nothing is written, not even a lock.

const TOKEN_FILE: &str = "token.object";
const DATABASE: &str = "sqlite3.db";
/// Each object also has a lock file.
const ENTRIES_MAX: usize = 200_000;
/// The size of all files of a token, bytes.
const TOKEN_MAX_BYTES: usize = 256 << 20;

/// The contents of a token's object files, by their paths. An error says why a file cannot be read.
type Files = BTreeMap<PathBuf, Result<Zeroizing<Vec<u8>>, String>>;

struct Directory {
    path: PathBuf,
    pub token: Token,
}

impl Directory {
    /// `path` is that of a token, or of several. `name` is a label or a serial number.
    pub fn find(path: &Path, name: Option<&str>) -> Result<Self> {
        let mut all = Vec::from_iter(Self::open(path)?);
        if all.is_empty() {
            for inner in list(path)?.iter().filter(|it| it.is_dir() && !it.ends_with("lost+found")) {
                all.extend(Self::open(inner).map_err(|problem| CommandError {
                    help: format!(
                        "{}. To import another token, name that token's own directory",
                        problem.help
                    ),
                    ..problem
                })?);
            }
        }
        let names = Vec::from_iter(all.iter().map(Self::describe)).join(", ");
        all.retain(|it| name.is_none_or(|name| name == it.token.label || name == it.token.serial));
        match all.pop() {
            Some(only) if all.is_empty() => Ok(only),
            _ if names.is_empty() => Err(CommandError::usage(
                format!("{} is a directory without a SoftHSM 2 token", shown(path)),
                "name a key's file, or the directory that softhsm2.conf has as directories.tokendir",
            )),
            _ => Err(CommandError::usage(
                format!("{} has these tokens: {names}", shown(path)),
                "choose one with --token, by its label or its serial number",
            )),
        }
    }

    /// None if nothing in the directory belongs to a token.
    fn open(path: &Path) -> Result<Option<Self>> {
        let entries = list(path)?;
        if entries.iter().any(|entry| has_extension(entry, "object")) {
            let file = path.join(TOKEN_FILE);
            let token =
                Token::parse(&read_file(&file, TOKEN_MAX_BYTES)?).map_err(|error| in_file(&file, error))?;
            return Ok(Some(Self { path: path.into(), token }));
        }
        let Some(database) = entries.iter().find(|entry| entry.ends_with(DATABASE)) else { return Ok(None) };
        Err(CommandError::usage(
            format!("{} is a token of SoftHSM's SQLite back end, which cannot be imported", shown(database)),
            "use it as a member's token, and run 'keyraft key adopt', which copies the extractable keys",
        ))
    }

    pub fn describe(&self) -> String {
        printable(&format!("'{}' (serial number {})", self.token.label, self.token.serial))
    }

    pub fn token_file(&self) -> PathBuf {
        self.path.join(TOKEN_FILE)
    }

    pub fn read_objects(&self) -> Result<Files> {
        let (mut files, mut room) = (Files::new(), TOKEN_MAX_BYTES);
        for path in list(&self.path)? {
            if has_extension(&path, "object") && !path.ends_with(TOKEN_FILE) {
                let is_too_long = path.metadata().is_ok_and(|found| found.len() > room as u64);
                let content = match read_file(&path, room) {
                    Err(problem) if is_too_long => return Err(problem),
                    content => content.map_err(|problem| format!("{}: {}", problem.message, problem.help)),
                };
                room -= content.as_ref().map_or(0, |content| content.len());
                files.insert(path, content);
            }
        }
        Ok(files)
    }

    /// A token has no list of its objects, so a lock file is the only trace of a lost one.
    pub fn missing_files(&self) -> Result<Vec<String>> {
        let locks = list(&self.path)?.into_iter().filter(|path| has_extension(path, "lock"));
        let missing = locks.map(|lock| lock.with_extension("object")).filter(|object| !object.exists());
        let warning = |path: PathBuf| {
            format!("{} was deleted or lost: restore it, or remove its .lock file", path.display())
        };
        Ok(missing.map(warning).collect())
    }
}

/// Names the file in an error.
fn in_file(path: &Path, error: impl Into<CommandError>) -> CommandError {
    error.into().about(shown(path))
}

fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}

/// Archives from macOS have a hidden `._NAME` beside each file.
fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
        && !path.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b"._")
}

fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries: std::io::Result<Vec<_>> = fs::read_dir(directory)
        .and_then(|entries| entries.take(ENTRIES_MAX + 1).map(|entry| Ok(entry?.path())).collect());
    let help = "run the command as root, or as the token's owner";
    let mut paths = entries.map_err(|error| in_file(directory, CommandError::usage(error, help)))?;
    if paths.len() > ENTRIES_MAX {
        let what = format!("{} has more than {ENTRIES_MAX} files", shown(directory));
        return Err(CommandError::usage(what, SPLIT));
    }
    paths.sort();
    Ok(paths)
}

const SPLIT: &str = "import the token in parts, from directories that each have a copy of token.object";

fn read_file(path: &Path, max: usize) -> Result<Zeroizing<Vec<u8>>> {
    // Opening a pipe would wait for ever.
    if !path.is_file() {
        let what = format!("{} is missing, or is no regular file", shown(path));
        return Err(CommandError::usage(what, "copy the token's whole directory again"));
    }
    streams::read_or_advise(Some(path), max, SPLIT)
}
