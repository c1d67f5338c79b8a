//! Delivers a database's changes to a URL, at least once, while this node is the leader.
//!
//! The position is stored in the database, so that the next leader continues from it.

mod payload;

use std::collections::VecDeque;
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use percent_encoding::percent_decode_str;
use ringlite_node::changes::{ChangeBatch, ChangeCursor};
use ringlite_node::startup::settings::WebhookSettings;
use ringlite_node::wire::read_level::ReadLevel;
use ringlite_replica::{Error, ErrorKind};
use ringlite_session::{
    ChangeReader, ChangeStart, Router, ShardClient, WatchedDatabase, poll_until,
};
use ureq::http::Uri;
use ureq::{Agent, SendBody};

use self::payload::Payload;
use super::http_client;
use super::shell::DEFAULT_DATABASE;

/// These three are rqlite's defaults. The timeout is for each step, since a body may be large.
const COMMITS_MAX: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the position is stored. A failover repeats what was delivered since.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(250);
const READ_BYTES: usize = 64 << 10;

pub(super) struct Webhook {
    /// Without the credentials.
    url: String,
    authorization: Option<String>,
    database: String,
    service_id: Option<String>,
    agent: Agent,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Node(#[from] Error),
    #[error("cannot buffer a request: {0}")]
    Buffer(#[from] io::Error),
}

impl Webhook {
    /// Returns `None` if none is configured.
    pub(super) fn new(settings: &WebhookSettings) -> Result<Option<Self>, &'static str> {
        let Some(url) = &settings.url else {
            return match *settings == WebhookSettings::default() {
                true => Ok(None),
                false => Err("--webhook-database and --webhook-service-id require --webhook"),
            };
        };
        let invalid = "--webhook must be a URL such as https://example.com/changes";
        let uri: Uri = url.parse().map_err(|_| invalid)?;
        let authority = uri
            .authority()
            .filter(|_| matches!(uri.scheme_str(), Some("http" | "https")));
        let credentials = authority
            .ok_or(invalid)?
            .as_str()
            .rsplit_once('@')
            .map(|parts| parts.0);
        let configuration = http_client::configuration(http_client::system_tls())
            .timeout_resolve(Some(TIMEOUT))
            .timeout_connect(Some(TIMEOUT))
            .timeout_per_write(Some(TIMEOUT))
            .timeout_recv_response(Some(TIMEOUT))
            .timeout_recv_body(Some(TIMEOUT));
        Ok(Some(Self {
            url: credentials
                .map_or_else(|| url.clone(), |it| url.replacen(&format!("{it}@"), "", 1)),
            authorization: credentials.map(|it| {
                http_client::basic_authorization(&Vec::from_iter(percent_decode_str(it)))
            }),
            database: settings
                .database
                .as_deref()
                .unwrap_or(DEFAULT_DATABASE)
                .into(),
            service_id: settings.service_id.clone(),
            agent: configuration.build().into(),
        }))
    }

    /// Runs it on its own thread until the node stops.
    pub(super) fn start(self, router: Arc<Router>) -> io::Result<()> {
        let thread = thread::Builder::new().name("ringlite-webhook".into());
        thread.spawn(move || self.run(&router)).map(drop)
    }

    fn run(&self, router: &Router) {
        let _logs = router.node().cores.settle();
        let mut reported = String::new();
        while !router.node().has_stopped() {
            let shard = router.shard(&self.database);
            let Some(shard) = shard.filter(|shard| shard.leadership().is_serving()) else {
                thread::sleep(LEADERSHIP_POLL_INTERVAL);
                continue;
            };
            match Delivery::open(self, router, shard).and_then(Delivery::run) {
                Ok(()) | Err(Failure::Node(Error::Stopped)) => reported.clear(),
                Err(failure) if failure.to_string() == reported => {}
                Err(failure) => {
                    reported = failure.to_string();
                    warn!("the webhook is waiting: {reported}");
                }
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// One attempt. The error says why it does not count as delivered.
    fn post(&self, body: &mut impl io::Read, bytes: u64) -> Result<(), String> {
        let mut request = self.agent.post(&self.url).content_type("application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let sent = request
            .header("content-length", bytes)
            .send(SendBody::from_reader(body));
        let mut response = sent.map_err(|error| error.to_string())?;
        // Only a connection whose response has been read is used again.
        drop(response.body_mut().read_to_vec());
        match response.status().as_u16() {
            200 | 202 => Ok(()),
            status => Err(format!(
                "the status is {status}, but only 200 and 202 count"
            )),
        }
    }
}

/// The webhook during one period of leadership.
struct Delivery<'a> {
    webhook: &'a Webhook,
    router: &'a Router,
    shard: &'a ShardClient,
    node_id: u64,
    temporary_directory: PathBuf,
    reader: ChangeReader,
    ready: VecDeque<ChangeBatch>,
}

impl<'a> Delivery<'a> {
    fn open(
        webhook: &'a Webhook,
        router: &'a Router,
        shard: &'a Arc<ShardClient>,
    ) -> Result<Self, Failure> {
        let watched = || WatchedDatabase::new(shard, &webhook.database);
        let start = watched()
            .delivered()?
            .map_or(ChangeStart::Oldest, ChangeStart::After);
        let reader = match ChangeReader::open(watched(), start) {
            Err(error) if error.kind() == ErrorKind::CursorExpired => {
                error!(
                    "the webhook continues with the oldest retained change, so its receiver may \
                     lack some: {error}"
                );
                ChangeReader::open(watched(), ChangeStart::Oldest)?
            }
            opened => opened?,
        };
        Ok(Self {
            webhook,
            router,
            shard,
            node_id: router.node().status().ok_or(Error::Stopped)?.id.0,
            temporary_directory: router.node().data.join("tmp"),
            reader,
            ready: VecDeque::new(),
        })
    }

    fn run(mut self) -> Result<(), Failure> {
        let (mut unstored, mut store_at) = (None, Instant::now());
        while self.shard.leadership().is_serving() {
            let deadline = unstored.map_or_else(|| Instant::now() + STORE_INTERVAL, |_| store_at);
            if let Some((payload, cursor)) = self.collect(deadline)? {
                if payload.commits() > 0 && !self.send(payload)? {
                    break;
                }
                unstored = Some(cursor);
            }
            if let Some(cursor) = unstored.take_if(|_| Instant::now() >= store_at) {
                // This fails if the database has been replaced while the receiver was waited for.
                self.read(Instant::now(), 0)?;
                let sql = format!("PRAGMA changes_delivered = '{cursor}'");
                let session = self.router.connect(&self.webhook.database)?;
                session.query(ReadLevel::Linearizable, &sql, Vec::new())?;
                store_at = Instant::now() + STORE_INTERVAL;
            }
        }
        Ok(())
    }

    /// The commits that are available, and the cursor after them. It waits only for the first.
    fn collect(
        &mut self,
        mut deadline: Instant,
    ) -> Result<Option<(Payload, ChangeCursor)>, Failure> {
        let service_id = self.webhook.service_id.as_deref();
        let mut payload = Payload::new(self.node_id, service_id, &self.temporary_directory)?;
        let (mut end, mut is_whole) = (None, true);
        while !is_whole || payload.commits() < COMMITS_MAX {
            match self.next_batch(deadline)? {
                Some(batch) => {
                    payload.add(&batch)?;
                    (end, is_whole, deadline) = (batch.cursor, batch.is_last, Instant::now());
                }
                None if is_whole => break,
                // The rest is committed, so it is missing only while a former leader rolls back.
                None => return Err(Error::NotLeader { leader: None }.into()),
            }
        }
        Ok(end.map(|cursor| (payload, cursor)))
    }

    fn next_batch(&mut self, deadline: Instant) -> Result<Option<ChangeBatch>, Error> {
        if self.ready.is_empty() {
            self.read(deadline, READ_BYTES)?;
        }
        Ok(self.ready.pop_front())
    }

    fn read(&mut self, deadline: Instant, bytes_min: usize) -> Result<(), Error> {
        let batches = poll_until(deadline, || self.reader.poll(bytes_min))?;
        self.ready.extend(batches.into_iter().flatten());
        Ok(())
    }

    /// Retries until the payload is delivered. Returns false if leadership has ended first.
    fn send(&self, payload: Payload) -> io::Result<bool> {
        let (mut body, bytes) = payload.finish()?;
        let mut has_failed = false;
        while self.shard.leadership().is_serving() {
            body.rewind()?;
            let Err(reason) = self.webhook.post(&mut body, bytes) else {
                if has_failed {
                    info!("the webhook delivers again");
                }
                return Ok(true);
            };
            if !std::mem::replace(&mut has_failed, true) {
                warn!("the webhook cannot deliver, and retries every second: {reason}");
            }
            thread::sleep(RETRY_INTERVAL);
        }
        Ok(false)
    }
}
