//! What threads of the program do on a node that is embedded in it: they write on connections that
//! the shard lends, and read what is committed while nobody else can lead.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlite::internals::sql::{BorrowedConnection, Reader, Returned, RunLimits, WorkerEvent};
use ringlite::{Result, RowBatch};
use ringlite_replica::Replica;
use ringlite_replica::request::Request;
use ringlite_types::{DatabaseId, Executed, Reply, RequestId, RowLimit, Source, Work, WriteTag};

use super::clock::Clock;
use super::databases::Databases;
use super::procedures;
use super::random::Random;

/// The most that is read at once.
const BYTES_MAX: usize = 1 << 20;

/// The threads of a process.
pub(super) struct Threads {
    writing: Vec<Writing>,
    calling: Vec<Calling>,
    reading: Vec<Reading>,
    /// What is to be written once the turn has come.
    texts: BTreeMap<RequestId, String>,
    /// The tags of those that have one.
    tags: BTreeMap<RequestId, WriteTag>,
    /// What the program hears when the shard has answered.
    values: BTreeMap<RequestId, Result<Reply>>,
    back: (flume::Sender<WorkerEvent>, flume::Receiver<WorkerEvent>),
    /// Until when nobody else can lead.
    alone_until: u64,
}

/// A transaction on a connection that the shard has lent.
struct Writing {
    due: u64,
    id: RequestId,
    text: String,
    lent: BorrowedConnection,
    /// Whether it has begun, and whether its statement has run.
    has_begun: bool,
    has_run: bool,
}

/// A procedure that has its connection, and has not begun yet.
struct Calling {
    due: u64,
    work: Work,
    lent: BorrowedConnection,
}

/// A read whose leadership was looked at, and which has not begun yet.
struct Reading {
    due: u64,
    id: RequestId,
    database: DatabaseId,
    text: String,
}

/// What has become of a read.
pub(super) enum Read {
    Done(RequestId, Reply),
    /// The core is asked instead.
    Fails(RequestId, Request),
}

impl Default for Threads {
    fn default() -> Self {
        Self {
            writing: Vec::new(),
            calling: Vec::new(),
            reading: Vec::new(),
            texts: BTreeMap::new(),
            tags: BTreeMap::new(),
            values: BTreeMap::new(),
            back: flume::unbounded(),
            alone_until: 0,
        }
    }
}

/// The text of a single statement, if that is all that is asked.
pub(super) fn text_of(request: &Request) -> Option<&str> {
    let (Request::Sql(Work::Execute(source))
    | Request::Sql(Work::Query {
        source,
        limit: RowLimit::Whole { .. },
    })) = request
    else {
        return None;
    };
    match source {
        Source::Text { sql, .. } if !sql.trim_end_matches(';').contains(';') => Some(sql),
        _ => None,
    }
}

impl Threads {
    pub(super) fn is_idle(&self) -> bool {
        self.writing.is_empty() && self.calling.is_empty() && self.reading.is_empty()
    }

    /// The shard tells until when nobody else can lead, before anything leaves that could change
    /// that.
    pub(super) fn publish(&mut self, replica: &Replica, clock: &Clock) {
        self.alone_until = match replica.leads_alone_for() {
            0 => 0,
            u64::MAX => u64::MAX,
            ticks => clock.end_of(ticks),
        };
    }

    /// Whether they take this node for the only one that can lead.
    pub(super) fn is_alone(&self, clock: &Clock, now: u64) -> bool {
        clock.reads(now) < self.alone_until
    }

    /// Takes a request of a program that has nothing else open in its session. Returns what is left
    /// for the core.
    pub(super) fn take(
        &mut self,
        (id, request): (RequestId, Request),
        database: Option<DatabaseId>,
        (clock, now): (&Clock, u64),
        random: &mut Random,
    ) -> Option<Request> {
        let Some(text) = text_of(&request).map(str::to_owned) else {
            return Some(request);
        };
        if !text.starts_with("SELECT") {
            self.texts.insert(id, text);
            return Some(Request::Sql(Work::Closure));
        }
        match database {
            Some(database) if self.is_alone(clock, now) => {
                // The thread may stand still before it reads.
                let stands_still = u64::from(random.per_mille(100));
                let due = now + stands_still * random.one_of(&[1, 5, 60, 400]);
                self.reading.push(Reading {
                    due,
                    id,
                    database,
                    text,
                });
                None
            }
            _ => Some(request),
        }
    }

    /// Takes a tagged write. Returns the request for the core.
    pub(super) fn lend_tagged(&mut self, id: RequestId, text: String, tag: WriteTag) -> Request {
        self.texts.insert(id, text);
        self.tags.insert(id, tag);
        Request::Sql(Work::Closure)
    }

    /// Where the shard finds what comes back.
    pub(super) fn give_back(&self) -> flume::Sender<WorkerEvent> {
        self.back.0.clone()
    }

    /// A closure or a procedure has got its connection, and begins at `due`.
    pub(super) fn lent(&mut self, id: RequestId, work: Work, lent: BorrowedConnection, due: u64) {
        if work == Work::Closure {
            let writing = self.closure(id, lent, due);
            self.writing.push(writing);
        } else {
            self.calling.push(Calling { due, work, lent });
        }
    }

    /// Runs a closure or a procedure to its end, while the event loop waits for it.
    pub(super) fn run_awaited(
        &mut self,
        id: RequestId,
        work: &Work,
        mut lent: BorrowedConnection,
    ) -> Returned {
        let expected = lent.expect_return();
        if *work == Work::Closure {
            let mut writing = self.closure(id, lent, 0);
            while self.advance(&mut writing) {}
        } else {
            procedures::call(work, lent);
        }
        expected.wait(Duration::ZERO).expect("it has returned")
    }

    fn closure(&mut self, id: RequestId, lent: BorrowedConnection, due: u64) -> Writing {
        Writing {
            due,
            id,
            text: self.texts.remove(&id).expect("what is to be written"),
            lent,
            has_begun: false,
            has_run: false,
        }
    }

    /// What the program hears of an answer of the shard.
    pub(super) fn hears(&mut self, id: RequestId, reply: Result<Reply>) -> Result<Reply> {
        self.texts.remove(&id);
        match self.values.remove(&id) {
            Some(value) => reply.and(value),
            None => reply,
        }
    }

    /// Goes on with what is written; returns the connections that are on their way back.
    pub(super) fn write(&mut self, now: u64, random: &mut Random) -> Vec<Returned> {
        for mut writing in std::mem::take(&mut self.writing) {
            if writing.due > now {
                self.writing.push(writing);
                continue;
            }
            if self.advance(&mut writing) {
                writing.due = now + random.one_of(&[0, 0, 0, 1, 4, 30, 150]);
                self.writing.push(writing);
            }
        }
        for calling in self.calling.extract_if(.., |calling| calling.due <= now) {
            procedures::call(&calling.work, calling.lent);
        }
        let back = self.back.1.try_iter();
        back.filter_map(|back| match back {
            WorkerEvent::Returned(returned) => Some(returned),
            _ => None,
        })
        .collect()
    }

    /// Runs the next statement of a closure. Returns whether it has another.
    fn advance(&mut self, writing: &mut Writing) -> bool {
        let value = match (writing.has_begun, writing.has_run) {
            (false, _) => writing.lent.begin().map(|()| None),
            (true, false) => run(&writing.lent, &writing.text).map(Some),
            (true, true) => {
                let commits = matches!(self.values.get(&writing.id), Some(Ok(_)));
                if let Some(tag) = self.tags.remove(&writing.id) {
                    writing.lent.set_tag(tag);
                }
                if let Err(error) = writing.lent.end(commits) {
                    self.values.insert(writing.id, Err(error));
                }
                return false;
            }
        };
        writing.has_run = writing.has_begun || value.is_err();
        writing.has_begun = true;
        if let Some(value) = value.transpose() {
            self.values.insert(writing.id, value);
        }
        true
    }

    /// Reads what is due.
    pub(super) fn read(&mut self, now: u64, databases: &Databases) -> Vec<Read> {
        let (due, later) = std::mem::take(&mut self.reading)
            .into_iter()
            .partition(|reading| reading.due <= now);
        self.reading = later;
        let due: Vec<Reading> = due;
        let read = |reading: Reading| match read(databases, reading.database, &reading.text) {
            Some(rows) => Read::Done(reading.id, Reply::Rows(rows)),
            None => Read::Fails(reading.id, super::operation::query(&reading.text)),
        };
        due.into_iter().map(read).collect()
    }
}

/// Reads the committed view of a database.
pub(super) fn read(databases: &Databases, database: DatabaseId, text: &str) -> Option<RowBatch> {
    let handle = databases.sql.database(database).ok()?;
    let mut reader = Reader::connect(database, handle).ok()?;
    let limits = RunLimits::default();
    let rows = reader.query(text, &[], BYTES_MAX, &limits);
    rows.ok()?.ok()
}

/// Runs one statement, and gives its rows if it has columns.
fn run(lent: &BorrowedConnection, text: &str) -> Result<Reply> {
    let mut running = lent.direct().query(text, |_| Ok(Vec::new()))?;
    let mut rows = Vec::new();
    while let Some(row) = running.next_row()? {
        rows.push(row);
    }
    let columns = running.columns.clone();
    let executed: Executed = running.end()?;
    Ok(if columns.is_empty() {
        Reply::Executed(executed)
    } else {
        Reply::Rows(RowBatch {
            columns,
            rows,
            complete: true,
        })
    })
}
