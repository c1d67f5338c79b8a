//! Registers a [`Function`] with SQLite, and moves its calls off the event loop.

use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rusqlite::functions::{self, Context, FunctionFlags};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, ffi};

use super::super::depth::on_thread_stack;
use super::super::watch::Watch;
use super::super::watch::allocations::before_processing;
use super::application::{
    Aggregate, Body, Function, FunctionResult, Functions, Origin, StartAggregate,
};

impl Functions {
    /// Adds them to a connection that belongs to no session.
    pub fn add_to(&self, connection: &Connection) -> rusqlite::Result<()> {
        self.register(connection, None)
    }

    pub(in super::super) fn register(
        &self,
        connection: &Connection,
        watch: Option<&Arc<Watch>>,
    ) -> rusqlite::Result<()> {
        (self.0.iter()).try_for_each(|function| function.register(connection, watch))
    }
}

impl Function {
    pub(super) fn register(
        &self,
        connection: &Connection,
        watch: Option<&Arc<Watch>>,
    ) -> rusqlite::Result<()> {
        let mut flags = FunctionFlags::SQLITE_UTF8;
        flags.set(FunctionFlags::SQLITE_DETERMINISTIC, self.is_deterministic);
        let is_built_in = matches!(self.origin, Origin::BuiltIn { .. });
        flags.set(FunctionFlags::SQLITE_INNOCUOUS, is_built_in);
        let caller = Caller {
            origin: self.origin.clone(),
            watch: watch.cloned(),
        };
        let (name, arguments) = (self.name.as_str(), self.arguments);
        match self.body.clone() {
            Body::Scalar(call) => {
                connection.create_scalar_function(name, arguments, flags, move |context| {
                    let arguments = arguments_of(context);
                    caller.call(&arguments, || call(&arguments))
                })
            }
            Body::Aggregate(start) => {
                let aggregation = Aggregation { caller, start };
                connection.create_aggregate_function(name, arguments, flags, aggregation)
            }
            Body::Collation(compare) => connection.create_collation(name, move |left, right| {
                caller.compare(|| compare(left, right))
            }),
        }
    }
}

fn arguments_of<'a>(context: &'a Context<'_>) -> Vec<ValueRef<'a>> {
    (0..context.len()).map(|at| context.get_raw(at)).collect()
}

/// Calls one function for one connection.
struct Caller {
    origin: Origin,
    watch: Option<Arc<Watch>>,
}

impl Caller {
    fn call<T>(
        &self,
        arguments: &[ValueRef<'_>],
        body: impl FnOnce() -> FunctionResult<T>,
    ) -> rusqlite::Result<T> {
        let body = || self.on_its_stack(body);
        let result = match (&self.watch, &self.origin) {
            (None, _) => body(),
            (Some(watch), Origin::BuiltIn { is_slow, .. }) if !is_slow(arguments) => {
                let bytes = arguments.iter().filter_map(|value| value.as_bytes().ok());
                before_processing(bytes.map(<[u8]>::len).sum());
                body()
            }
            // SQLite counts a call as one instruction, so its own checks can be far apart.
            (Some(watch), _) if self.prepare_slow_call(watch, arguments) => watch.call_out(body),
            (Some(_), _) => {
                let interrupted = ffi::Error::new(ffi::SQLITE_INTERRUPT);
                return Err(rusqlite::Error::SqliteFailure(interrupted, None));
            }
        };
        result.map_err(|error| match error.downcast::<ffi::Error>() {
            Ok(code) => rusqlite::Error::SqliteFailure(*code, None),
            Err(error) => rusqlite::Error::UserFunctionError(error),
        })
    }

    fn on_its_stack<T>(&self, body: impl FnOnce() -> T) -> T {
        match self.origin {
            Origin::Application => on_thread_stack(body),
            Origin::BuiltIn { .. } => body(),
        }
    }

    /// Waits for a thread and for memory. Returns false if the run must stop instead.
    fn prepare_slow_call(&self, watch: &Watch, arguments: &[ValueRef<'_>]) -> bool {
        if !watch.leave_event_loop() {
            return false;
        }
        if let Origin::BuiltIn { expands: true, .. } = self.origin {
            // The result is at most a count times the length of a string.
            let counts = arguments.iter().filter_map(|it| it.as_i64().ok());
            let lengths = arguments
                .iter()
                .filter_map(|it| it.as_bytes().ok().map(<[u8]>::len));
            let count = counts.fold(0, i64::max).try_into().unwrap_or(usize::MAX);
            watch.take_turn(lengths.fold(1, usize::max).saturating_mul(count));
        }
        !watch.must_stop()
    }

    /// A comparison cannot return an error, so the watch reports it when the step returns.
    fn compare(&self, body: impl FnOnce() -> FunctionResult<Ordering>) -> Ordering {
        let body = || catch_unwind(AssertUnwindSafe(body)).unwrap_or(Err("it panicked".into()));
        let body = || self.on_its_stack(body);
        let Some(watch) = &self.watch else {
            return body().unwrap_or(Ordering::Equal);
        };
        let compared = if watch.leave_event_loop() && !watch.must_stop() {
            watch.call_out(body)
        } else {
            Err("the statement was stopped".into())
        };
        compared.unwrap_or_else(|error| {
            watch.fail_comparison(&error.to_string());
            Ordering::Equal
        })
    }
}

struct Aggregation {
    caller: Caller,
    start: Arc<StartAggregate>,
}

/// `None` before the first row. SQLite finishes the state after a panic, and then discards it.
type State = AssertUnwindSafe<Option<Box<dyn Aggregate>>>;

impl functions::Aggregate<State, Value> for Aggregation {
    fn init(&self, _: &mut Context<'_>) -> rusqlite::Result<State> {
        Ok(AssertUnwindSafe(None))
    }

    fn step(&self, context: &mut Context<'_>, state: &mut State) -> rusqlite::Result<()> {
        let arguments = arguments_of(context);
        let step = || state.get_or_insert_with(&*self.start).step(&arguments);
        self.caller.call(&arguments, step)
    }

    fn finalize(&self, _: &mut Context<'_>, state: Option<State>) -> rusqlite::Result<Value> {
        let state = state.and_then(|state| state.0);
        (self.caller).call(&[], || state.unwrap_or_else(&*self.start).finish())
    }
}
