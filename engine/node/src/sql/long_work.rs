//! Describes long-running write transactions, for operators and waiting writers.

use std::time::Duration;

use ringlite_replica::{DatabaseId, Error, request::SessionId};

use super::Sql;
use super::verb::Verb;
use super::watch::Watch;

/// What has taken so long is long.
const LONG_TIME: Duration = Duration::from_secs(1);

/// A transaction that has held the write lock of a database for long.
pub(crate) struct LongWrite {
    pub(crate) database: DatabaseId,
    /// What it runs now.
    pub(crate) verb: Verb,
    pub(crate) time: Duration,
    /// Of all its databases, beyond its cache.
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
}

impl Sql {
    /// All of them.
    pub(crate) fn long_writes(&self) -> Vec<LongWrite> {
        let away = self.away.values().filter(|away| away.writes);
        let away = away.map(|away| (&away.stopper.watch, away.databases.clone(), true));
        let here = self.sessions.values().flatten();
        let here = here.filter(|session| session.has_write_lock());
        let here = here.map(|session| (&session.stopper().watch, session.databases(), false));
        let mut all = Vec::new();
        for (watch, databases, runs) in away.chain(here) {
            let time = watch.transaction_time();
            for at in databases.iter().filter(|_| time >= LONG_TIME) {
                let page_bytes = u64::from(at.database.page_size().bytes());
                all.extend(
                    at.database
                        .uncommitted_bytes()
                        .map(|written_bytes| LongWrite {
                            database: at.id,
                            verb: if runs { verb_of(watch) } else { Verb::Other },
                            time,
                            read_bytes: watch.pages_read() * page_bytes,
                            written_bytes,
                        }),
                );
            }
        }
        all
    }

    /// What to tell a session that has waited for a write lock in vain, if long work has that.
    pub(crate) fn what_holds(&self, session: SessionId) -> Option<Error> {
        let databases = self.sessions.get(&session)?.as_ref()?.databases();
        let is_wanted = |id| databases.iter().any(|wanted| wanted.id == id);
        let mut writers = self.away.values().filter(|away| away.writes);
        let running = writers.find(|away| away.databases.iter().any(|at| is_wanted(at.id)));
        let verb = running.map_or(Verb::Other, |away| verb_of(&away.stopper.watch));
        let mut written = databases
            .iter()
            .filter_map(|at| at.database.uncommitted_bytes());
        // What has not outgrown its cache is no large work.
        let is_work = verb != Verb::Other || written.any(|bytes| bytes > 0);
        is_work.then(|| verb.holds())
    }
}

/// What a run does, if that is what takes the time.
fn verb_of(watch: &Watch) -> Verb {
    match watch.run_time() >= LONG_TIME {
        true => watch.verb(),
        false => Verb::Other,
    }
}
