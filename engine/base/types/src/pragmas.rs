//! The PRAGMAs that belong to a session and affect results, as a value.
//!
//! A session uses many SQLite connections, on more than one node. [`Settings`] carries its PRAGMAs
//! from one to the next.

/// The values that a PRAGMA accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Domain {
    Flag,
    /// A flag, or `FAST`.
    SecureDelete,
    RowCount,
    PageCount,
    Encoding,
}

struct Pragma {
    name: &'static str,
    domain: Domain,
    /// The value on a new connection.
    initial: u32,
    affects_reads: bool,
}

impl Pragma {
    const fn new(name: &'static str, domain: Domain, initial: u32) -> Self {
        Self {
            name,
            domain,
            initial,
            affects_reads: false,
        }
    }

    const fn for_reads(name: &'static str, initial: u32) -> Self {
        Self {
            affects_reads: true,
            ..Self::new(name, Domain::Flag, initial)
        }
    }
}

const PAGE_COUNT_MAX: u32 = 0xffff_fffe;
const ENCODINGS: [&str; 3] = ["UTF-8", "UTF-16le", "UTF-16be"];

/// In the order in which they are applied.
const PRAGMAS: [Pragma; 19] = [
    Pragma::for_reads("foreign_keys", 1),
    Pragma::new("encoding", Domain::Encoding, 0),
    Pragma::new("analysis_limit", Domain::RowCount, 0),
    Pragma::for_reads("automatic_index", 1),
    Pragma::for_reads("case_sensitive_like", 0),
    Pragma::for_reads("cell_size_check", 0),
    Pragma::new("count_changes", Domain::Flag, 0),
    Pragma::new("empty_result_callbacks", Domain::Flag, 0),
    Pragma::for_reads("full_column_names", 0),
    Pragma::for_reads("ignore_check_constraints", 0),
    Pragma::new("legacy_alter_table", Domain::Flag, 0),
    Pragma::new("max_page_count", Domain::PageCount, PAGE_COUNT_MAX),
    Pragma::new("query_only", Domain::Flag, 0),
    Pragma::for_reads("recursive_triggers", 0),
    Pragma::for_reads("reverse_unordered_selects", 0),
    Pragma::new("secure_delete", Domain::SecureDelete, 0),
    Pragma::for_reads("short_column_names", 1),
    Pragma::for_reads("trusted_schema", 1),
    // Last, because SQLite resets it when any other statement commits.
    Pragma::new("defer_foreign_keys", Domain::Flag, 0),
];

const FOREIGN_KEYS: usize = 0;
const DEFER_FOREIGN_KEYS: usize = PRAGMAS.len() - 1;

// The values of `foreign_keys`. SQLite reads all but the first as on, so a PRAGMA with one of them
// restores the same state in another session.
const OFF: u32 = 0;
/// Switched on outside a transaction, and never off. Only this applies to DROP and ALTER TABLE.
const ON: u32 = 1;
const ON_AFTER_OFF: u32 = 2;
const ON_IN_TRANSACTION: u32 = 3;

/// One `PRAGMA name = value` that sets a session setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    index: usize,
    value: u32,
}

impl Setting {
    /// Switches foreign keys off, or back on without applying them to DROP and ALTER TABLE.
    pub const fn foreign_keys(are_on: bool) -> Self {
        Self {
            index: FOREIGN_KEYS,
            value: if are_on { ON_AFTER_OFF } else { OFF },
        }
    }

    /// What it means if it runs within a transaction.
    #[must_use]
    pub const fn in_transaction(mut self) -> Self {
        if self.index == FOREIGN_KEYS && self.value == ON {
            self.value = ON_IN_TRANSACTION;
        }
        self
    }

    /// `PRAGMA defer_foreign_keys`, on or off.
    pub const fn defer_foreign_keys(is_on: bool) -> Self {
        Self {
            index: DEFER_FOREIGN_KEYS,
            value: is_on as u32,
        }
    }

    /// Interprets a PRAGMA as SQLite does. `None` if it is not a session setting, if SQLite would
    /// ignore the value, or if it applies to an attached database only.
    pub fn parse(schema: Option<&str>, name: &str, value: &str) -> Option<Self> {
        let mut names = PRAGMAS.iter().map(|pragma| pragma.name);
        let index = names.position(|known| known.eq_ignore_ascii_case(name))?;
        let is_main = schema.is_none_or(|schema| schema.eq_ignore_ascii_case("main"));
        let value = match PRAGMAS[index].domain {
            Domain::SecureDelete | Domain::PageCount if !is_main => return None,
            Domain::SecureDelete if value.eq_ignore_ascii_case("fast") => 2,
            Domain::Flag if index == FOREIGN_KEYS && value == "2" => ON_AFTER_OFF,
            Domain::Flag if index == FOREIGN_KEYS && value == "3" => ON_IN_TRANSACTION,
            Domain::Flag | Domain::SecureDelete => u32::from(is_true(value)),
            Domain::RowCount => u32::try_from(number(value)? & 0x7fff_ffff).ok()?,
            Domain::PageCount => {
                let count = number(value).filter(|count| *count > 0)?;
                u32::try_from(count.min(PAGE_COUNT_MAX.into())).ok()?
            }
            Domain::Encoding => encoding(value)?,
        };
        Some(Self { index, value })
    }

    /// The name of the PRAGMA.
    pub fn name(self) -> &'static str {
        PRAGMAS[self.index].name
    }

    /// The statement that applies it.
    pub fn statement(self) -> String {
        let name = self.name();
        match (PRAGMAS[self.index].domain, self.value) {
            (Domain::SecureDelete, 2) => format!("PRAGMA {name} = FAST"),
            (Domain::Encoding, value) => format!("PRAGMA {name} = '{}'", ENCODINGS[value as usize]),
            (_, value) => format!("PRAGMA {name} = {value}"),
        }
    }

    /// An SQL expression that is true on a connection where this value is in effect.
    pub fn test(self) -> String {
        let (name, value) = (self.name(), self.value);
        let current = match name {
            "case_sensitive_like" => "('a' NOT LIKE 'A')".to_owned(),
            _ => format!("(SELECT * FROM pragma_{name})"),
        };
        match PRAGMAS[self.index].domain {
            Domain::Encoding => format!("{current} = '{}'", ENCODINGS[value as usize]),
            Domain::Flag => format!("{current} = {}", value.min(1)),
            _ => format!("{current} = {value}"),
        }
    }

    /// Whether `word` is a proper spelling of the value. SQLite reads any unknown word as off.
    pub fn is_spelled_by(self, word: &str) -> bool {
        let is_flag = matches!(
            PRAGMAS[self.index].domain,
            Domain::Flag | Domain::SecureDelete
        );
        let mut off = ["0", "off", "no", "false"].iter();
        !is_flag || self.value != 0 || off.any(|known| known.eq_ignore_ascii_case(word))
    }

    /// Whether a new connection has this value, given the default for foreign keys.
    pub fn is_initial(self, foreign_keys: bool) -> bool {
        match self.index {
            FOREIGN_KEYS => (self.value != OFF) == foreign_keys,
            index => self.value == PRAGMAS[index].initial,
        }
    }

    /// Whether it leaves the results of statements unchanged.
    pub fn is_hint(self) -> bool {
        ["analysis_limit", "automatic_index", "cell_size_check"].contains(&self.name())
    }

    /// Whether SQLite resets it at the end of the next transaction.
    pub fn is_transient(self) -> bool {
        self.index == DEFER_FOREIGN_KEYS
    }

    /// Whether it sets the text encoding, which is fixed once the database has a table.
    pub fn is_encoding(self) -> bool {
        PRAGMAS[self.index].domain == Domain::Encoding
    }
}

/// The settings that a session has chosen. All others have their defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings([Option<u32>; PRAGMAS.len()]);

impl Settings {
    /// No setting has been chosen.
    pub const NONE: Self = Self([None; PRAGMAS.len()]);

    /// Adds a setting, or replaces the value of its PRAGMA.
    pub fn set(&mut self, setting: Setting) {
        let value = &mut self.0[setting.index];
        *value = Some(match (setting.index, *value, setting.value) {
            (FOREIGN_KEYS, Some(OFF | ON_AFTER_OFF), ON | ON_IN_TRANSACTION) => ON_AFTER_OFF,
            (FOREIGN_KEYS, Some(ON), ON_IN_TRANSACTION) => ON,
            (_, _, value) => value,
        });
    }

    /// Forgets the value of the same PRAGMA as `setting`.
    pub fn unset(&mut self, setting: Setting) {
        self.0[setting.index] = None;
    }

    /// Whether `case_sensitive_like` has any value.
    pub fn replaces_like(&self) -> bool {
        self.iter().any(|it| it.name() == "case_sensitive_like")
    }

    /// Whether the same PRAGMA as `setting` has any value.
    pub fn has(&self, setting: Setting) -> bool {
        self.0[setting.index].is_some()
    }

    /// The chosen settings, in the order in which they are applied.
    pub fn iter(&self) -> impl Iterator<Item = Setting> {
        let values = self.0.iter().enumerate();
        values.filter_map(|(index, value)| value.map(|value| Setting { index, value }))
    }

    /// The session's own choice about foreign keys.
    pub fn foreign_keys(&self) -> Option<bool> {
        self.0[FOREIGN_KEYS].map(|value| value != 0)
    }

    /// Whether the session has asked for foreign keys to apply to DROP and ALTER TABLE.
    pub fn enforces_drops(&self) -> bool {
        self.0[FOREIGN_KEYS] == Some(ON)
    }

    /// The same with the state of `foreign_keys` that `other` has.
    #[must_use]
    pub fn with_foreign_keys_of(mut self, other: &Self) -> Self {
        self.0[FOREIGN_KEYS] = other.0[FOREIGN_KEYS];
        self
    }

    /// Whether `PRAGMA query_only` is on.
    pub fn is_query_only(&self) -> bool {
        (self.iter()).any(|it| it.name() == "query_only" && it.value != 0)
    }

    /// The same with this choice about foreign keys.
    #[must_use]
    pub fn with_foreign_keys(mut self, choice: Option<bool>) -> Self {
        self.0[FOREIGN_KEYS] = choice.map(u32::from);
        self
    }

    /// Removes the settings that end with a transaction.
    pub fn forget_transient(&mut self) {
        self.0[DEFER_FOREIGN_KEYS] = None;
    }

    /// The settings that matter on a read-only connection.
    pub fn for_reads(mut self) -> Self {
        for (value, pragma) in self.0.iter_mut().zip(&PRAGMAS) {
            value.take_if(|_| !pragma.affects_reads);
        }
        self
    }

    /// Whether any setting but `foreign_keys` differs from its default.
    pub fn differs_from_defaults(&self) -> bool {
        Self::NONE.changes_to(self).next().is_some()
    }

    /// The PRAGMAs that turn a connection with these settings into one with `wanted`. Foreign keys
    /// are left out, because the session switches them before each statement.
    pub fn changes_to(&self, wanted: &Self) -> impl Iterator<Item = Setting> {
        let indexes = (0..PRAGMAS.len()).filter(|index| *index != FOREIGN_KEYS);
        indexes.filter_map(|index| {
            let [current, value] =
                [self.0[index], wanted.0[index]].map(|at| at.unwrap_or(PRAGMAS[index].initial));
            (current != value).then_some(Setting { index, value })
        })
    }
}

/// SQLite treats every other word as false, and also numbers beyond 31 bits.
fn is_true(word: &str) -> bool {
    let (digits, radix) = digits(word);
    let end = digits.find(|character: char| !character.is_digit(radix));
    let leading = i32::from_str_radix(&digits[..end.unwrap_or(digits.len())], radix);
    let mut words = ["on", "yes", "true"].iter();
    leading.is_ok_and(|number| number != 0) || words.any(|known| known.eq_ignore_ascii_case(word))
}

/// The value of a decimal or hexadecimal argument, unless it is negative.
pub fn number(word: &str) -> Option<u64> {
    let (digits, radix) = digits(word);
    u64::try_from(i64::from_str_radix(digits, radix).ok()?).ok()
}

fn digits(word: &str) -> (&str, u32) {
    let hexadecimal = word.strip_prefix("0x").or_else(|| word.strip_prefix("0X"));
    hexadecimal.map_or((word, 10), |digits| (digits, 16))
}

/// The index of an encoding in [`ENCODINGS`].
fn encoding(name: &str) -> Option<u32> {
    match name
        .to_ascii_lowercase()
        .replacen("utf-", "utf", 1)
        .as_str()
    {
        "utf8" => Some(0),
        "utf16le" => Some(1),
        "utf16be" => Some(2),
        "utf16" => Some(1 + u32::from(cfg!(target_endian = "big"))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;

    fn holds(connection: &Connection, setting: Setting) -> bool {
        let sql = format!("SELECT {}", setting.test());
        connection.query_row(&sql, [], |row| row.get(0)).unwrap()
    }

    fn after(sql: &str) -> Connection {
        let connection = Connection::open_in_memory().unwrap();
        // An unsupported encoding is an error.
        drop(connection.query_row(sql, [], |_| Ok(())));
        connection
    }

    #[test]
    fn values_are_interpreted_as_by_sqlite() {
        let values = "on OFF yes no True false fast full onn 0 1 2 256 -1 0x10 0x0 1.5 0.5 1e3 \
                      3000000000 5000000000 utf8 UTF-16 utf-16BE";
        for (index, pragma) in PRAGMAS.iter().enumerate().take(DEFER_FOREIGN_KEYS) {
            let value = pragma.initial;
            let initial = Setting { index, value };
            for value in values.split_whitespace() {
                let sql = format!("PRAGMA {} = '{value}'", pragma.name);
                let setting = Setting::parse(None, pragma.name, value).unwrap_or(initial);
                assert!(holds(&after(&sql), setting), "{sql}");
                assert!(holds(&after(&setting.statement()), setting), "{sql}");
            }
        }
    }
}
