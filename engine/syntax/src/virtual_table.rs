//! What the statement of a virtual table tells about where its rows are.

use crate::tokens::{tokens, unquoted};

/// A module of SQLite that keeps rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Module {
    /// FTS3 or FTS4.
    Fts3(Content),
    Fts5(Content),
    /// With coordinates that are reals, or else integers.
    Rtree {
        has_reals: bool,
    },
}

/// Where the texts of a full-text index are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Own,
    /// In a table or view of the user.
    External,
    /// Nowhere, or with what no row shows: the index cannot be made from rows.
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

    /// FTS5 takes the start of a name for it, which has `letters_min` if no earlier one has them.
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
    /// That of a statement; `None` for any other module.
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

    /// The name by which its rowid is sure to be reached.
    pub fn rowid(self) -> &'static str {
        match self {
            Self::Fts3(_) => "docid",
            _ => "rowid",
        }
    }
}

/// The names of the plain tables that the statement of a virtual one makes. Others that are named
/// like them are the user's.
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

/// The table of an index that has a row for each row that it knows, if it has one.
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
