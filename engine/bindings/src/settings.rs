//! The settings of a node, by the names and in the notation of `ringlite serve`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use ringlite::{NodeBuilder, TlsFiles};

use crate::{Error, Result};

const WAL_SIZES: RangeInclusive<ByteSize> = ByteSize::kib(16)..=ByteSize::gib(64);
const SNAPSHOT_RATES: RangeInclusive<ByteSize> = ByteSize::mib(1)..=ByteSize::tib(1);
const SPIN_MAX: Duration = Duration::from_millis(10);

/// Former names that are still accepted, each with the documented name.
const ALIASES: [(&str, &str); 6] = [
    ("address", "advertise-address"),
    ("statement-time", "statement-timeout"),
    ("read-time", "read-timeout"),
    ("idle-time", "idle-transaction-timeout"),
    ("write-wait", "busy-timeout"),
    ("tls-ask-clients", "tls-require-client-cert"),
];

/// A value, or what is wrong with its text.
type Parsed<T> = std::result::Result<T, String>;

/// The settings of a node that has still to start.
#[derive(Clone, Debug)]
pub struct Settings {
    builder: NodeBuilder,
    together: Together,
    /// The names that were set, as the caller spelled them.
    names: BTreeSet<String>,
}

/// Settings that take effect only together with others.
#[derive(Clone, Debug)]
struct Together {
    listen: Option<String>,
    http: Option<String>,
    id: Option<u64>,
    members: Vec<(u64, String)>,
    expect: Option<usize>,
    discover: Option<String>,
    heartbeat: Duration,
    election_timeout: Duration,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
}

impl Settings {
    /// Those of a node that is alone, listens nowhere and has its data in `directory`.
    pub fn new(directory: &Path) -> Self {
        Self {
            builder: ringlite::Node::builder(directory),
            together: Together {
                listen: None,
                http: None,
                id: None,
                members: Vec::new(),
                expect: None,
                discover: None,
                heartbeat: Duration::from_millis(50),
                election_timeout: Duration::from_millis(250),
                tls_ca: None,
                tls_cert: None,
                tls_key: None,
            },
            names: BTreeSet::new(),
        }
    }

    /// Sets what `ringlite serve --NAME VALUE` sets. A switch is `true` or `false`. A later value
    /// replaces an earlier one, but `extension`, `http-allow-host` and `http-allow-origin` add to
    /// theirs.
    ///
    /// # Errors
    /// If there is no such setting, the value is invalid, or the setting was already set under its
    /// other name. Nothing is changed then.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let wrong = |why| Error::misuse(format!("{name} cannot be {value:?}: {why}"));
        let documented = self.documented_name(name)?;
        if !self.together.set(documented, value).map_err(wrong)? {
            let changed = with(self.builder.clone(), documented, value).map_err(wrong)?;
            self.builder = changed.ok_or_else(|| {
                Error::misuse(format!(
                    "there is no setting {name:?}: the names are those of `ringlite serve --help`, \
                     such as \"election-timeout\""
                ))
            })?;
        }
        self.names.insert(name.to_owned());
        Ok(())
    }

    /// Resolves an alias. Using both names is an error, as on the command line.
    fn documented_name<'a>(&self, name: &'a str) -> Result<&'a str> {
        let mut aliases = ALIASES.into_iter();
        let alias = aliases.find(|(former, documented)| name == *former || name == *documented);
        let Some((former, documented)) = alias else {
            return Ok(name);
        };
        let other = if name == former { documented } else { former };
        match self.names.contains(other) {
            true => Err(Error::misuse(format!(
                "{former} is the former name of {documented}: set only one of them"
            ))),
            false => Ok(documented),
        }
    }

    /// Starts a node. If it has a port, it serves all that `ringlite serve` does there.
    pub(crate) fn start(&self) -> Result<ringlite::Node> {
        let node = self.together.apply(self.builder.clone())?.start()?;
        if node.listens_at().is_some() || self.together.http.is_some() {
            ringlite::http::serve(&node)
                .map_err(|error| Error::of_node(format!("HTTP cannot be served: {error}")))?;
        }
        Ok(node)
    }
}

impl Together {
    /// Returns whether it is one of these.
    fn set(&mut self, name: &str, value: &str) -> Parsed<bool> {
        match name {
            "listen" => self.listen = Some(value.into()),
            "http" => self.http = Some(value.into()),
            "id" => self.id = Some(parse(value)?),
            "cluster" => self.members = list(value, member)?,
            "expect" => self.expect = Some(parse(value)?),
            "discover" => self.discover = Some(value.into()),
            "heartbeat" => self.heartbeat = time(value)?,
            "election-timeout" => self.election_timeout = time(value)?,
            "tls-ca" => self.tls_ca = Some(value.into()),
            "tls-cert" => self.tls_cert = Some(value.into()),
            "tls-key" => self.tls_key = Some(value.into()),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn apply(&self, builder: NodeBuilder) -> Result<NodeBuilder> {
        let mut builder = builder
            .cluster(self.members.clone())
            .timeouts(self.heartbeat, self.election_timeout);
        if let Some(id) = self.id {
            builder = builder.id(id);
        }
        match (self.expect, &self.discover) {
            (None, None) => {}
            (Some(expect), Some(source)) => builder = builder.discover(expect, source),
            _ => return Err(Error::misuse("expect and discover go together: set both")),
        }
        let is_own = |(id, _): &&(u64, String)| *id == self.id.unwrap_or(1);
        let listed = self.members.iter().find(is_own).map(|(_, address)| address);
        if let Some(address) = self.listen.as_ref().or(listed) {
            builder = builder.listen(address);
        }
        if let Some(address) = &self.http {
            builder = builder.http(address);
        }
        match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) => Ok(builder),
            (Some(authority), Some(certificate), Some(key)) => {
                Ok(builder.tls(TlsFiles::trusting(authority).with_certificate(certificate, key)))
            }
            _ => Err(Error::misuse(
                "tls-ca, tls-cert and tls-key go together: set all three, or none",
            )),
        }
    }
}

/// The builder with a setting that stands alone; `None` if there is none of this name.
fn with(builder: NodeBuilder, name: &str, value: &str) -> Parsed<Option<NodeBuilder>> {
    Ok(Some(match name {
        "advertise-address" => builder.advertise_address(value),
        "http-allow-host" => {
            let names = list(value, parse::<String>)?.into_iter();
            names.fold(builder, NodeBuilder::http_allow_host)
        }
        "http-allow-origin" => {
            let origins = list(value, parse::<String>)?.into_iter();
            origins.fold(builder, NodeBuilder::http_allow_origin)
        }
        "join" => builder.join(list(value, parse::<String>)?),
        "voters" => builder.voters(parse::<u16>(value)?.into()),
        "standbys" => builder.standbys(parse::<u16>(value)?.into()),
        "voter-gone-after" => builder.voter_gone_after(time(value)?),
        "failure-domain" => builder.failure_domain(parse(value)?),
        "weight" => builder.weight(parse(value)?),
        "format-level-max" => builder.format_level_max(parse(value)?),
        "lease" => builder.lease(parse(value)?),
        "transaction-size" => builder.transaction_bytes(bytes(value)?),
        "page-cache" => builder.page_cache_bytes(bytes(value)?),
        "statement-timeout" => builder.statement_timeout(time(value)?),
        "slow-statement" => builder.slow_statement_time(time(value)?),
        "busy-timeout" => builder.busy_timeout(time(value)?),
        "idle-transaction-timeout" => builder.idle_transaction_timeout(time(value)?),
        "read-timeout" => builder.read_timeout(time(value)?),
        "wal-size" => builder.wal_bytes(bytes_within(value, &WAL_SIZES)?),
        "log-window" => builder.log_window_bytes(bytes(value)?),
        "snapshot-rate" => builder.snapshot_rate(bytes_within(value, &SNAPSHOT_RATES)?),
        "shards" => builder.shards(parse(value)?),
        "spread" => builder.spread(parse(value)?),
        "foreign-keys" => builder.foreign_keys(on_or_off(value)?),
        "cores" => builder.cores(list(value, parse::<usize>)?),
        "save-power" => builder.save_power(parse(value)?),
        "spin" => builder.spin(spin_time(value)?),
        "tls-allow-plain" => builder.tls_allow_plain(parse(value)?),
        "tls-require-client-cert" => builder.tls_require_client_cert(parse(value)?),
        "vacuum-into" => builder.vacuum_into(value),
        "extension" => {
            let (path, entry_point) = extension(value);
            builder.extension(path, entry_point)
        }
        _ => return Ok(None),
    }))
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Parsed<T> {
    let parsed = text.trim().parse();
    parsed.map_err(|error: T::Err| error.to_string())
}

/// Also accepts the notation of a switch, which is what Python's `True` and `False` become.
fn on_or_off(text: &str) -> Parsed<bool> {
    match text.trim() {
        "on" | "true" => Ok(true),
        "off" | "false" => Ok(false),
        _ => Err("it is `on` or `off`".into()),
    }
}

fn list<T>(text: &str, item: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    text.split_terminator(',').map(item).collect()
}

fn member(text: &str) -> Parsed<(u64, String)> {
    let parts = text.split_once('=');
    let (id, address) = parts.ok_or("a member is ID=HOST:PORT, such as 1=127.0.0.1:9001")?;
    Ok((parse(id)?, parse(address)?))
}

fn time(text: &str) -> Parsed<Duration> {
    parse::<humantime::Duration>(text).map(Into::into)
}

fn spin_time(text: &str) -> Parsed<Duration> {
    let time = Some(time(text)?).filter(|time| *time <= SPIN_MAX);
    time.ok_or_else(|| format!("it is at most {SPIN_MAX:?}"))
}

fn bytes(text: &str) -> Parsed<u64> {
    parse::<ByteSize>(text).map(|size| size.as_u64())
}

fn bytes_within(text: &str, sizes: &RangeInclusive<ByteSize>) -> Parsed<u64> {
    let bytes = Some(bytes(text)?).filter(|bytes| sizes.contains(&ByteSize(*bytes)));
    bytes.ok_or_else(|| format!("it is from {} to {}", sizes.start(), sizes.end()))
}

/// What follows the last colon is an entry point if it could be the name of a C function.
fn extension(text: &str) -> (&str, Option<&str>) {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    match text.rsplit_once(':').filter(|(_, name)| is_name(name)) {
        Some((path, name)) => (path, Some(name)),
        None => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(values: &[(&str, &str)]) -> Result<String> {
        let mut settings = Settings::new(Path::new("data"));
        for (name, value) in values {
            settings.set(name, value)?;
        }
        let builder = settings.together.apply(settings.builder)?;
        Ok(format!("{builder:?}"))
    }

    #[test]
    fn each_option_of_the_command_is_a_setting() {
        let source = include_str!("../../cli/src/serve.rs");
        let (_, fields) = source.split_once("struct ServeArgs {").unwrap();
        let (fields, _) = fields.split_once("\n}").unwrap();
        let names = fields
            .lines()
            .filter_map(|line| line.trim().split_once(": "))
            .map(|(name, _)| name.replace('_', "-"))
            .filter(|name| name.chars().all(|c| c.is_ascii_lowercase() || c == '-'))
            .filter(|name| !["data", "stop-with-parent"].contains(&name.as_str()))
            .collect::<Vec<_>>();
        assert!(names.len() > 30, "only these were found: {names:?}");
        for name in names {
            let refused = Settings::new(Path::new("data")).set(&name, "1").err();
            let is_unknown = refused.is_some_and(|error| error.message.contains("no setting"));
            assert!(!is_unknown, "{name} is missing in settings.rs");
        }
    }

    #[test]
    fn settings_come_to_what_the_builder_is_told() {
        let builder = ringlite::Node::builder("data");
        assert_eq!(described(&[]), Ok(format!("{builder:?}")));
        let expected = builder
            .cluster([(1, "a:1".into()), (2, "b:2".into())])
            .id(2)
            .listen("b:2")
            .timeouts(Duration::from_millis(50), Duration::from_secs(1))
            .wal_bytes(1 << 20)
            .cores([2, 3])
            .lease(true)
            .foreign_keys(false)
            .extension("/b:c/a.so", None)
            .extension("b.so", Some("init"));
        let values = [
            ("cluster", "1=a:1, 2=b:2"),
            ("id", "2"),
            ("election-timeout", "1s"),
            ("wal-size", "2MiB"),
            ("wal-size", "1MiB"),
            ("cores", "2,3"),
            ("lease", "true"),
            ("foreign-keys", "off"),
            ("extension", "/b:c/a.so"),
            ("extension", "b.so:init"),
        ];
        assert_eq!(described(&values), Ok(format!("{expected:?}")));
    }

    #[test]
    fn former_names_have_the_effect_of_the_documented_ones() {
        for (former, documented, value) in [
            ("address", "advertise-address", "a:1"),
            ("statement-time", "statement-timeout", "7s"),
            ("read-time", "read-timeout", "7s"),
            ("idle-time", "idle-transaction-timeout", "7s"),
            ("write-wait", "busy-timeout", "7s"),
            ("tls-ask-clients", "tls-require-client-cert", "true"),
        ] {
            let expected = described(&[(documented, value)]).unwrap();
            assert_ne!(expected, described(&[]).unwrap(), "{documented}");
            assert_eq!(described(&[(former, value)]).unwrap(), expected);
            assert!(described(&[(former, value), (former, value)]).is_ok());
            let both = described(&[(former, value), (documented, value)]).unwrap_err();
            assert!(both.message.contains("only one"), "{}", both.message);
        }
    }

    #[test]
    fn a_refusal_names_the_setting_and_the_remedy() {
        for (name, value, remedy) in [
            ("wal_size", "1MiB", "ringlite serve --help"),
            ("wal-size", "1", "it is from 16.0 KiB"),
            ("cluster", "a:1", "ID=HOST:PORT"),
            ("heartbeat", "50", "unit"),
            ("spin", "1s", "at most 10ms"),
            ("lease", "yes", "`true` or `false`"),
            ("expect", "3", "set both"),
            ("tls-ca", "ca.pem", "set all three"),
        ] {
            let Error { message, .. } = described(&[(name, value)]).unwrap_err();
            assert!(message.contains(name), "{message}");
            assert!(message.contains(remedy), "{message}");
        }
    }
}
