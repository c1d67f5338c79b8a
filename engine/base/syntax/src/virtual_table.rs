//! Parses `CREATE VIRTUAL TABLE` statements to find where a table stores its rows.

use crate::tokens::{tokens, unquoted};

/// A built-in virtual table module that stores rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Module {
    /// FTS3 or FTS4.
    Fts3(Content),
    /// FTS5.
    Fts5(Content),
    /// An R-tree.
    Rtree {
        /// Whether its coordinates are REAL rather than INTEGER.
        has_reals: bool,
    },
}

/// Where a full-text index stores the indexed text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// In its own shadow table.
    Own,
    /// In a table or view of the user.
    External,
    /// Nowhere, or with hidden data: the index cannot be rebuilt from its rows.
    None,
}

/// The tokens of `CREATE VIRTUAL TABLE name USING module (...)` from the module on.
struct Arguments(Vec<String>);

impl Arguments {
    fn of(sql: &str) -> Self {
        let tokens = tokens(sql).skip_while(|token| !token.eq_ignore_ascii_case("USING"));
        let plain = |token| unquoted(token).to_ascii_lowercase();
        Self(tokens.skip(1).map(plain).collect())
    }

    fn module(&self) -> &str {
        self.0.first().map_or("", String::as_str)
    }

    /// The value of an option. FTS5 also accepts a prefix of at least `letters_min` characters.
    fn option(&self, name: &str, letters_min: usize) -> Option<&str> {
        let is_it = |word: &str| match self.module() {
            "fts5" => word.len() >= letters_min && name.starts_with(word),
            module => module == "fts4" && word == name,
        };
        let mut all = self.0.windows(3);
        all.find(|at| is_it(&at[0]) && at[1] == "=")
            .map(|at| at[2].as_str())
    }
}

impl Module {
    /// The module that a statement uses; `None` for any other module.
    pub fn of(sql: &str) -> Option<Self> {
        let arguments = Arguments::of(sql);
        let content = match arguments.option("content", 1) {
            _ if arguments.option("locale", 1) == Some("1") => Content::None,
            Some("" | "," | ")") => Content::None,
            Some(_) => Content::External,
            None => Content::Own,
        };
        match arguments.module() {
            "fts3" | "fts4" => Some(Self::Fts3(content)),
            "fts5" => Some(Self::Fts5(content)),
            "rtree" => Some(Self::Rtree { has_reals: true }),
            "rtree_i32" => Some(Self::Rtree { has_reals: false }),
            _ => None,
        }
    }

    /// Where its rows are.
    pub fn content(self) -> Content {
        match self {
            Self::Fts3(content) | Self::Fts5(content) => content,
            Self::Rtree { .. } => Content::Own,
        }
    }

    /// A name for its rowid that no column can hide.
    pub fn rowid(self) -> &'static str {
        match self {
            Self::Fts3(_) => "docid",
            _ => "rowid",
        }
    }
}

/// The names of a virtual table's shadow tables. Other tables with the same prefix belong to the
/// user.
pub fn shadows(table: &str, sql: &str) -> Vec<String> {
    let arguments = Arguments::of(sql);
    let mut endings = match arguments.module() {
        "fts3" => vec!["content", "segments", "segdir"],
        "fts4" => vec!["content", "segments", "segdir", "docsize", "stat"],
        "fts5" => vec!["content", "data", "idx", "docsize", "config"],
        "rtree" | "rtree_i32" => vec!["rowid", "node", "parent"],
        _ => Vec::new(),
    };
    endings.retain(|ending| match *ending {
        "content" => arguments.option("content", 1).is_none(),
        "docsize" => {
            arguments.option("columnsize", 3) != Some("0")
                && arguments.option("matchinfo", 1).is_none()
        }
        _ => true,
    });
    endings
        .iter()
        .map(|ending| format!("{table}_{ending}"))
        .collect()
}

/// Whether the module is not one of SQLite's own, so that its shadow tables are unknown.
pub(crate) fn is_of_extension(sql: &str) -> bool {
    let without_storage = ["fts5vocab", "fts4aux", "fts3tokenize", "dbstat"];
    Module::of(sql).is_none() && !without_storage.contains(&Arguments::of(sql).module())
}

/// A LIKE pattern for the names that shadow tables of this table can have.
pub fn shadow_pattern(table: &str) -> String {
    let escaped = table
        .replace('\\', "\\\\")
        .replace('%', "\\%")
        .replace('_', "\\_");
    format!("{escaped}\\_%")
}

/// The `docsize` table of a full-text index, which has one row for each indexed row.
pub fn sizes(table: &str, sql: &str) -> Option<String> {
    shadows(table, sql)
        .into_iter()
        .find(|name| name.ends_with("_docsize"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_module_and_its_content_are_found() {
        for (rest, module) in [
            (
                "housing USING \"fts5\" (b)",
                Some(Module::Fts5(Content::Own)),
            ),
            (
                "\"using\" using FTS5(content)",
                Some(Module::Fts5(Content::Own)),
            ),
            (
                "a USING fts5(b, content = '')",
                Some(Module::Fts5(Content::None)),
            ),
            (
                "a USING fts4(content=, b)",
                Some(Module::Fts3(Content::None)),
            ),
            (
                "a USING fts5(b, content=t)",
                Some(Module::Fts5(Content::External)),
            ),
            (
                "a USING rtree(i, x, y)",
                Some(Module::Rtree { has_reals: true }),
            ),
            ("a USING fts5vocab(b, 'row')", None),
        ] {
            assert_eq!(Module::of(&format!("CREATE VIRTUAL TABLE {rest}")), module);
        }
    }
}
