//! The PRAGMAs that a session may use. `docs/reference/sql.md` has the same table, and a test keeps
//! the two consistent.
//!
//! The rule for each depends on three questions: whether it would break replication or the node,
//! whether SQLite itself treats it as a hint, and whether drivers and frameworks send it when they
//! connect. The node manages files and locks itself, so a hint about them is accepted without
//! effect, and an application written for plain SQLite can start. A PRAGMA that would not have its
//! documented effect is rejected with the reason.

use ringlite_changes::configuration::{Command, DELIVERED};
use ringlite_syntax::literal::quoted;
use ringlite_types::pragmas::number;
use ringlite_users::Permissions;
use rusqlite::hooks::{AuthAction, AuthContext};

use crate::limits::cache_bytes_max;

/// The decision on a PRAGMA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PragmaVerdict {
    /// SQLite runs it.
    Allowed,
    /// It is accepted, has no effect, and returns no row.
    Ignored,
    /// It is rejected, for this reason.
    Rejected(String),
}

/// The rule for a PRAGMA that is restricted.
enum Rule {
    /// Setting has no effect; reading is allowed.
    Hint,
    /// Reading is allowed, setting is not.
    ReadOnly(&'static str),
    /// Setting it to one of these words is allowed, and so is reading.
    Only(&'static [&'static str], &'static str),
    /// Rejected in any form.
    Never(&'static str),
    /// Setting is allowed within [`cache_bytes_max`], and a hint beyond it.
    CacheSize,
    /// Setting it to its current value is allowed.
    PageSize,
}

const HEAP: &str =
    "it would limit the memory of the whole node, which only the operator configures";
const DIRECTORY: &str = "the node manages the directory for temporary files";

/// The PRAGMAs whose value is the argument of a query.
const QUERIES: [&str; 11] = [
    "foreign_key_check",
    "foreign_key_list",
    "function_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];

/// Every other PRAGMA that SQLite knows is allowed.
const RULES: [(&str, Rule); 23] = [
    ("busy_timeout", Rule::Hint),
    ("cache_size", Rule::CacheSize),
    ("cache_spill", Rule::Hint),
    ("checkpoint_fullfsync", Rule::Hint),
    ("data_store_directory", Rule::Never(DIRECTORY)),
    (
        "default_cache_size",
        Rule::ReadOnly("it would change the memory of every session; use cache_size"),
    ),
    ("fullfsync", Rule::Hint),
    ("hard_heap_limit", Rule::ReadOnly(HEAP)),
    (
        "journal_mode",
        Rule::Only(&["wal"], "replication requires WAL mode"),
    ),
    ("journal_size_limit", Rule::Hint),
    (
        "locking_mode",
        Rule::Only(&["normal"], "a database is open in many sessions at once"),
    ),
    ("mmap_size", Rule::Hint),
    ("page_size", Rule::PageSize),
    ("read_uncommitted", Rule::Hint),
    (
        "schema_version",
        Rule::ReadOnly("SQLite maintains it, and a wrong value corrupts the database"),
    ),
    ("soft_heap_limit", Rule::ReadOnly(HEAP)),
    ("synchronous", Rule::Hint),
    ("temp_store", Rule::Hint),
    ("temp_store_directory", Rule::ReadOnly(DIRECTORY)),
    ("threads", Rule::Hint),
    ("wal_autocheckpoint", Rule::Hint),
    (
        "wal_checkpoint",
        Rule::Never("the WAL is in memory, and the node checkpoints it automatically"),
    ),
    (
        "writable_schema",
        Rule::Only(
            &["off", "false", "no", "0", "reset"],
            "writing the schema by hand corrupts the database on all nodes",
        ),
    ),
];

fn rule_of(name: &str) -> Option<&'static Rule> {
    let mut rules = RULES.iter();
    let found = rules.find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, rule)| rule)
}

/// Whether the value of a PRAGMA is an argument of a query rather than an assignment.
pub(super) fn takes_argument(name: &str) -> bool {
    QUERIES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Whether `PRAGMA name = value` changes a setting of the connection or of the database.
pub(super) fn sets(name: &str, value: Option<&str>) -> bool {
    value.is_some() && !matches!(rule_of(name), Some(Rule::Hint)) && !takes_argument(name)
}

/// Whether `PRAGMA name = value` leaves state on the connection that can affect later statements.
/// The PRAGMAs that drivers and frameworks send when they connect mostly do not.
pub(super) fn changes_session(name: &str, value: Option<&str>) -> bool {
    let is = |known: &str| name.eq_ignore_ascii_case(known);
    let is_of_database = is("user_version") || is("application_id") || Command::is_pragma(name);
    // A PRAGMA with a rule has no effect, affects memory only, or is rejected.
    sets(name, value) && rule_of(name).is_none() && !is_of_database
}

/// The value of a `PRAGMA cache_size` that sets the cache of the main database.
pub(super) fn cache_size(context: &AuthContext<'_>) -> Option<i64> {
    let AuthAction::Pragma {
        pragma_name,
        pragma_value,
    } = context.action
    else {
        return None;
    };
    let is_main = (context.database_name).is_none_or(|it| it.eq_ignore_ascii_case("main"));
    let value = pragma_value.filter(|_| is_main && pragma_name.eq_ignore_ascii_case("cache_size"));
    value?.parse().ok()
}

/// The `PRAGMA optimize` that considers all tables, if the one with this mask does not. SQLite
/// would choose those that the connection has queried, for whichever sessions.
pub(super) fn optimize_all(schema: Option<&str>, mask: Option<&str>) -> Option<String> {
    const DEFAULT_MASK: u64 = 0xfffe;
    const ALL_TABLES: u64 = 0x10000;
    let mask = mask.map_or(Some(DEFAULT_MASK), number)?;
    let schema = schema.map(|it| quoted(it) + ".").unwrap_or_default();
    (mask & ALL_TABLES == 0).then(|| format!("PRAGMA {schema}optimize({})", mask | ALL_TABLES))
}

/// Whether `PRAGMA name = value` switches `auto_vacuum` on.
pub(super) fn switches_auto_vacuum_on(name: &str, value: Option<&str>) -> bool {
    let is_value = |known: &&str| value.is_some_and(|value| value.eq_ignore_ascii_case(known));
    name.eq_ignore_ascii_case("auto_vacuum")
        && ["full", "incremental", "1", "2"].iter().any(is_value)
}

/// Whether a PRAGMA returns the size of a database, which depends on its data.
pub(super) fn returns_size(name: &str, value: Option<&str>) -> bool {
    let is = |known: &str| name.eq_ignore_ascii_case(known);
    is("page_count") || is("freelist_count") || is("max_page_count") && value.is_some()
}

/// The permissions that `PRAGMA name` or `PRAGMA name = value` needs.
pub(super) fn needed(name: &str, value: Option<&str>) -> Permissions {
    let is = |known: &&str| name.eq_ignore_ascii_case(known);
    let changes = ["incremental_vacuum", "optimize"].iter().any(is);
    let sets = ["application_id", "auto_vacuum", "user_version"];
    let reads = ["foreign_key_check", "integrity_check", "quick_check"];
    if is(&DELIVERED) {
        Permissions::OPERATE
    } else if changes || Command::is_pragma(name) || value.is_some() && sets.iter().any(is) {
        Permissions::SCHEMA
    } else if reads.iter().any(is) {
        Permissions::READ
    } else if is(&"delete_database") || is(&"adopt_virtual_table") {
        Permissions::OPERATE
    } else {
        // It concerns only the connection, or describes the schema.
        Permissions::NONE
    }
}

/// Decides on `PRAGMA name` or `PRAGMA name = value` in a database with pages of `page_bytes`.
pub(super) fn verdict(name: &str, value: Option<&str>, page_bytes: u32) -> PragmaVerdict {
    let rule = rule_of(name);
    let rejected =
        |reason: &str| PragmaVerdict::Rejected(format!("PRAGMA {name} is not allowed: {reason}"));
    match (rule, value) {
        (Some(Rule::Never(reason)), _) => rejected(reason),
        (None, _) | (Some(_), None) => PragmaVerdict::Allowed,
        (Some(Rule::Hint), Some(_)) => PragmaVerdict::Ignored,
        (Some(Rule::ReadOnly(reason)), Some(_)) => rejected(reason),
        (Some(Rule::Only(words, reason)), Some(value)) => {
            if words.iter().any(|word| word.eq_ignore_ascii_case(value)) {
                PragmaVerdict::Allowed
            } else {
                rejected(reason)
            }
        }
        (Some(Rule::CacheSize), Some(value)) => match cache_bytes(value, page_bytes) {
            Some(bytes) if bytes <= cache_bytes_max() => PragmaVerdict::Allowed,
            Some(_) => PragmaVerdict::Ignored,
            None => rejected(&format!("{value:?} is not an integer")),
        },
        (Some(Rule::PageSize), Some(value)) => {
            if value.parse() == Ok(page_bytes) {
                PragmaVerdict::Allowed
            } else {
                rejected("the page size is chosen when the database is created")
            }
        }
    }
}

/// How much memory a `cache_size` means: pages if positive, KiB if negative.
fn cache_bytes(value: &str, page_bytes: u32) -> Option<u64> {
    let value: i64 = value.parse().ok()?;
    let unit = if value < 0 {
        1024
    } else {
        u64::from(page_bytes)
    };
    Some(value.unsigned_abs().saturating_mul(unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_are_safe_or_already_in_effect_are_allowed() {
        for (name, value, expected) in [
            ("journal_mode", Some("WAL"), true),
            ("journal_mode", None, true),
            ("JOURNAL_MODE", Some("delete"), false),
            ("locking_mode", Some("normal"), true),
            ("locking_mode", Some("exclusive"), false),
            ("page_size", Some("4096"), true),
            ("page_size", Some("8192"), false),
            ("cache_size", Some("-65536"), true),
            ("cache_size", Some("-65537"), false),
            ("cache_size", Some("16384"), true),
            ("cache_size", Some("16385"), false),
            ("cache_size", Some("-9223372036854775808"), false),
            ("cache_size", Some("0x7fffffff"), false),
            ("wal_checkpoint", None, false),
            ("user_version", Some("7"), true),
            ("writable_schema", Some("ON"), false),
            ("writable_schema", Some("off"), true),
        ] {
            let verdict = verdict(name, value, 4096);
            assert_eq!(
                verdict == PragmaVerdict::Allowed,
                expected,
                "{name} {value:?}: {verdict:?}"
            );
        }
        assert_eq!(
            verdict("synchronous", Some("NORMAL"), 4096),
            PragmaVerdict::Ignored
        );
        assert_eq!(
            verdict("cache_size", Some("-1000000"), 4096),
            PragmaVerdict::Ignored
        );
        assert_eq!(verdict("synchronous", None, 4096), PragmaVerdict::Allowed);
    }
}
