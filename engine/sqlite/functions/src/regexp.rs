//! The `REGEXP` operator, with Python's syntax.
//!
//! A regular pattern runs in linear time. One with look-arounds, backreferences or atomic groups
//! needs backtracking. Neither engine can be interrupted, so the work of each call is bounded.

pub(crate) mod backtracking;
mod cost;
mod dialect;
mod program;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fancy_regex::Expr;

use self::program::Program;
use crate::value::{Argument, Error, Limits, Output, Result, exactly, excerpt, has_null};

const PATTERN_BYTES_MAX: usize = 16 << 10;
const LARGE_CLASSES_MAX: usize = 64;
/// The size limits of compiled patterns, tried in order after that of a small one. The cache
/// charges the one that sufficed.
const PROGRAM_BYTES_MAX: [usize; 2] = [1 << 20, 16 << 20];
const CACHE_BYTES_DEFAULT: usize = 48 << 20;
/// The cache holds this many small patterns.
const SMALL_PATTERNS: usize = 48;
/// The limit on the size of a regular pattern multiplied by the length of the string.
const LINEAR_STEPS_MAX: usize = 1 << 28;
/// About a second of work.
const BACKTRACKING_STEPS_MAX: usize = 1 << 27;

/// The most recently used pattern is first. The cache is shared because a statement may move
/// between threads. The lock is never held while a pattern is compiled or matched.
static CACHE: Mutex<VecDeque<Arc<Compiled>>> = Mutex::new(VecDeque::new());
static CACHE_BYTES: AtomicUsize = AtomicUsize::new(0);
static CACHE_BYTES_MAX: AtomicUsize = AtomicUsize::new(CACHE_BYTES_DEFAULT);

/// The memory of the cached patterns, as an estimate.
pub fn pattern_bytes() -> usize {
    CACHE_BYTES.load(Ordering::Relaxed)
}

/// Lowers the size of the cache for the rest of the process. It always keeps the newest pattern.
pub fn limit_patterns(bytes: usize) {
    CACHE_BYTES_MAX.fetch_min(bytes, Ordering::Relaxed);
}

fn is_memory_short() -> bool {
    CACHE_BYTES_MAX.load(Ordering::Relaxed) < CACHE_BYTES_DEFAULT
}

/// The size limit of a small pattern.
fn small_bytes() -> usize {
    CACHE_BYTES_MAX.load(Ordering::Relaxed) / SMALL_PATTERNS
}

struct Compiled {
    pattern: String,
    /// Whether `$` also matches before a final newline. Only some strings need that.
    has_final_newline: bool,
    engine: Engine,
    program_bytes_max: usize,
}

enum Engine {
    Linear { regex: regex::Regex, size: usize },
    Backtracking(Program),
}

pub(crate) fn regexp(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [pattern, text] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    let (pattern, text) = (pattern.to_text()?, text.to_text()?);
    let is_match = match &compiled(&pattern, &text)?.engine {
        Engine::Linear { regex, size } => {
            (size.saturating_mul(text.len()) <= LINEAR_STEPS_MAX).then(|| regex.is_match(&text))
        }
        Engine::Backtracking(program) => {
            backtracking::is_match(program, &text, BACKTRACKING_STEPS_MAX).ok()
        }
    };
    let is_match = is_match.ok_or_else(|| {
        Error::Invalid(format!(
            "the regular expression '{}' is too expensive for a string of {} bytes: use fewer \
             repetitions, look-arounds or backreferences, or a shorter string",
            excerpt(&*pattern),
            text.len()
        ))
    })?;
    Ok(Output::Integer(is_match.into()))
}

fn cache() -> MutexGuard<'static, VecDeque<Arc<Compiled>>> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn compiled(pattern: &str, text: &str) -> Result<Arc<Compiled>> {
    let has_final_newline = text.ends_with('\n') && pattern.contains('$');
    {
        let mut cache = cache();
        let index = cache.iter().position(|entry| {
            entry.pattern == pattern && entry.has_final_newline == has_final_newline
        });
        if let Some(entry) = index.and_then(|index| cache.remove(index)) {
            cache.push_front(Arc::clone(&entry));
            return Ok(entry);
        }
    }
    let entry = compile(pattern, has_final_newline).map_err(|cause| {
        Error::Invalid(format!(
            "invalid regular expression '{}' ({}): correct or simplify it",
            excerpt(pattern),
            excerpt(cause)
        ))
    })?;
    let entry = Arc::new(entry);
    let mut cache = cache();
    let mut total_bytes = entry.program_bytes_max;
    cache.retain(|older| {
        total_bytes += older.program_bytes_max;
        total_bytes <= CACHE_BYTES_MAX.load(Ordering::Relaxed)
    });
    cache.push_front(Arc::clone(&entry));
    let kept_bytes = cache.iter().map(|it| it.program_bytes_max).sum();
    CACHE_BYTES.store(kept_bytes, Ordering::Relaxed);
    Ok(entry)
}

fn compile(pattern: &str, has_final_newline: bool) -> std::result::Result<Compiled, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("longer than {PATTERN_BYTES_MAX} bytes"));
    }
    let translated = dialect::translate(pattern, has_final_newline)?;
    let tree = Expr::parse_tree(&translated).map_err(describe)?.expr;
    if !cost::is_supported(&tree) {
        return Err("unsupported construct".to_owned());
    }
    if cost::large_classes(&tree) > LARGE_CLASSES_MAX {
        return Err(format!(
            r"more than {LARGE_CLASSES_MAX} large classes, such as \w"
        ));
    }
    let (small, [medium, large]) = (small_bytes(), PROGRAM_BYTES_MAX);
    let (engine, program_bytes_max) = if !cost::is_regular(&tree) {
        let program = Program::compile(&tree)?;
        let bytes = program.bytes().max(small);
        (Engine::Backtracking(program), bytes)
    } else if let Ok(engine) = build_linear(&tree, small) {
        (engine, small)
    } else if let Some(Ok(engine)) = (small < medium).then(|| build_linear(&tree, medium)) {
        (engine, medium)
    } else {
        (build_linear(&tree, large)?, large)
    };
    Ok(Compiled {
        pattern: pattern.to_owned(),
        has_final_newline,
        engine,
        program_bytes_max,
    })
}

fn build_linear(tree: &Expr, bytes_max: usize) -> std::result::Result<Engine, String> {
    let mut source = String::new();
    tree.to_str(&mut source, 0);
    let regex = regex::RegexBuilder::new(&source)
        .size_limit(bytes_max)
        .dfa_size_limit(bytes_max.min(PROGRAM_BYTES_MAX[0]))
        .build()
        .map_err(last_line)?;
    let size = cost::size(tree);
    Ok(Engine::Linear { regex, size })
}

/// The earlier lines of a syntax error show the translated pattern.
fn last_line(error: impl std::error::Error) -> String {
    error.to_string().lines().last().unwrap_or("").to_owned()
}

/// Omits the position, which refers to the translated pattern.
fn describe(error: fancy_regex::Error) -> String {
    match error {
        fancy_regex::Error::ParseError(_, cause) => cause.to_string(),
        other => other.to_string(),
    }
}
