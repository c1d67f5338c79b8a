//! The webhook's access to its database and its receiver, for as long as neither the database nor
//! this node's role changes.

use std::io::{Seek as _, SeekFrom};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ringlite_changes::ChangeCursor;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_router::{
    ChangeReader, ChangeStart, Router, ShardClient, StreamProgress, WatchedDatabase,
};
use ringlite_syntax::literal::quoted;
use ringlite_types::Error;
use serde_json::json;
use tempfile::SpooledTempFile;

use super::failure::{Failure, Result};
use super::health::{Activity, Health};
use super::outbox::Link;
use super::receiver::{Receiver, Rejection};
use super::report::{CapturePeriod, Loss, Report};

/// As in rqlite.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Term<'a> {
    pub(super) router: &'a Router,
    pub(super) shard: &'a Arc<ShardClient>,
    pub(super) database: &'a str,
    pub(super) receiver: &'a Receiver,
    pub(super) health: &'a Health,
    pub(super) period: CapturePeriod,
    pub(super) is_leader: bool,
}

impl Term<'_> {
    pub(super) fn open(&self, start: ChangeStart) -> std::result::Result<ChangeReader, Error> {
        ChangeReader::open(WatchedDatabase::new(self.shard, self.database), start)
    }

    /// Fails if the database has been replaced.
    pub(super) fn progress(&self) -> Result<StreamProgress> {
        let progress = WatchedDatabase::new(self.shard, self.database).progress()?;
        if CapturePeriod::of(&progress) == self.period {
            Ok(progress)
        } else {
            Err(Failure::Interrupted)
        }
    }

    pub(super) fn check_leadership(&self) -> Result<()> {
        if self.shard.leadership().is_serving() {
            Ok(())
        } else {
            Err(Failure::Interrupted)
        }
    }

    /// Stores the losses, and the position if one is given. A failure to write, as on a full disk,
    /// is reported but does not stop the delivery.
    pub(super) fn store(&self, position: Option<ChangeCursor>) -> Result<()> {
        let progress = self.progress()?;
        let stored = Report::of(&progress);
        let report = Report {
            period: position.map(|_| self.period).or(stored.period),
            losses: self.health.losses(),
        };
        // The position comes first, since the report declares it valid.
        let position = position
            .filter(|_| report.period != stored.period)
            .or(position.filter(|it| Some(*it) != progress.delivered));
        let mut values = (position.map(|it| it.to_string()).into_iter())
            .chain((report != stored).then(|| json!(report).to_string()));
        let written = values.try_for_each(|value| {
            let sql = format!("PRAGMA changes_delivered = {}", quoted(&value));
            let session = self.router.connect(self.database)?;
            (session.query(ReadLevel::Linearizable, &sql, Vec::new())).map(drop)
        });
        match written.map_err(Failure::from) {
            Err(failure) if !failure.is_transient() => {
                let error = format!("cannot store the position: {failure}");
                self.health.fail(Activity::Storing, &error);
            }
            _ => self.health.succeed(Activity::Storing),
        }
        Ok(())
    }

    /// Stores a loss before the next request, which may take long.
    pub(super) fn lose(&self, loss: Loss) {
        self.health.lose(loss);
        // If this fails, the loss is stored with the next position.
        drop(self.store(None));
    }

    /// Posts the whole body, and returns why it was not delivered.
    fn attempt(&self, body: &mut SpooledTempFile) -> Result<Option<Rejection>> {
        self.check_leadership()?;
        let bytes = body.seek(SeekFrom::End(0))?;
        body.rewind()?;
        let rejection = self.receiver.post(body, bytes).err();
        if rejection.is_none() {
            self.health.succeed(Activity::Sending);
        }
        Ok(rejection)
    }

    fn wait_after(&self, rejection: &Rejection) {
        self.health.fail(Activity::Sending, rejection);
        thread::sleep(RETRY_INTERVAL);
    }
}

impl Link for Term<'_> {
    fn send(&self, body: &mut SpooledTempFile) -> Result<bool> {
        let mut was_cut_off = false;
        loop {
            match self.attempt(body)? {
                None => return Ok(true),
                Some(Rejection::TooLarge) => return Ok(false),
                // Once, it may be a restart of the receiver.
                Some(Rejection::CutOff) if was_cut_off => return Ok(false),
                Some(rejection) => {
                    was_cut_off = rejection == Rejection::CutOff;
                    self.wait_after(&rejection);
                }
            }
        }
    }

    fn send_once(&self, body: &mut SpooledTempFile) -> Result<bool> {
        let Some(rejection) = self.attempt(body)? else {
            return Ok(true);
        };
        self.wait_after(&rejection);
        Ok(false)
    }

    fn report_omission(&self) {
        self.lose(Loss::TooLarge);
    }
}
