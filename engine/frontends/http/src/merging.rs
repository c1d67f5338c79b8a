//! Merges queued writes into one request, so that they share a commit.

use hyper::body::Bytes;
use ringlite_sql::memory::Reservation;
use ringlite_syntax::statement_text::looks_like_lone_write;
use ringlite_types::BatchStatement;

use super::parameters::Parameters;

/// The limits of a merged request.
const WRITES_MAX: usize = 128;
const BODY_BYTES_MAX: usize = 1 << 20;

/// Whether statements have the same effect within a larger transaction.
pub(super) fn are_plain(statements: &[BatchStatement]) -> bool {
    statements.iter().all(|at| looks_like_lone_write(&at.sql))
}

/// How many writes with these body sizes form the next request. At least one does.
pub(super) fn group_size(body_sizes: impl Iterator<Item = usize>) -> usize {
    let mut total = 0;
    let fitting = body_sizes.take(WRITES_MAX).take_while(|bytes| {
        total += bytes;
        total <= BODY_BYTES_MAX
    });
    fitting.count().max(1)
}

/// The query parameter with the positions at which the writes of a merged request start. Each
/// starts as a new session, so that none sees the counts of another.
const STARTS: &str = "merged_at";

/// The query parameters of a merged request of writes with these numbers of statements.
pub(super) fn options(statement_counts: impl Iterator<Item = usize>) -> String {
    let ends = statement_counts.scan(0, |end, count| {
        *end += count;
        Some(end.to_string())
    });
    format!("&transaction&{STARTS}={}", Vec::from_iter(ends).join(","))
}

/// Those positions. There are none if the request is not a merged one.
pub(super) fn starts(parameters: &Parameters) -> Box<[usize]> {
    let all = parameters
        .get(STARTS)
        .into_iter()
        .flat_map(|it| it.split(','));
    let starts = all.take(WRITES_MAX).filter_map(|it| it.parse().ok());
    starts.collect()
}

/// Joins JSON arrays into one. Empty bodies are skipped, and the result is empty if all are.
pub(super) fn merge<'a>(bodies: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let bodies: Vec<_> = bodies.filter(|body| !body.is_empty()).collect();
    if let [only] = bodies[..] {
        return only.clone();
    }
    let mut merged = Vec::new();
    for body in bodies {
        let array = body.trim_ascii();
        let opening = if merged.pop().is_some() { b',' } else { b'[' };
        merged.push(opening);
        merged.extend_from_slice(&array[1..]);
    }
    Reservation::unchecked(merged.len()).attach(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_become_one() {
        let bodies = ["", " [\"a\", [1, 2]]\n", "", "[[\"]\"]]"].map(Bytes::from);
        assert_eq!(merge(bodies.iter()), r#"["a", [1, 2],["]"]]"#);
        assert_eq!(merge(bodies[..1].iter()), "");
    }
}
