//! The `REGEXP` operator, with Python's syntax.
//!
//! A regular pattern runs in linear time. One with look-arounds, backreferences or atomic groups
//! needs backtracking. Neither engine can be interrupted, so the work is bounded in advance.

mod cost;
mod dialect;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fancy_regex::Expr;

use crate::value::{Argument, Error, Limits, Output, Result, exactly, excerpt, has_null};

const PATTERN_BYTES_MAX: usize = 16 << 10;
const LARGE_CLASSES_MAX: usize = 64;
/// The size limits of compiled patterns, tried in order. The cache charges the one that sufficed.
const PROGRAM_BYTES_MAX: [usize; 2] = [1 << 20, 16 << 20];
const CACHE_BYTES_MAX: usize = 48 << 20;
const LAZY_DFA_BYTES_MAX: usize = 1 << 20;
/// The limit on the size of a regular pattern multiplied by the length of the string.
const LINEAR_STEPS_MAX: usize = 1 << 28;
/// The limit on the number of backtracks multiplied by the worst-case steps between two.
const BACKTRACKING_STEPS_MAX: usize = 1 << 30;
const BACKTRACKS_MAX: usize = 1 << 22;

/// The most recently used pattern is first. The cache is shared because a statement may move
/// between threads. The lock is never held while a pattern is compiled or matched.
static CACHE: Mutex<VecDeque<Arc<Compiled>>> = Mutex::new(VecDeque::new());

struct Compiled {
    pattern: String,
    /// Whether `$` also matches before a final newline. Only some strings need that.
    has_final_newline: bool,
    tree: Expr,
    engine: Engine,
    program_bytes_max: usize,
}

enum Engine {
    Linear {
        regex: regex::Regex,
        size: usize,
    },
    Backtracking {
        regex: fancy_regex::Regex,
        backtracks_max: usize,
    },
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
        Engine::Backtracking { backtracks_max, .. } if *backtracks_max == 0 => None,
        Engine::Backtracking { regex, .. } => regex.is_match(&*text).ok(),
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
            entry.pattern == pattern
                && entry.has_final_newline == has_final_newline
                && match entry.engine {
                    Engine::Linear { .. } => true,
                    Engine::Backtracking { backtracks_max, .. } => {
                        backtracks_max == backtrack_limit(&entry.tree, text.len())
                    }
                }
        });
        if let Some(entry) = index.and_then(|index| cache.remove(index)) {
            cache.push_front(Arc::clone(&entry));
            return Ok(entry);
        }
    }
    let entry = compile(pattern, has_final_newline, text.len()).map_err(|cause| {
        Error::Invalid(format!(
            "invalid regular expression '{}' ({}): correct or simplify it",
            excerpt(pattern),
            excerpt(cause)
        ))
    })?;
    let entry = Arc::new(entry);
    let mut cache = cache();
    cache.push_front(Arc::clone(&entry));
    let mut total_bytes = 0;
    cache.retain(|entry| {
        total_bytes += entry.program_bytes_max;
        total_bytes <= CACHE_BYTES_MAX
    });
    Ok(entry)
}

/// The limit is fixed at compilation. A power of four lets similar strings share a cache entry.
fn backtrack_limit(tree: &Expr, text_bytes: usize) -> usize {
    let limit = BACKTRACKING_STEPS_MAX / cost::steps_per_backtrack(tree, text_bytes).max(1);
    let exponent = limit.min(BACKTRACKS_MAX).checked_ilog2();
    exponent.map_or(0, |exponent| 1 << (exponent & !1))
}

fn compile(
    pattern: &str,
    has_final_newline: bool,
    text_bytes: usize,
) -> std::result::Result<Compiled, String> {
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
    let build = |bytes_max| build(&translated, &tree, text_bytes, bytes_max);
    let [small, large] = PROGRAM_BYTES_MAX;
    let (engine, program_bytes_max) = match build(small) {
        Ok(engine) => (engine, small),
        Err(_) => (build(large)?, large),
    };
    Ok(Compiled {
        pattern: pattern.to_owned(),
        has_final_newline,
        tree,
        engine,
        program_bytes_max,
    })
}

fn build(
    translated: &str,
    tree: &Expr,
    text_bytes: usize,
    bytes_max: usize,
) -> std::result::Result<Engine, String> {
    if cost::is_regular(tree) {
        let mut source = String::new();
        tree.to_str(&mut source, 0);
        let regex = regex::RegexBuilder::new(&source)
            .size_limit(bytes_max)
            .dfa_size_limit(LAZY_DFA_BYTES_MAX)
            .build()
            // The earlier lines of a syntax error show the translated pattern.
            .map_err(|error| error.to_string().lines().last().unwrap_or("").to_owned())?;
        let size = cost::size(tree);
        return Ok(Engine::Linear { regex, size });
    }
    // The size limits apply to each automaton, and a pattern may have many.
    let automata = cost::automata_max(tree);
    let backtracks_max = backtrack_limit(tree, text_bytes);
    let regex = fancy_regex::RegexBuilder::new(translated)
        .backtrack_limit(backtracks_max)
        .delegate_size_limit(bytes_max / automata)
        .delegate_dfa_size_limit(bytes_max / automata)
        .build()
        .map_err(describe)?;
    Ok(Engine::Backtracking {
        regex,
        backtracks_max,
    })
}

/// Omits the position, which refers to the translated pattern.
fn describe(error: fancy_regex::Error) -> String {
    match error {
        fancy_regex::Error::ParseError(_, cause) => cause.to_string(),
        other => other.to_string(),
    }
}
