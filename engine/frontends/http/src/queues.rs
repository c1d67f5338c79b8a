//! Queued writes: one queue for each database, in the order of arrival.
//!
//! A write stays in the queue of the node that accepted it until the leader has responded. It runs
//! exactly once. If its outcome stays unknown, it counts as lost, and `wait` reports that.

mod delivery;

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use delivery::Loss;
use futures_lite::FutureExt as _;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use ringlite_protocol::Principal;
use ringlite_runtime::executor;
use ringlite_sql::memory::{Reservation, budget_bytes};
use ringlite_types::{Account, Batch, BatchUse, Error, StatementResult};
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::relay::Forwardable;
use super::request_body::UNCOPIED_BYTES_MAX;
use super::requests::{POLL_INTERVAL, RequestContext, database_of, error_response, json_response};
use super::responses::{Response, plain};
use super::statements::{NO_STATEMENTS, Parsed};
use super::{Http, merging, queries};

/// Writes in one queue. Further writes wait for space.
const WRITES_MAX: usize = 1_024;
/// All queues together take this part of the memory budget, since their delivery needs memory too.
const BUDGET_DIVISOR: usize = 12;
/// The memory of a queued write apart from its body and options.
const WRITE_BYTES: usize = 512;
/// Losses that are remembered for the next `wait`. Older ones are only in the log.
const UNREPORTED_MAX: usize = 4_096;
/// A stopping node gives up when no queued write has completed for this long.
const DRAIN_STALL_MAX: Duration = Duration::from_secs(20);
const STOPPING: &str = "the node is stopping, and the write was not executed: use another node";
/// Parameters that affect only the response to the client.
const RESPONSE_PARAMETERS: [&str; 10] = [
    "queue",
    "wait",
    "timeout",
    "redirect",
    "level",
    "pretty",
    "timings",
    "associative",
    "blob_array",
    "raft_index",
];

#[derive(Default)]
pub(super) struct Queues {
    /// The queues that have writes, by database. A task runs each.
    writes: RefCell<HashMap<Rc<str>, VecDeque<Queued>>>,
    /// The number and the memory of the writes that are queued or running.
    unfinished: Cell<usize>,
    bytes: Cell<usize>,
    /// The part of that memory which their bodies have not reserved themselves.
    memory: RefCell<Reservation>,
    unreported: RefCell<VecDeque<Unreported>>,
    is_draining: Cell<bool>,
    /// The sequence number of the newest write.
    newest: Cell<u64>,
}

/// The closest thing to a client's identity: HTTP clients need not keep a connection.
type Client = (Account, IpAddr);

/// A loss that fails the next `wait` of a client, or of any client.
struct Unreported {
    database: Rc<str>,
    client: Option<Client>,
    loss: Loss,
}

struct Queued {
    principal: Principal,
    client: Client,
    /// The query string of the request that runs it.
    options: String,
    /// Empty if the client only waits for earlier writes.
    body: Bytes,
    statement_count: usize,
    is_text: bool,
    idempotency_key: Option<HeaderValue>,
    can_merge: bool,
    queued_at: Instant,
    /// Gets the response to a failed `wait`.
    waiter: Option<flume::Sender<Result<(), Response>>>,
    /// A loss that happened while this write was queued.
    earlier_loss: Option<Loss>,
}

impl Queued {
    fn bytes(&self) -> usize {
        let key_bytes = self.idempotency_key.as_ref().map_or(0, HeaderValue::len);
        WRITE_BYTES + self.options.len() + self.body.len() + key_bytes
    }

    fn unreserved_bytes(&self) -> usize {
        if self.body.len() > UNCOPIED_BYTES_MAX {
            self.bytes() - self.body.len()
        } else {
            self.bytes()
        }
    }

    /// Returns whether a client is still waiting.
    fn notify(&self, result: Result<(), Response>) -> bool {
        let waiter = self.waiter.as_ref();
        waiter.is_some_and(|waiter| waiter.send(result).is_ok())
    }
}

/// Queues a write. With `wait`, the response comes when it has run.
pub(super) async fn queue(
    http: &Rc<Http>,
    context: RequestContext,
    request: Forwardable,
) -> Response {
    let (started, parameters) = (Instant::now(), &context.parameters);
    let mut write = match admit(http, &context, request).await {
        Ok(write) => write,
        Err(rejection) => return rejection,
    };
    let (waiter, finished) = flume::bounded(1);
    write.waiter = parameters.has("wait").then_some(waiter);
    let queued = async {
        add(http, database_of(parameters), write).await?;
        if parameters.has("wait") {
            let unknown = |_| Err(Loss::Unknown.of_own_write());
            finished.recv_async().await.unwrap_or_else(unknown)?;
        }
        Ok(())
    };
    let late = async {
        executor::sleep(parameters.timeout()).await;
        Err(plain(StatusCode::REQUEST_TIMEOUT, "queue wait timeout"))
    };
    if let Err(failure) = queued.or(late).await {
        return failure;
    }
    let time = if parameters.has("timings") {
        format!("\"time\":{},", started.elapsed().as_secs_f64())
    } else {
        String::new()
    };
    let number = http.thread().queues.next_number();
    let json = format!("{{\"results\":[],{time}\"sequence_number\":{number}}}");
    json_response(parameters, json)
}

/// Checks the body and the permissions of a write.
async fn admit(
    http: &Http,
    context: &RequestContext,
    request: Forwardable,
) -> Result<Queued, Response> {
    let parameters = &context.parameters;
    let parsed = match request.body.trim_ascii() {
        b"" | b"null" if parameters.has("wait") => Err(NO_STATEMENTS),
        _ => queries::parse(context, BatchUse::Execute, &request).await,
    };
    let parsed = match parsed {
        Err(NO_STATEMENTS) if parameters.has("wait") => Ok(Parsed::default()),
        parsed => parsed,
    };
    let parsed = parsed.map_err(queries::rejected)?;
    if let Err(error) = check_permissions(http, context, &parsed).await {
        context.report_denial(http, &error);
        return Err(error_response(&error));
    }
    let is_text = queries::is_text(&request);
    let idempotency_key = request.parts.headers.get(queries::IDEMPOTENCY_KEY).cloned();
    Ok(Queued {
        principal: context.principal.clone(),
        client: (context.account, context.address),
        options: parameters.without(&RESPONSE_PARAMETERS),
        body: if parsed.statements.is_empty() {
            Bytes::new()
        } else {
            request.body
        },
        statement_count: parsed.statements.len(),
        is_text,
        queued_at: Instant::now(),
        can_merge: !is_text
            && idempotency_key.is_none()
            && parameters.time_max().is_none()
            && merging::are_plain(&parsed.statements),
        idempotency_key,
        waiter: None,
        earlier_loss: None,
    })
}

/// Rejects a write early if the leader is known to deny it. The leader checks again.
async fn check_permissions(
    http: &Http,
    context: &RequestContext,
    parsed: &Parsed,
) -> Result<(), Error> {
    let (users, database) = (http.node.shards.users(), database_of(&context.parameters));
    let permissions = users.permissions(context.account, Some(database));
    if users.is_starting()
        || permissions.has(Permissions::READ | Permissions::WRITE | Permissions::SCHEMA)
    {
        return Ok(());
    }
    if !permissions.has(Permissions::WRITE) && !permissions.has(Permissions::SCHEMA) {
        return Ok(users.check(context.account, Permissions::WRITE, Some(database))?);
    }
    let denials = async |account| {
        let batch = Batch::new(parsed.statements.clone(), BatchUse::Check);
        let results = http.batches.read(account, database, batch).await;
        let results = results.ok().flatten().unwrap_or_default().into_iter();
        results.map(|(result, _)| match result {
            StatementResult::Failed(error) if error.code() == ffi::SQLITE_AUTH => Some(error),
            _ => None,
        })
    };
    let own: Vec<_> = denials(context.account).await.collect();
    if own.iter().all(Option::is_none) {
        return Ok(());
    }
    // A reader denies some statements, such as ATTACH, to every user.
    let mut both = own.into_iter().zip(denials(Account::NODE).await);
    let denial = both.find_map(|(own, general)| own.filter(|_| general.is_none()));
    denial.map_or(Ok(()), Err)
}

/// Appends a write as soon as there is space, and starts the queue's task if it has none.
async fn add(http: &Rc<Http>, database: &str, write: Queued) -> Result<(), Response> {
    let queues = &http.thread().queues;
    loop {
        if queues.is_draining.get() && !write.body.is_empty() {
            return Err(plain(StatusCode::SERVICE_UNAVAILABLE, STOPPING));
        }
        if queues.reserve(database, &write) {
            break;
        }
        executor::sleep(POLL_INTERVAL).await;
    }
    let mut writes = queues.writes.borrow_mut();
    if let Some(queue) = writes.get_mut(database) {
        queue.push_back(write);
        return Ok(());
    }
    let (http, database) = (Rc::clone(http), Rc::<str>::from(database));
    writes.insert(Rc::clone(&database), [write].into());
    let runs = async move {
        while let Some(group) = http.thread().queues.next_group(&database) {
            let outcomes = delivery::deliver(&http, &database, &group).await;
            http.thread().queues.finish(&database, group, outcomes);
        }
    };
    executor::spawn(runs).detach();
    Ok(())
}

impl Queues {
    /// Rejects further writes, and waits until the queued ones have run.
    pub(super) async fn drain(&self) {
        self.is_draining.set(true);
        let (mut unfinished, mut progress_at) = (self.unfinished.get(), Instant::now());
        if unfinished > 0 {
            info!("running {unfinished} queued writes before the node stops");
        }
        while unfinished > 0 && progress_at.elapsed() < DRAIN_STALL_MAX {
            executor::sleep(POLL_INTERVAL).await;
            if self.unfinished.get() < unfinished {
                progress_at = Instant::now();
            }
            unfinished = self.unfinished.get();
        }
    }

    /// Reports the writes that can no longer run, because the node has stopped.
    pub(super) fn abandon(&self) {
        self.is_draining.set(true);
        let unfinished = self.unfinished.get();
        if unfinished > 0 {
            error!("{unfinished} queued writes are lost: the node stopped before they completed");
        }
        for queue in self.writes.borrow_mut().values_mut() {
            for write in queue.drain(..) {
                write.notify(Err(plain(StatusCode::SERVICE_UNAVAILABLE, STOPPING)));
            }
        }
    }

    /// As in rqlite, the clock provides only the first number, so that its jumps have no effect.
    fn next_number(&self) -> u64 {
        if self.newest.get() == 0 {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            self.newest.set(u64::try_from(now.as_nanos()).unwrap_or(0));
        }
        self.newest.update(|newest| newest + 1);
        self.newest.get()
    }

    /// Takes the space for a write, if there is any. One write may exceed the queues' limit.
    fn reserve(&self, database: &str, write: &Queued) -> bool {
        let queued = self.writes.borrow().get(database).map_or(0, VecDeque::len);
        let is_reserved = queued < WRITES_MAX
            && self.bytes.get() <= budget_bytes() / BUDGET_DIVISOR
            && self
                .memory
                .borrow_mut()
                .grow(write.unreserved_bytes())
                .is_ok();
        if is_reserved {
            self.unfinished.update(|unfinished| unfinished + 1);
            self.bytes.update(|bytes| bytes + write.bytes());
        }
        is_reserved
    }

    /// Takes the next write and those that can share its commit. An empty queue is removed.
    fn next_group(&self, database: &str) -> Option<Vec<Queued>> {
        let mut writes = self.writes.borrow_mut();
        let queue = writes.get_mut(database)?;
        let Some(first) = queue.front() else {
            writes.remove(database);
            return None;
        };
        let mergeable = queue.iter().take_while(|write| {
            write.can_merge && (write.client.0, &write.options) == (first.client.0, &first.options)
        });
        let count = merging::group_size(mergeable.map(|write| write.body.len()));
        Some(queue.drain(..count).collect())
    }

    /// Releases the writes of a group, and notifies their waiting clients in order.
    fn finish(&self, database: &Rc<str>, group: Vec<Queued>, outcomes: Vec<Option<Loss>>) {
        let mut unknown = None;
        for (write, loss) in group.into_iter().zip(outcomes) {
            self.unfinished.update(|unfinished| unfinished - 1);
            self.bytes.update(|bytes| bytes - write.bytes());
            let mut memory = self.memory.borrow_mut();
            let bytes = memory.bytes() - write.unreserved_bytes();
            // Shrinking never fails.
            let _ = memory.resize(bytes);
            let applies = |at: &Unreported| {
                at.database == *database && at.client.is_none_or(|at| at == write.client)
            };
            if let Some(loss) = &loss {
                self.remember(database, Some(write.client), loss);
                if *loss == Loss::Unknown {
                    self.remember(database, None, loss);
                    unknown = Some(Loss::Unknown);
                }
            }
            if write.waiter.is_none() {
                continue;
            }
            let mut unreported = self.unreported.borrow_mut();
            let earlier = unreported.iter().find(|at| applies(at)).map(|at| &at.loss);
            let earlier = earlier.or(write.earlier_loss.as_ref()).or(unknown.as_ref());
            let result = match (&loss, earlier) {
                (Some(own), _) => Err(own.of_own_write()),
                (None, Some(earlier)) => Err(earlier.of_earlier_write()),
                (None, None) => Ok(()),
            };
            if write.notify(result) {
                unreported.retain(|at| !applies(at));
            }
        }
        if unknown.is_some()
            && let Some(queue) = self.writes.borrow_mut().get_mut(database)
        {
            for write in queue {
                write.earlier_loss = Some(Loss::Unknown);
            }
        }
    }

    fn remember(&self, database: &Rc<str>, client: Option<Client>, loss: &Loss) {
        let mut unreported = self.unreported.borrow_mut();
        unreported.retain(|at| (&at.database, at.client) != (database, client));
        if unreported.len() >= UNREPORTED_MAX {
            unreported.pop_front();
        }
        unreported.push_back(Unreported {
            database: Rc::clone(database),
            client,
            loss: loss.clone(),
        });
    }
}
