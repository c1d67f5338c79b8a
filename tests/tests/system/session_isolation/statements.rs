//! Generates statements from the templates in `statements.sql`.

use std::fmt;

use fastrand::Rng;
use ringlite::Value;

const TEMPLATES: &str = include_str!("statements.sql");
const SCRIPT_SEPARATOR: &str = ";\n\n";
const WORDS: [&str; 4] = ["tea", "rice", "Rice", "salt"];
/// The length of a text decides which connection runs it.
const PADDING_BYTES: usize = 1100;

#[derive(Clone)]
pub(super) struct Statement {
    /// The text without added comments, from which its kind follows.
    pub(super) template: &'static str,
    pub(super) sql: String,
    pub(super) parameters: Vec<Value>,
}

impl Statement {
    pub(super) fn plain(sql: &'static str) -> Self {
        Self {
            template: sql,
            sql: sql.to_owned(),
            parameters: Vec::new(),
        }
    }

    pub(super) fn starts_with(&self, prefixes: &[&str]) -> bool {
        prefixes.iter().any(|it| self.template.starts_with(it))
    }

    /// The statements of a script, or else the whole text.
    pub(super) fn parts(&self) -> impl Iterator<Item = &str> {
        self.sql.split(SCRIPT_SEPARATOR)
    }

    pub(super) fn is_script(&self) -> bool {
        self.template.contains(";;")
    }

    pub(super) fn is_query(&self) -> bool {
        let is_command = self.template.contains(" = ") || self.template == "PRAGMA optimize";
        self.starts_with(&["SELECT", "EXPLAIN"]) || self.starts_with(&["PRAGMA"]) && !is_command
    }

    pub(super) fn is_setting(&self) -> bool {
        let is_stored = self.starts_with(&["PRAGMA user_version"]);
        self.starts_with(&["PRAGMA"]) && self.template.contains(" = ") && !is_stored
    }

    /// Over Hrana, `PRAGMA foreign_keys` writes a mark.
    pub(super) fn needs_write_lock(&self) -> bool {
        !(self.is_query() || self.is_setting()) || self.starts_with(&["PRAGMA foreign_keys ="])
    }

    pub(super) fn writes_rows(&self) -> bool {
        self.starts_with(&["INSERT", "REPLACE", "UPDATE", "DELETE"]) && !self.is_script()
    }

    pub(super) fn returns_rows(&self) -> bool {
        self.is_query() || self.template.contains("RETURNING")
    }

    /// Whether the text calls a function without arguments.
    pub(super) fn calls(&self, function: &str) -> bool {
        let mut words = self.template.split([' ', '(']);
        words.any(|word| word == function)
    }

    pub(super) fn reads_counters(&self) -> bool {
        let functions = ["changes", "total_changes", "last_insert_rowid"];
        functions.iter().any(|function| self.calls(function))
    }
}

impl fmt::Display for Statement {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sql = self.sql.replace(&" ".repeat(PADDING_BYTES), " padding ");
        if self.parameters.is_empty() {
            write!(out, "{sql:?}")
        } else {
            write!(out, "{sql:?} {:?}", self.parameters)
        }
    }
}

pub(super) struct Generator {
    random: Rng,
    templates: Vec<&'static str>,
}

impl Generator {
    /// Uses only a few topics, so that their statements often meet.
    pub(super) fn new(mut random: Rng) -> Self {
        let mut topics = Vec::from_iter(TEMPLATES.split("\n\n").skip(1));
        random.shuffle(&mut topics[1..]);
        topics.truncate(1 + [1, 1, 2, 2, 3, 5][random.usize(..6)]);
        // In SQLite, counters change when a full-text index writes its buffer. Ringlite's `ANALYZE`
        // makes it do so earlier, and keeps them.
        if topics.iter().any(|it| it.contains(" MATCH ")) {
            topics.retain(|it| !it.starts_with("-- Statistics"));
        }
        let templates = topics.into_iter().flat_map(templates_of).collect();
        Self { random, templates }
    }

    /// The next statement that `accepts` allows. It must allow a plain `SELECT`.
    pub(super) fn next(&mut self, accepts: impl Fn(&Statement) -> bool) -> Statement {
        self.next_in_autocommit(|it| accepts(it) && !it.starts_with(&["ATTACH", "DETACH"]))
    }

    /// The same for a session outside a transaction, which can also attach and detach.
    pub(super) fn next_in_autocommit(&mut self, accepts: impl Fn(&Statement) -> bool) -> Statement {
        let mut statements = std::iter::repeat_with(|| self.any());
        statements.find(accepts).unwrap()
    }

    fn any(&mut self) -> Statement {
        let random = &mut self.random;
        let mut statement = Statement::plain(random.choice(&self.templates).unwrap());
        let may_bind = statement.starts_with(&["SELECT"]) || statement.writes_rows();
        let binds = may_bind && random.u8(..3) > 0;
        let mut sql = statement.template.replace(";;", SCRIPT_SEPARATOR);
        while let Some(start) = sql.find('{') {
            let (number, word) = (random.i64(1..=7), random.choice(WORDS).unwrap());
            let (value, literal) = match &sql[start..start + 3] {
                "{n}" => (Value::Integer(number), number.to_string()),
                "{w}" => (Value::Text(word.to_owned()), format!("'{word}'")),
                _ => (Value::Integer(1), "1".to_owned()),
            };
            sql.replace_range(start..start + 3, if binds { "?" } else { &literal });
            statement.parameters.extend(binds.then_some(value));
        }
        statement.sql = match random.u8(..16) {
            0 => format!("/* COMMIT; */ {sql}"),
            1 => format!("-- SELECT 1;\n{sql};"),
            2 => format!("{sql}; -- the end;"),
            3 => format!("{sql};"),
            4 | 5 => format!("/*{}*/ {sql}", " ".repeat(PADDING_BYTES)),
            _ => sql,
        };
        statement
    }
}

/// The first line of a topic is its title.
fn templates_of(topic: &str) -> Vec<&str> {
    let line_ends = topic.match_indices('\n').map(|(end, _)| end);
    let ends = line_ends.filter(|end| !topic[end + 1..].starts_with(' '));
    let ends = Vec::from_iter(ends.chain([topic.len()]));
    let templates = ends.windows(2).map(|it| topic[it[0]..it[1]].trim());
    templates.filter(|it| !it.is_empty()).collect()
}
