//! Functions and collations that an application defines.

use std::cmp::Ordering;
use std::ffi::c_int;
use std::fmt;
use std::sync::Arc;

use rusqlite::types::{Value, ValueRef};

/// The error of a function. Its statement fails with this message.
pub type FunctionError = Box<dyn std::error::Error + Send + Sync>;
/// The result of a function.
pub type FunctionResult<T = Value> = Result<T, FunctionError>;

/// SQLite's limit on the length of a function's name.
const NAME_BYTES_MAX: usize = 255;

/// The state of an aggregate function for one group of rows.
pub trait Aggregate: Send + 'static {
    /// Adds a row.
    ///
    /// # Errors
    /// An error fails the statement.
    fn step(&mut self, arguments: &[ValueRef<'_>]) -> FunctionResult<()>;

    /// Returns the result for the rows that were added.
    ///
    /// # Errors
    /// An error fails the statement.
    fn finish(self: Box<Self>) -> FunctionResult;
}

type Scalar = dyn Fn(&[ValueRef<'_>]) -> FunctionResult + Send + Sync;
pub(super) type StartAggregate = dyn Fn() -> Box<dyn Aggregate> + Send + Sync;
type IsSlow = dyn Fn(&[ValueRef<'_>]) -> bool + Send + Sync;
type Compare = dyn Fn(&str, &str) -> FunctionResult<Ordering> + Send + Sync;

#[derive(Clone)]
pub(super) enum Body {
    Scalar(Arc<Scalar>),
    Aggregate(Arc<StartAggregate>),
    Collation(Arc<Compare>),
}

/// The origin of a function, which determines where it may run.
#[derive(Clone)]
pub(super) enum Origin {
    /// It may block, and never runs on an event loop.
    Application,
    /// It runs on the event loop, unless a call is slow.
    BuiltIn {
        is_slow: Arc<IsSlow>,
        /// Whether a slow call builds a result that may be much larger than its arguments.
        expands: bool,
    },
}

/// An SQL function or collation of the application, for `NodeBuilder::function`.
///
/// ```no_run
/// use ringlite::{Function, Node};
///
/// let upper = Function::scalar("upper_unicode", 1, |arguments| {
///     Ok(arguments[0].as_str()?.to_uppercase().into())
/// });
/// let by_length = Function::collation("by_length", |a, b| a.len().cmp(&b.len()).then(a.cmp(b)));
/// let node = Node::builder("data").function(upper.deterministic()).function(by_length).start()?;
/// # Ok::<(), ringlite::NodeError>(())
/// ```
///
/// It is called concurrently on any thread except a shard's event loop, so it may be slow. It must
/// not use the node, whose write lock its statement may hold. A panic counts as an error.
#[derive(Clone)]
pub struct Function {
    pub(super) name: String,
    pub(super) arguments: c_int,
    pub(super) is_deterministic: bool,
    pub(super) origin: Origin,
    pub(super) body: Body,
}

impl Function {
    fn new(name: &str, arguments: i32, body: Body) -> Self {
        Self {
            name: name.to_ascii_lowercase(),
            arguments,
            is_deterministic: false,
            origin: Origin::Application,
            body,
        }
    }

    /// A scalar function with this number of arguments, or with any number for -1.
    pub fn scalar(
        name: &str,
        arguments: i32,
        call: impl Fn(&[ValueRef<'_>]) -> FunctionResult + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, arguments, Body::Scalar(Arc::new(call)))
    }

    /// An aggregate function. `start` creates the state for each group.
    pub fn aggregate<A: Aggregate>(
        name: &str,
        arguments: i32,
        start: impl Fn() -> A + Send + Sync + 'static,
    ) -> Self {
        let start = move || Box::new(start()) as Box<dyn Aggregate>;
        Self::new(name, arguments, Body::Aggregate(Arc::new(start)))
    }

    /// A collation. `compare` must be a total order, and the same on all nodes.
    pub fn collation(
        name: &str,
        compare: impl Fn(&str, &str) -> Ordering + Send + Sync + 'static,
    ) -> Self {
        Self::fallible_collation(name, move |left, right| Ok(compare(left, right)))
    }

    /// A collation that may fail. Its transaction is then rolled back.
    pub fn fallible_collation(
        name: &str,
        compare: impl Fn(&str, &str) -> FunctionResult<Ordering> + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, 2, Body::Collation(Arc::new(compare)))
    }

    /// Declares that the result depends only on the arguments, and is the same on all nodes. Only
    /// such a function can be used in an index or a generated column.
    #[must_use]
    pub fn deterministic(mut self) -> Self {
        self.is_deterministic = true;
        self
    }

    /// Its description in the node's status.
    fn signature(&self) -> String {
        match self.body {
            Body::Scalar(_) => format!("{}/{}", self.name, self.arguments),
            Body::Aggregate(_) => format!("aggregate {}/{}", self.name, self.arguments),
            Body::Collation(_) => format!("collation {}", self.name),
        }
    }

    fn check(&self) -> Result<(), String> {
        let name = &self.name;
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains('\0') {
            return Err(format!(
                "{name:.80?} cannot name a function or collation: use 1 to {NAME_BYTES_MAX} bytes \
                 without NUL"
            ));
        }
        if !(-1..=i32::from(i8::MAX)).contains(&self.arguments) {
            return Err(format!(
                "the function {name} cannot take {} arguments: use 0 to 127, or -1 for any number",
                self.arguments
            ));
        }
        let is_collation = matches!(self.body, Body::Collation(_));
        if is_collation && ["binary", "nocase", "rtrim"].contains(&name.as_str()) {
            return Err(format!(
                "the collation {name} is SQLite's, and existing indexes depend on it: choose \
                 another name"
            ));
        }
        Ok(())
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Function")
            .field(&self.signature())
            .finish()
    }
}

/// All functions and collations of an application. A later one replaces an earlier one.
#[derive(Clone, Debug, Default)]
pub struct Functions(pub(super) Arc<[Function]>);

impl Functions {
    /// Checks and collects the functions.
    ///
    /// # Errors
    /// One has an invalid name or number of arguments.
    pub fn new(functions: &[Function]) -> Result<Self, String> {
        functions.iter().try_for_each(Function::check)?;
        Ok(Self(functions.into()))
    }

    /// Their names and numbers of arguments, sorted.
    pub fn signatures(&self) -> Vec<String> {
        let mut signatures: Vec<_> = self.0.iter().map(Function::signature).collect();
        signatures.sort();
        signatures.dedup();
        signatures
    }
}
