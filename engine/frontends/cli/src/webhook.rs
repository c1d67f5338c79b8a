//! Delivers a database's changes to a URL, at least once, while this node is the leader.
//!
//! The position is stored in the database, so that the next leader continues from it.
//! `docs/guides/webhook.md` describes what the receiver gets.

mod delivery;
mod event;
mod failure;
mod health;
mod mirror;
mod outbox;
mod receiver;
mod report;
mod term;

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use ringlite_node::startup::settings::WebhookSettings;
use ringlite_router::{Router, ShardClient, WatchedDatabase};
use ringlite_sql::memory::reading_committed;

use self::delivery::{Delivery, History};
use self::failure::{Failure, Result};
use self::health::{Activity, Health};
use self::mirror::Mirror;
use self::outbox::Outbox;
use self::receiver::Receiver;
use self::report::{CapturePeriod, Report};
use self::term::Term;
use super::shell::DEFAULT_DATABASE;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// How often a node looks at the database while it does not deliver, and publishes the status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// An attempt that fails on this node's disk may have written much, so the pauses grow up to this.
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// Within the data directory.
const MIRROR_DIRECTORY: &str = "webhook";

pub(super) struct Webhook {
    receiver: Receiver,
    database: String,
    service_id: Option<String>,
    health: Health,
}

impl Webhook {
    /// Returns `None` if none is configured.
    pub(super) fn new(
        settings: &WebhookSettings,
    ) -> std::result::Result<Option<Self>, &'static str> {
        let Some(url) = &settings.url else {
            return if *settings == WebhookSettings::default() {
                Ok(None)
            } else {
                Err(
                    "--webhook-database, --webhook-service-id and --webhook-timeout require \
                     --webhook",
                )
            };
        };
        let timeout = settings.timeout.unwrap_or(TIMEOUT_DEFAULT);
        if timeout.is_zero() {
            return Err("--webhook-timeout must be more than 0, such as 30s");
        }
        Ok(Some(Self {
            receiver: Receiver::new(url, timeout)?,
            database: (settings.database.as_deref().unwrap_or(DEFAULT_DATABASE)).into(),
            service_id: settings.service_id.clone(),
            health: Health::default(),
        }))
    }

    /// Runs it on its own threads until the node stops.
    pub(super) fn start(self, router: Arc<Router>) -> io::Result<()> {
        self.publish(&router);
        let (webhook, monitored) = (Arc::new(self), Arc::clone(&router));
        let monitor = Arc::clone(&webhook);
        let named = |name: &str| thread::Builder::new().name(name.into());
        named("ringlite-webhook").spawn(move || webhook.run(&router))?;
        named("ringlite-webhook-status").spawn(move || monitor.monitor(&monitored))?;
        Ok(())
    }

    fn monitor(&self, router: &Router) {
        let _logs = router.node().cores.move_thread();
        while !router.node().has_stopped() {
            thread::sleep(POLL_INTERVAL);
            self.publish(router);
        }
    }

    fn publish(&self, router: &Router) {
        let shard = self.current_shard(router);
        // The delivery reports why the database cannot be read.
        let progress =
            shard.and_then(|it| WatchedDatabase::new(it, &self.database).progress().ok());
        if let Some(progress) = &progress {
            self.health.adopt(&Report::of(progress).losses);
        }
        let is_leader = shard.is_some_and(|shard| shard.leadership().is_serving());
        let (mut status, warnings) =
            (self.health).assess(progress.as_ref(), is_leader, Instant::now());
        status.destination.clone_from(&self.receiver.origin);
        router.node().shards.set_webhook(status);
        router.node().shards.set_warnings("webhook", warnings);
    }

    /// The database's shard, unless this node lacks its recent data, as a spare does.
    fn current_shard<'a>(&self, router: &'a Router) -> Option<&'a Arc<ShardClient>> {
        let handle = router.node().shards.of(&self.database)?;
        router
            .shard(&self.database)
            .filter(|_| !handle.readers.lags())
    }

    fn run(&self, router: &Router) {
        let _logs = router.node().cores.move_thread();
        let (mut mirror, mut history, mut pause) = (None, History::default(), POLL_INTERVAL);
        while !router.node().has_stopped() {
            let advanced = reading_committed(|| self.advance(router, &mut mirror, &mut history));
            let rolled_back = mirror.as_mut().map_or(Ok(()), Mirror::roll_back);
            let failure = match advanced.and_then(|more| rolled_back.map(|()| more)) {
                Ok(has_more) => {
                    self.health.succeed(Activity::Reading);
                    pause = POLL_INTERVAL;
                    thread::sleep(if has_more { Duration::ZERO } else { pause });
                    continue;
                }
                Err(failure) => failure,
            };
            if !failure.is_transient() {
                self.health.fail(Activity::Reading, &failure);
            }
            if failure.is_corrupt_mirror() {
                mirror = None;
                // The next attempt reports it if this has failed.
                drop(std::fs::remove_dir_all(
                    router.node().data.join(MIRROR_DIRECTORY),
                ));
            }
            pause = match failure {
                Failure::File(_) | Failure::Mirror(_) => PAUSE_MAX.min(2 * pause),
                Failure::Node(_) | Failure::Interrupted => POLL_INTERVAL,
            };
            thread::sleep(pause);
        }
    }

    /// Returns whether there may be more to do without waiting.
    fn advance(
        &self,
        router: &Router,
        mirror: &mut Option<Mirror>,
        history: &mut History,
    ) -> Result<bool> {
        let shard = self.current_shard(router);
        let is_leader = shard.is_some_and(|shard| shard.leadership().is_serving());
        if !is_leader {
            history.has_delivered = false;
            self.health.succeed(Activity::Sending);
            self.health.succeed(Activity::Storing);
        }
        let Some(shard) = shard else {
            return Ok(false);
        };
        let progress = WatchedDatabase::new(shard, &self.database).progress()?;
        self.health.adopt(&Report::of(&progress).losses);
        let term = Term {
            router,
            shard,
            database: &self.database,
            receiver: &self.receiver,
            health: &self.health,
            period: CapturePeriod::of(&progress),
            is_leader,
        };
        let node = router.node();
        let mirror = match mirror {
            Some(mirror) => mirror,
            closed => closed.insert(Mirror::open(&node.data.join(MIRROR_DIRECTORY))?),
        };
        let node_id = node.status().ok_or(Failure::Interrupted)?.id.0;
        let service_id = self.service_id.as_deref();
        let mut delivery = Delivery {
            term: &term,
            mirror,
            outbox: Outbox::new(&term, node_id, service_id, node.data.join("tmp")),
            history,
        };
        delivery.advance(&progress)
    }
}
