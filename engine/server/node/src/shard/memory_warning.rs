//! Warns while memory is so short that requests or connections may soon be rejected, or while
//! the node may exceed its setting.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringlite_sql::memory::{self, Consumer};

use super::handles::Shards;

/// The warning appears once a consumer takes this much of its limit.
const PERCENT_MIN: usize = 75;
/// It stays for this long afterwards, so that a monitor sees it.
const DURATION: Duration = Duration::from_secs(30);

/// The cause of the current warning, and when it was last seen.
#[derive(Default)]
pub(super) struct MemoryWarning(Cell<Option<(Consumer, Instant)>>);

impl MemoryWarning {
    /// Called with each tick of the first shard.
    pub(super) fn update(&self, node: u64, shards: &Shards) {
        let before = self.0.get().filter(|(_, seen)| seen.elapsed() < DURATION);
        let (fullest, percent) =
            memory::excessive_consumer().map_or_else(memory::fullest_consumer, |it| (it, 100));
        let cause = before.map_or(fullest, |(consumer, _)| consumer);
        let now = if percent >= PERCENT_MIN && fullest == cause {
            Some((cause, Instant::now()))
        } else {
            before
        };
        if self.0.replace(now).map(|it| it.0) != now.map(|it| it.0) {
            let warning = now.map(|(consumer, _)| describe(node, consumer));
            shards.set_warnings("memory", Vec::from_iter(warning));
        }
    }
}

fn describe(node: u64, consumer: Consumer) -> String {
    const EXCEEDS: &str = "it may exceed its setting";
    let (problem, remedy) = match consumer {
        Consumer::Sqlite => ("statements may fail", "run fewer large statements at once"),
        Consumer::Requests => ("large requests wait or fail", "send smaller requests"),
        Consumer::PreparedStatements => ("it may soon reject further ones", "finalize some"),
        Consumer::Functions | Consumer::Patterns => (EXCEEDS, "use fewer rows or simpler patterns"),
        Consumer::Webhook => (EXCEEDS, "store smaller rows"),
        Consumer::Passwords => (EXCEEDS, "set the password again"),
        _ => ("it may soon reject connections", "close some"),
    };
    let setting = memory::limit_bytes().map_or("", |_| ", or raise --memory");
    format!(
        "node {node} is short of memory for {}, so {problem}: {remedy}{setting}",
        consumer.name()
    )
}
