//! Writes that their callers do not wait for: a queue for each database, in the order of arrival.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_lite::FutureExt as _;
use hyper::StatusCode;
use ringlite_replica::{
    Error,
    request::{Batch, BatchAnswer, Nanoseconds},
};

use super::Http;
use super::merging;
use super::replies::{Answer, plain};
use super::requests::{
    Asked, Forwardable, LOOK_AGAIN_AFTER, ask_leader, database_of, failed, told,
};
use crate::executor;

/// Writes in one queue, and what the bodies of all queues may take. Further ones wait until there
/// is room.
const WRITES_MAX: usize = 1_024;
const BODIES_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Queues {
    /// Those that have writes, by the names of the databases. A task runs what is in one.
    writes: RefCell<HashMap<String, VecDeque<Queued>>>,
    /// What the bodies of all writes take, until they have run.
    body_bytes: Cell<usize>,
    /// The number of the newest write.
    newest: Cell<u64>,
}

impl Queues {
    pub(super) async fn drain(&self) {}

    pub(super) fn log_unfinished(&self) {}
}

pub(super) struct Queued {
    pub(super) asked: Asked,
    pub(super) batch: Batch,
    pub(super) request: Forwardable,
    /// As it was queued.
    pub(super) body_bytes: usize,
    /// Each hears what became of it.
    pub(super) ran: Vec<flume::Sender<Answer>>,
}

/// What became of a write.
enum End {
    Done,
    Refused(StatusCode),
    Failed(Error),
}

/// Queues a write. If the caller wants to wait, he is answered when it has run.
pub(super) async fn queue(
    http: &Rc<Http>,
    mut asked: Asked,
    batch: Batch,
    request: Forwardable,
) -> Answer {
    // Whoever has sent it on may hear now that it is queued. So it is for this node to find the
    // next leader, should that be another one by then.
    asked.is_forwarded = false;
    let (waits, time) = (asked.parameters.has("wait"), asked.parameters.timeout());
    let late = async {
        executor::sleep(time).await;
        plain(StatusCode::REQUEST_TIMEOUT, "queue wait timeout")
    };
    let queued = async {
        while is_full(http, database_of(&asked.parameters)) {
            executor::sleep(LOOK_AGAIN_AFTER).await;
        }
        let at_once = numbered(http, &asked);
        let (ran, answer) = flume::bounded(1);
        add(
            http,
            Queued {
                asked,
                batch,
                body_bytes: request.body.len(),
                request,
                ran: vec![ran],
            },
        );
        if !waits {
            return at_once;
        }
        let stopped = |_| plain(StatusCode::SERVICE_UNAVAILABLE, "the node stops");
        answer.recv_async().await.unwrap_or_else(stopped)
    };
    queued.or(late).await
}

/// What the caller of a write hears.
fn numbered(http: &Http, asked: &Asked) -> Answer {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = u64::try_from(now.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
    let newest = &http.queues.newest;
    newest.set(now.max(newest.get() + 1));
    let json = format!("{{\"results\":[],\"sequence_number\":{}}}", newest.get());
    told(http, &asked.parameters, json)
}

fn is_full(http: &Http, database: &str) -> bool {
    let writes = http.queues.writes.borrow();
    let is_long = |queue: &VecDeque<_>| queue.len() >= WRITES_MAX;
    http.queues.body_bytes.get() > BODIES_BYTES_MAX || writes.get(database).is_some_and(is_long)
}

fn add(http: &Rc<Http>, queued: Queued) {
    let database = database_of(&queued.asked.parameters).to_owned();
    let body_bytes = &http.queues.body_bytes;
    body_bytes.set(body_bytes.get() + queued.body_bytes);
    let mut writes = http.queues.writes.borrow_mut();
    if let Some(queue) = writes.get_mut(&database) {
        return queue.push_back(queued);
    }
    writes.insert(database.clone(), [queued].into());
    let shared = Rc::clone(http);
    let runs = async move {
        while let Some(write) = next(&shared, &database) {
            let end = run(&shared, &database, &write).await;
            let body_bytes = &shared.queues.body_bytes;
            body_bytes.set(body_bytes.get() - write.body_bytes);
            for ran in &write.ran {
                let answer = match &end {
                    End::Done => numbered(&shared, &write.asked),
                    End::Refused(status) => plain(*status, ""),
                    End::Failed(error) => failed(&shared, &write.asked.parameters, error),
                };
                // Most callers have left.
                drop(ran.send(answer));
            }
        }
    };
    executor::spawn(runs).detach();
}

/// Takes the next write, together with those that can share its commit. A queue without any is
/// over.
fn next(http: &Http, database: &str) -> Option<Queued> {
    let mut all = http.queues.writes.borrow_mut();
    let queue = all.get_mut(database)?;
    let Some(mut next) = queue.pop_front() else {
        all.remove(database);
        return None;
    };
    let others = next.takes_along(queue.iter());
    if others > 0 {
        next.merge(queue.drain(..others));
    }
    Some(next)
}

/// Runs statements in one transaction, if they can share one and none fails. Else each waits for
/// its turn to write by itself, so that none is given up for another one.
async fn run_together(
    http: &Http,
    write: &Queued,
    database: &str,
) -> Result<Vec<(BatchAnswer, Nanoseconds)>, Error> {
    let (account, batch) = (write.asked.account, write.batch.clone());
    if batch.statements.len() < 2 || !merging::are_plain(&batch) {
        return http.sessions.run(account, database, batch).await;
    }
    let together = Batch {
        is_transaction: true,
        ..batch.clone()
    };
    match http.sessions.run(account, database, together).await {
        Ok(answers) if failure(&answers).is_none() => return Ok(answers),
        // It was rolled back.
        Ok(_) | Err(Error::Sqlite { .. }) => {}
        Err(error) => return Err(error),
    }
    let mut answers = Vec::new();
    for statement in &*batch.statements {
        let alone = Batch {
            statements: [statement.clone()].into(),
            ..batch.clone()
        };
        loop {
            match http.sessions.run(account, database, alone.clone()).await {
                Ok(answer) => answers.extend(answer),
                Err(error @ Error::Sqlite { .. }) => answers.push((BatchAnswer::Failed(error), 0)),
                Err(Error::Busy { .. }) => {
                    executor::sleep(LOOK_AGAIN_AFTER).await;
                    continue;
                }
                // Those before are done, and must not run again.
                Err(_) if !answers.is_empty() => return Err(Error::OutcomeUnknown),
                Err(error) => return Err(error),
            }
            break;
        }
    }
    Ok(answers)
}

/// Runs a write, or has the leader queue it again, for as long as it takes: nobody else would
/// repeat it.
async fn run(http: &Rc<Http>, database: &str, write: &Queued) -> End {
    let attempt = async || {
        loop {
            match run_together(http, write, database).await {
                // Others write, and it has not begun.
                Err(Error::Busy { .. }) => executor::sleep(LOOK_AGAIN_AFTER).await,
                Err(error) => return Err(error),
                Ok(answers) => {
                    // The callers of most writes never hear what became of them.
                    if let Some(error) = failure(&answers) {
                        tracing::warn!("a queued write to {database:?} has failed: {error}");
                    }
                    return Ok(numbered(http, &write.asked));
                }
            }
        }
    };
    loop {
        match ask_leader(http, &write.asked, database, &write.request, attempt).await {
            Ok(answer) if answer.status() == StatusCode::SERVICE_UNAVAILABLE => {
                executor::sleep(LOOK_AGAIN_AFTER).await;
            }
            Ok(answer) => {
                let status = answer.status();
                if status == StatusCode::OK {
                    return End::Done;
                }
                tracing::warn!("a queued write to {database:?} is refused: {status}");
                return End::Refused(status);
            }
            Err(error) => {
                tracing::warn!("a queued write to {database:?} has failed: {error}");
                return End::Failed(error);
            }
        }
    }
}

/// The first error of a statement.
fn failure(answers: &[(BatchAnswer, Nanoseconds)]) -> Option<&Error> {
    answers.iter().find_map(|(answer, _)| match answer {
        BatchAnswer::Failed(error) => Some(error),
        _ => None,
    })
}
