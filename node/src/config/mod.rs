//! A member's configuration file.
//!
//! A file becomes the settings of a member in three steps:
//!
//! 1. serde reads it into the types of `file`, whose values check themselves. The same types give the example file and
//!    the manual's reference, so that neither can describe a key that does not exist.
//! 2. [`Config::parse`] begins with the engine's defaults, sets what the file has, with paths resolved against its
//!    directory, and lets the engine check the result. It adds only the rules that concern how a file is written. Options
//!    that describe a member, such as those of `setup` and `token check`, are written as such a file and take the same way.
//! 3. The file names only the sources of secrets. They are read when a command needs the member itself, so a command that
//!    only looks for the socket needs no access to them, and reading a file changes nothing.
//!
//! An error names the file, the line, the key, and what helps. It does not repeat a value that has the wrong type, which may
//! be a secret in the wrong place.

pub(crate) mod address; // the default addresses of a member
mod file; // the file as it is written
mod schema; // the example, the reference, and errors about single keys
pub(crate) mod secrets; // reads the secrets
#[cfg(test)]
mod tests;
mod values; // the types of values

pub use schema::{example, reference};

use crate::exit::{CommandError, Exit, Result};
use crate::files::text_file::absolute;
use crate::secret::SecretSource;
use crate::secret::pin_key::PinKey;
use file::{DomainFile, File, FormationFile, LogFile, MemberFile, TokenFile};
use keyraft_client::toml_file::{self, Lines, TomlError};
use keyraft_core::domain::{HostPort, Name, Residency};
use keyraft_core::limits;
use keyraft_engine::formation::{Formation, check_peers};
use keyraft_engine::member::{InvalidSetting, MemberConfig};
use keyraft_engine::raft::TimingsError;
use keyraft_engine::transport::{PortConfig, PortKind, SOCKET_PATH_MAX_BYTES};
use keyraft_token::{KeyUri, ModuleSource, OaepHash, SlotChoice, TokenConfig};
use serde_path_to_error::Segment;
use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use tracing::level_filters::LevelFilter;
use values::{Fips, HashName, LogFormat, Login, ResidencyName, Text, duration_or};

/// The checked settings of a member, the sources of its secrets, and what only its process needs.
#[derive(Clone, Debug)]
pub struct Config {
    pub path: PathBuf,
    pub member: MemberConfig<()>,
    /// The token's user PIN. None if the token has a protected authentication path.
    pub token_pin: Option<SecretSource>,
    /// `token.label`, which also names a token that is created.
    pub token_label: Option<String>,
    /// Environment variables for the token's library.
    pub token_environment: BTreeMap<String, String>,
    pub domain: String,
    pub domain_secret: SecretSource,
    /// The peers of a group that forms itself.
    pub formation: Option<Formation<SecretSource>>,
    /// The address for monitoring. None disables it.
    pub metrics: Option<SocketAddr>,
    /// The folder of a client, whose list of members is kept up to date.
    pub client_folder: Option<PathBuf>,
    pub log: LogSection,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSection {
    /// True for one JSON object per line.
    pub json: bool,
    /// Directives of `tracing_subscriber::EnvFilter`.
    pub filter: String,
}

/// A key of the file is wrong.
struct KeyError {
    key: String,
    why: String,
    remedy: String,
}

type Checked<T> = Result<T, KeyError>;

fn config_error(key: &str, why: impl fmt::Display, remedy: impl fmt::Display) -> KeyError {
    KeyError { key: key.into(), why: why.to_string(), remedy: remedy.to_string() }
}

impl Config {
    pub fn load(path: &Path) -> Result<Self> {
        Self::read(path).and_then(|(path, text)| Self::parse(&path, &text))
    }

    /// The absolute path of a file, and its content.
    pub(crate) fn read(path: &Path) -> Result<(PathBuf, String)> {
        let read = |file| toml_file::read(file, limits::CONFIG_FILE_MAX_BYTES);
        let text = std::fs::File::open(path).and_then(read).map_err(|e| {
            let help = match e.kind() {
                ErrorKind::InvalidData => "",
                ErrorKind::FileTooLarge => "check that it is the right file",
                _ => "create it with 'keyraft setup', or specify another with --config or KEYRAFT_MEMBER_CONFIG. \
                 'keyraft config example' prints an example",
            };
            CommandError::new(Exit::Config, format!("cannot read the configuration {}: {e}", path.display()), help)
        })?;
        Ok((absolute(path)?, text))
    }

    /// Parses and checks the content of the file `path`.
    pub fn parse(path: &Path, text: &str) -> Result<Self> {
        let syntax = |TomlError { line, why, hint }: TomlError| {
            let what = format!("{}: line {line} is not TOML: {why}", path.display());
            let help =
                hint.unwrap_or_else(|| "correct the line. 'keyraft config example' shows the format".into());
            CommandError::new(Exit::Config, what, help)
        };
        let locate = |KeyError { key, why, remedy }: KeyError| {
            let line = Lines::of(text).find(key.split('.'));
            CommandError::new(
                Exit::Config,
                format!("{}: line {line}: key '{key}' {why}", path.display()),
                remedy,
            )
        };
        let table: toml::Table = toml_file::parse(text).map_err(syntax)?;
        let file = serde_path_to_error::deserialize(table.clone()).map_err(|error| {
            let keys = error.path().iter().filter_map(|segment| match segment {
                Segment::Map { key } => Some(key.as_str()),
                _ => None,
            });
            schema::explain(&table, keys)
        });
        file.and_then(|file| Self::from_file(path, file)).map_err(locate)
    }

    /// True if the member replaces its dead namesake, and joins again after its removal.
    pub(crate) fn rejoins(&self) -> bool {
        self.formation.as_ref().is_some_and(|formation| formation.rejoin)
    }

    fn from_file(path: &Path, mut file: File) -> Checked<Self> {
        let dir = path.parent().unwrap_or(Path::new("/"));
        check_text("member.name", &file.member.name.0, limits::TEXT_MAX_BYTES)?;
        check_text("domain.name", &file.domain.name.0, limits::TEXT_MAX_BYTES)?;
        let (metrics, client_folder) = (file.member.metrics, file.member.client_folder.take());
        let mut member = member_section(dir, file.member)?;
        let (token_pin, domain_secret) = match sealed_source(dir, &member.dir, &file.token, &file.domain)? {
            Some(sealed) => (Some(sealed.clone()), sealed),
            None => (token_pin(dir, &mut file.token)?, domain_secret(dir, &mut file.domain)?),
        };
        check_token(&file.token)?;
        set_token(&mut member.token, dir, &file.token);
        let timings = &mut member.timings;
        timings.heartbeat = duration_or(file.timings.heartbeat_ms, timings.heartbeat);
        timings.election_min = duration_or(file.timings.election_min_ms, timings.election_min);
        timings.election_max = duration_or(file.timings.election_max_ms, timings.election_max);
        member.check().map_err(|invalid| explain_setting(invalid, &member))?;
        check_addresses_differ(&member, metrics)?;
        Ok(Self {
            path: path.to_path_buf(),
            formation: formation_section(dir, file.formation, &member.advertise)?,
            member,
            token_pin,
            token_label: file.token.label.map(String::from),
            token_environment: file.token.environment,
            domain: file.domain.name.0,
            domain_secret,
            metrics,
            client_folder: client_folder.map(|folder| dir.join(folder.0)),
            log: log_section(file.log)?,
        })
    }
}

/// openraft logs every step of an election at info, and every missed heartbeat of a lost member at warn.
const DEFAULT_FILTER: &str = "info,openraft=error";
/// CK_TOKEN_INFO.label
const TOKEN_LABEL_MAX_BYTES: usize = 32;
/// `token.module` for the token that needs no library.
const EMBEDDED: &str = "embedded";

fn member_section(dir: &Path, file: MemberFile) -> Checked<MemberConfig<()>> {
    let ports = ports(dir, &file)?;
    let advertise = advertise_address(file.advertise.map(String::from), file.listen)?;
    let defaults = MemberConfig::new(dir.join(file.data.0), advertise);
    Ok(MemberConfig {
        name: file.name.0,
        listen: file.listen,
        socket: file.socket.map_or(defaults.socket, |socket| dir.join(socket.0)),
        socket_users: file.socket_users,
        ports,
        monitored_interfaces: file.monitored_interfaces.0,
        ..defaults
    })
}

fn ports(dir: &Path, it: &MemberFile) -> Checked<Vec<PortConfig>> {
    let mut ports = Vec::new();
    for (kind, listen, names, tls12, chain, key) in [
        (PortKind::Kmip, it.kmip, &it.kmip_names, it.kmip_tls12, &it.kmip_certificate, &it.kmip_key),
        (PortKind::Http, it.http, &it.http_names, it.http_tls12, &it.http_certificate, &it.http_key),
    ] {
        let Some(listen) = listen else { continue };
        if chain.is_some() != key.is_some() {
            let why = format!("and {}_certificate belong together", kind.setting());
            return Err(config_error(&format!("{}_key", kind.setting()), why, "set both or none"));
        }
        let files = chain.as_ref().zip(key.as_ref());
        let certificate = files.map(|(chain, key)| (dir.join(&chain.0), dir.join(&key.0)));
        ports.push(PortConfig { kind, listen, certificate, names: names.0.clone(), tls12 });
    }
    Ok(ports)
}

/// The operating system would only say that the address is in use, which points to another process.
fn check_addresses_differ(member: &MemberConfig<()>, metrics: Option<SocketAddr>) -> Checked<()> {
    let mut all = vec![("member.listen", member.listen)];
    all.extend(member.ports.iter().map(|port| (port.kind.setting(), port.listen)));
    all.extend(metrics.map(|address| ("member.metrics", address)));
    let covers = |one: SocketAddr, other: SocketAddr| {
        let is_wildcard = one.ip().is_unspecified() && one.is_ipv4() == other.is_ipv4();
        one.port() != 0 && (one == other || is_wildcard && one.port() == other.port())
    };
    for (index, &(key, address)) in all.iter().enumerate() {
        let mut earlier = all[..index].iter();
        if let Some((other, _)) = earlier.find(|(_, it)| covers(*it, address) || covers(address, *it)) {
            let why = format!("has the port {}, on which {other} listens too", address.port());
            return Err(config_error(key, why, "give each of them a port of its own"));
        }
    }
    Ok(())
}

fn check_token(token: &TokenFile) -> Checked<()> {
    if let Some(label) = &token.label {
        check_text("token.label", &label.0, TOKEN_LABEL_MAX_BYTES)?;
    }
    let (key, why, remedy) = if token.label.is_some() && token.serial.is_some() {
        ("token.serial", "cannot be combined with token.label", "use only one of them")
    } else if token.environment.keys().any(|name| name.is_empty() || name.contains(['=', '\0'])) {
        // The name is not repeated, because it may be NAME=secret.
        ("token.environment", "has a variable with an invalid name", "write NAME = \"value\"")
    } else if token.slot.is_some() && (token.label.is_some() || token.serial.is_some()) {
        ("token.slot", "cannot be combined with token.label or token.serial", "use only one of them")
    } else if token.module.0 == EMBEDDED && (token.slot.is_some() || token.initialize_args.is_some()) {
        let key = if token.slot.is_some() { "token.slot" } else { "token.initialize_args" };
        (key, "does not apply to the embedded token", "remove it")
    } else {
        return Ok(());
    };
    Err(config_error(key, why, remedy))
}

fn set_token(token: &mut TokenConfig, dir: &Path, file: &TokenFile) {
    let is_library = file.module.0 != EMBEDDED;
    if is_library {
        token.source = ModuleSource::Library { path: dir.join(&file.module.0) };
    }
    token.slot = match (&file.label, &file.serial) {
        (_, Some(serial)) => SlotChoice::Serial(serial.0.clone()),
        (Some(label), None) if is_library => SlotChoice::Label(label.0.clone()),
        _ => file.slot.map_or(SlotChoice::Only, SlotChoice::Number),
    };
    let keys = file.on_demand_keys.map_or(limits::ON_DEMAND_KEYS_DEFAULT, |keys| keys.0);
    token.residency = file.residency.map(|name| match name {
        ResidencyName::Token => Residency::Token,
        ResidencyName::Session => Residency::Session,
        ResidencyName::OnDemand => Residency::OnDemand { keys },
    });
    token.fips = file.fips.filter(|mode| *mode != Fips::Auto).map(|mode| mode == Fips::On);
    let (settings, dialect) = (&mut token.settings, &file.dialect);
    settings.initialize_args = file.initialize_args.clone().map(String::from);
    settings.sessions = file.sessions.map_or(settings.sessions, |sessions| sessions.0.into());
    settings.session_copies = file.session_copies.unwrap_or(settings.session_copies);
    settings.concurrent_writes = file.concurrent_writes.unwrap_or(settings.concurrent_writes);
    for (duration, millis) in [
        (&mut settings.timeouts.use_key, file.use_timeout_ms),
        (&mut settings.timeouts.write, file.write_timeout_ms),
        (&mut settings.timeouts.generate, file.generate_timeout_ms),
        (&mut settings.timeouts.open, file.open_timeout_ms),
    ] {
        *duration = duration_or(millis, *duration);
    }
    settings.health_interval = duration_or(file.health_interval_ms, settings.health_interval);
    settings.dialect.wrap_mechanism = dialect.wrap_mechanism;
    settings.dialect.oaep_hash = dialect.oaep_hash.map(|name| match name {
        HashName::Sha1 => OaepHash::Sha1,
        HashName::Sha256 => OaepHash::Sha256,
    });
    settings.dialect.always.clone_from(&dialect.always.0);
    settings.dialect.never.clone_from(&dialect.never.0);
}

/// What the engine refuses, under the name of its key.
fn explain_setting(invalid: InvalidSetting, member: &MemberConfig<()>) -> KeyError {
    let at_least = |least: u128| format!("set it to {least} or more");
    match invalid {
        InvalidSetting::Advertise => not_an_address(),
        InvalidSetting::Socket(_) => {
            let why = format!(
                "results in {}, but the path of a socket can have at most {SOCKET_PATH_MAX_BYTES} bytes",
                member.socket.display()
            );
            config_error("member.socket", why, "choose a shorter path, for example below /run")
        }
        InvalidSetting::PortName(kind, _) => config_error(
            &format!("{}_names", kind.setting()),
            "is not valid",
            "use host names or IP addresses, without ports",
        ),
        InvalidSetting::Token(name, valid) => {
            config_error(&format!("token.{name}"), "is not valid", format!("use {valid}"))
        }
        InvalidSetting::Timings(TimingsError::ElectionMinTooShort) => config_error(
            "timings.election_min_ms",
            "is less than twice the heartbeat",
            at_least((member.timings.heartbeat * 2).as_millis()),
        ),
        InvalidSetting::Timings(TimingsError::ElectionMaxTooShort) => config_error(
            "timings.election_max_ms",
            "is not greater than election_min_ms",
            at_least(member.timings.election_min.as_millis() + 1),
        ),
    }
}

/// None if the section has no key.
fn formation_section(
    dir: &Path,
    file: FormationFile,
    advertise: &str,
) -> Checked<Option<Formation<SecretSource>>> {
    if file == FormationFile::default() {
        return Ok(None);
    }
    let peers = check_peers(&file.peers, advertise).map_err(|why| {
        config_error("formation.peers", why, "list the member.advertise of every member, also of this one")
    })?;
    let secret =
        secret_source(dir, "formation.secret", file.secret_file, file.secret_env, file.secret_credential)?;
    let operators = file.operators.iter().map(|name| {
        name.parse().map_err(|why| config_error("formation.operators", format!("has '{name}'"), why))
    });
    Ok(Some(Formation {
        peers,
        secret,
        rejoin: file.rejoin,
        only_join: file.only_join,
        joins_any_group: false,
        creation_request: None,
        operators: operators.collect::<Checked<Vec<Name>>>()?,
    }))
}

fn check_text(key: &str, text: &str, max: usize) -> Checked<()> {
    if text.len() > max || text.chars().any(char::is_control) {
        let why = format!("is longer than {max} bytes or contains control characters");
        return Err(config_error(key, why, "use a shorter text without control characters"));
    }
    Ok(())
}

fn advertise_address(configured: Option<String>, listen: SocketAddr) -> Checked<String> {
    let Some(address) = configured else {
        if listen.ip().is_unspecified() {
            let why = format!("is missing, but other members cannot connect to the listen address {listen}");
            return Err(config_error(
                "member.advertise",
                why,
                "add advertise = \"host:port\", the address that other members use for this one",
            ));
        }
        return Ok(listen.to_string());
    };
    let parts = HostPort::parse_advertised(&address).ok_or_else(not_an_address)?;
    let problem = if parts.ip().is_some_and(|ip| ip.is_unspecified()) {
        "which other members cannot connect to"
    } else if is_reserved_for_examples(parts.host) {
        "which is a placeholder"
    } else {
        return Ok(address);
    };
    let remedy = "use the host name or address that the other members use for this machine";
    Err(config_error("member.advertise", format!("is '{address}', {problem}"), remedy))
}

fn not_an_address() -> KeyError {
    config_error(
        "member.advertise",
        "is not an address of the form host:port",
        "write it like 192.0.2.7:7400",
    )
}

/// Domain names that never refer to a machine (RFC 2606, RFC 6761): a file that contains one was not edited
/// completely.
fn is_reserved_for_examples(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let reserved = ["example", "invalid", "example.com", "example.net", "example.org"];
    reserved
        .iter()
        .any(|name| host.strip_suffix(name).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')))
}

/// The source of the token's PIN. None if the token has a protected authentication path.
fn token_pin(dir: &Path, token: &mut TokenFile) -> Checked<Option<SecretSource>> {
    let sources = (token.pin_file.take(), token.pin_env.take(), token.pin_credential.take());
    if token.login != Some(Login::Protected) {
        return secret_source(dir, "token.pin", sources.0, sources.1, sources.2).map(Some);
    }
    if token.module.0 == EMBEDDED {
        let remedy = "remove it and configure a PIN, or use the PKCS#11 library of a token that supports it";
        return Err(config_error(
            "token.login",
            "is \"protected\", which the embedded token does not support",
            remedy,
        ));
    }
    match sources {
        (None, None, None) => Ok(None),
        _ => Err(config_error(
            "token.login",
            "is \"protected\", but a PIN is configured too",
            "remove pin_file, pin_env and pin_credential, because the token asks for the PIN itself. Or \
             remove login",
        )),
    }
}

fn domain_secret(dir: &Path, domain: &mut DomainFile) -> Checked<SecretSource> {
    let sources = (domain.secret_file.take(), domain.secret_env.take(), domain.secret_credential.take());
    secret_source(dir, "domain.secret", sources.0, sources.1, sources.2)
}

/// The source of both the token's PIN and the domain's secret, if `token.pin_key` is set.
fn sealed_source(
    dir: &Path,
    data: &Path,
    token: &TokenFile,
    domain: &DomainFile,
) -> Checked<Option<SecretSource>> {
    let Some(uri) = &token.pin_key else { return Ok(None) };
    let error = |why: &str, remedy: &str| config_error("token.pin_key", why, remedy);
    if token.module.0 != EMBEDDED || token.login == Some(Login::Protected) {
        return Err(error("is only for the PIN of the embedded token", "remove it"));
    }
    let names = [&token.pin_env, &token.pin_credential, &domain.secret_env, &domain.secret_credential];
    if token.pin_file.is_some() || domain.secret_file.is_some() || names.into_iter().any(Option::is_some) {
        return Err(error(
            "seals the token's PIN and the domain's secret, but one of them has another source too",
            "remove the other pin_ keys and the secret_ keys, then run 'keyraft token seal-pin'",
        ));
    }
    let example =
        "write it like pkcs11:token=tpm;object=keyraft?module-path=/usr/lib/device.so&pin-source=file:pin";
    let uri = KeyUri::parse(&uri.0).map_err(|why| error(&why, example))?;
    let device_pin = uri.pin_source.as_deref().map(|text| {
        let source = pin_source(dir, text).and_then(|source| check_source("token.pin", source).ok());
        source
            .map(Box::new)
            .ok_or_else(|| error("has an invalid pin-source", "use file:PATH, env:NAME or credential:NAME"))
    });
    let device_pin = device_pin.transpose()?;
    let timeout = duration_or(token.open_timeout_ms, limits::TOKEN_OPEN);
    Ok(Some(SecretSource::Sealed { key: Box::new(PinKey { uri, data: data.into(), timeout }), device_pin }))
}

/// The `pin-source` of a PKCS#11 URI. Programs (`|`) and files of other hosts are not supported.
pub(crate) fn pin_source(dir: &Path, text: &str) -> Option<SecretSource> {
    match text.split_once(':').unwrap_or(("file", text)) {
        (_, name) if name.is_empty() || name.starts_with('|') => None,
        ("file", name) if name.starts_with("//") && !name.starts_with("///") => None,
        ("file", name) => Some(SecretSource::File(dir.join(name))),
        ("env", name) => Some(SecretSource::Environment(name.into())),
        ("credential", name) => Some(SecretSource::Credential(name.into())),
        _ => None,
    }
}

fn secret_source(
    dir: &Path,
    key: &str,
    file: Option<Text>,
    environment: Option<Text>,
    credential: Option<Text>,
) -> Checked<SecretSource> {
    let mut sources: Vec<SecretSource> = file
        .map(|file| SecretSource::File(dir.join(file.0)))
        .into_iter()
        .chain(environment.map(|name| SecretSource::Environment(name.0)))
        .chain(credential.map(|name| SecretSource::Credential(name.0)))
        .collect();
    match (sources.pop(), sources.is_empty()) {
        (Some(source), true) => check_source(key, source),
        (found, _) => {
            let why = if found.is_none() { "has no source" } else { "has more than one source" };
            let remedy = format!("use exactly one of {key}_file, {key}_env and {key}_credential");
            Err(config_error(&format!("{key}_file"), why, remedy))
        }
    }
}

fn check_source(key: &str, source: SecretSource) -> Checked<SecretSource> {
    match &source {
        SecretSource::Environment(name) if name.contains(['=', '\0']) => Err(config_error(
            &format!("{key}_env"),
            "is not a valid name of an environment variable",
            "use a name like KEYRAFT_PIN",
        )),
        SecretSource::Credential(name) if name.contains('/') || name == ".." || name == "." => {
            Err(config_error(
                &format!("{key}_credential"),
                "is not a valid name of a credential",
                "use a name like pin",
            ))
        }
        _ => Ok(source),
    }
}

fn log_section(file: LogFile) -> Checked<LogSection> {
    let filter = file.filter.map_or_else(|| DEFAULT_FILTER.into(), String::from);
    let problem = match tracing_subscriber::EnvFilter::try_new(&filter) {
        Err(error) => Some(format!("is not a valid filter: {error}")),
        // A word that is not a level would be interpreted as the name of a module, and all other messages
        // would be suppressed.
        Ok(_) => filter
            .split(',')
            .map(str::trim)
            .find(|part| !has_level(part))
            .map(|part| format!("contains '{part}', which is not a level")),
    };
    if let Some(why) = problem {
        return Err(config_error(
            "log.filter",
            why,
            "use a level (error, warn, info, debug, trace) or module=level",
        ));
    }
    Ok(LogSection { json: file.format == Some(LogFormat::Json), filter })
}

/// True for a level, and for a module or span with a level.
fn has_level(directive: &str) -> bool {
    directive.is_empty() || directive.contains('=') || directive.parse::<LevelFilter>().is_ok()
}
