//! `ringlite watch`: prints a database's change stream.

use std::error::Error;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use ringlite_changes::ChangeCursor;
use ringlite_os::printable;
use ringlite_os::tls::TlsFiles;
use ureq::Agent;
use ureq::tls::TlsConfig;

use super::shell::DEFAULT_DATABASE;
use super::{Nodes, http_client};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node sends something every 5 s. Before its response it may wait 10 s for a leader.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// A node makes a copy before it responds. The limit applies to the whole connection, so the
/// changes after the copy are read on a new one.
const COPY_SILENCE_MAX: Duration = Duration::from_secs(600);
/// For the first connection. Later ones are retried without end.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Print the changes of a database as they commit, one JSON object per line
///
/// Turn capture on first, with PRAGMA capture_changes = '*'. If a node fails, the stream continues
/// on the next listed one, without gaps or duplicates.
#[derive(Debug, clap::Args)]
#[command(mut_args = super::default_to_local_node)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// The database
    #[arg(long, value_name = "NAME", default_value = DEFAULT_DATABASE)]
    db: String,
    /// Start with new changes, the oldest retained ones, or a copy of the captured tables
    #[arg(long, default_value = "now", value_parser = ["now", "oldest", "copy"])]
    from: String,
    /// Resume after the line with this cursor
    #[arg(long, conflicts_with = "from")]
    cursor: Option<ChangeCursor>,
    /// Exit after this many lines
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

/// Why a connection has ended.
enum Ended {
    /// Enough was printed, or nobody reads it any more.
    Done,
    /// The copy is complete.
    Copied,
    Lost(String),
    Failed(String),
}

struct Watcher<'a> {
    args: &'a WatchArgs,
    agent: Agent,
    scheme: &'static str,
    authorization: Option<String>,
    cursor: Option<String>,
    has_connected: bool,
    lines: u64,
}

pub(crate) fn run(args: &WatchArgs, tls: Option<TlsFiles>) -> Result<(), Box<dyn Error>> {
    let credentials = tls.as_ref().and_then(TlsFiles::credentials);
    let credentials = credentials.map(|(user, password)| format!("{user}:{password}"));
    let (scheme, tls) = match tls {
        Some(files) => ("https", http_client::cluster_tls(files)?),
        None => ("http", TlsConfig::default()),
    };
    let mut watcher = Watcher {
        args,
        agent: http_client::configuration(tls)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .build()
            .into(),
        scheme,
        authorization: credentials.map(|it| http_client::basic_authorization(it.as_bytes())),
        cursor: args.cursor.map(|cursor| cursor.to_string()),
        has_connected: false,
        lines: 0,
    };
    let (addresses, started) = (args.nodes.addresses(), Instant::now());
    for (attempt, address) in addresses.iter().cycle().enumerate() {
        let lines_before = watcher.lines;
        let reason = loop {
            match watcher.follow(address) {
                Ended::Done => return Ok(()),
                Ended::Copied => {}
                Ended::Failed(reason) => return Err(reason.into()),
                Ended::Lost(reason) => break format!("{address}: {reason}"),
            }
        };
        if watcher.cursor.is_none() && watcher.lines > 0 {
            return Err(
                format!("{reason}; the copy is incomplete: discard it and start again").into(),
            );
        }
        if !watcher.has_connected && attempt >= addresses.len() && started.elapsed() > START_TIMEOUT
        {
            return Err(format!("{reason}; check that a node runs there").into());
        }
        if attempt == 0 || watcher.lines > lines_before {
            warn!("{reason}; retrying");
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Err("no address was given".into())
}

impl Watcher<'_> {
    fn follow(&mut self, address: &str) -> Ended {
        let (name, value, silence) = match (&self.cursor, self.args.from.as_str()) {
            (Some(cursor), _) => ("cursor", cursor.as_str(), SILENCE_MAX),
            (None, "copy") => ("from", "copy", COPY_SILENCE_MAX),
            (None, from) => ("from", from, SILENCE_MAX),
        };
        let mut request = self
            .agent
            .get(format!("{}://{address}/db/changes", self.scheme));
        request = request.query("database", &self.args.db).query(name, value);
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let response = match request
            .config()
            .timeout_per_read(Some(silence))
            .build()
            .call()
        {
            Ok(response) => response,
            Err(error) => return Ended::Lost(http_client::describe(&error)),
        };
        let (status, mut body) = (response.status(), response.into_body());
        if status.is_success() {
            self.has_connected = true;
            let printed = self.print(BufReader::new(body.into_reader()));
            return printed.unwrap_or_else(|error| Ended::Lost(error.to_string()));
        }
        let reason = match body.read_to_string().unwrap_or_default().trim() {
            "" => format!("{address} responded with {status}"),
            text if text.ends_with("use an https:// URL") => {
                format!("{address} requires TLS: add --tls-ca")
            }
            text => text.to_owned(),
        };
        if status.is_server_error() {
            Ended::Lost(reason)
        } else {
            Ended::Failed(reason)
        }
    }

    fn print(&mut self, mut events: impl BufRead) -> io::Result<Ended> {
        let is_copy = self.cursor.is_none() && self.args.from == "copy";
        while self.args.count.is_none_or(|count| self.lines < count) {
            if is_copy && self.cursor.is_some() {
                return Ok(Ended::Copied);
            }
            let Some(event) = Event::read(&mut events)? else {
                return Ok(Ended::Lost("the node has closed the stream".into()));
            };
            match event.kind.as_str() {
                "failure" => {
                    let data: serde_json::Value = serde_json::from_str(&event.data)?;
                    return Ok(Ended::Failed(
                        data["error"].as_str().unwrap_or_default().into(),
                    ));
                }
                "" if !event.data.is_empty() => match print_line(&event.data) {
                    Ok(()) => self.lines += 1,
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
                    Err(error) => return Ok(Ended::Failed(format!("cannot write: {error}"))),
                },
                _ => {}
            }
            self.cursor = event.id.or(self.cursor.take());
        }
        Ok(Ended::Done)
    }
}

/// JSON does not escape all characters that control a terminal.
fn print_line(json: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        writeln!(out, "{}", printable::escape(json))
    } else {
        writeln!(out, "{json}")
    }
}

/// A Server-Sent Event as a node writes it: each field at most once.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Event {
    kind: String,
    id: Option<String>,
    data: String,
}

impl Event {
    /// Returns `None` if the input ends before the event does.
    pub(super) fn read(input: &mut impl BufRead) -> io::Result<Option<Self>> {
        let mut event = Self::default();
        loop {
            let mut line = String::new();
            input.read_line(&mut line)?;
            match line
                .strip_suffix('\n')
                .map(|line| line.split_once(": ").ok_or(line))
            {
                None => return Ok(None),
                Some(Err("")) => return Ok(Some(event)),
                Some(Ok(("event", kind))) => kind.clone_into(&mut event.kind),
                Some(Ok(("id", id))) => event.id = Some(id.into()),
                Some(Ok(("data", data))) => data.clone_into(&mut event.data),
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..Default::default() })]

        #[test]
        fn only_a_complete_event_is_returned(
            id in "[0-9a-f-]+",
            data in "[ -~]*",
            cut in 1..20_usize,
        ) {
            let text = format!("id: {id}\n:\ndata: {data}\n\n");
            let read = |text: &str| Event::read(&mut text.as_bytes()).unwrap();
            prop_assert_eq!(read(&text[..text.len().saturating_sub(cut)]), None);
            prop_assert_eq!(read(&text), Some(Event { kind: String::new(), id: Some(id), data }));
        }
    }
}
