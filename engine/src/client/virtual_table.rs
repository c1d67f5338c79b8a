//! What the statement of a virtual table tells about where its rows are.

use super::tokens::{tokens, unquoted};

/// A module of SQLite that keeps rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Module {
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
pub(crate) enum Content {
    Own,
    /// In a table or view of the user.
    External,
    /// Nowhere: there is only the index.
    None,
}

impl Module {
    /// That of `CREATE VIRTUAL TABLE name USING module (...)`; `None` for any other module.
    pub(crate) fn of(sql: &str) -> Option<Self> {
        let tokens = tokens(sql).skip_while(|token| !token.eq_ignore_ascii_case("USING"));
        let tokens: Vec<_> = tokens.collect();
        let content = tokens.windows(3).find_map(|option| {
            let is_it = option[0].eq_ignore_ascii_case("content") && option[1] == "=";
            is_it.then(|| match unquoted(option[2]).as_str() {
                "" | "," | ")" => Content::None,
                _ => Content::External,
            })
        });
        let content = content.unwrap_or(Content::Own);
        match unquoted(tokens.get(1)?).to_ascii_lowercase().as_str() {
            // It has no options, and takes them for columns.
            "fts3" => Some(Self::Fts3(Content::Own)),
            "fts4" => Some(Self::Fts3(content)),
            "fts5" => Some(Self::Fts5(content)),
            "rtree" => Some(Self::Rtree { has_reals: true }),
            "rtree_i32" => Some(Self::Rtree { has_reals: false }),
            _ => None,
        }
    }

    /// Where its rows are.
    pub(crate) fn content(self) -> Content {
        match self {
            Self::Fts3(content) | Self::Fts5(content) => content,
            Self::Rtree { .. } => Content::Own,
        }
    }

    /// The names of the plain tables that a virtual one may consist of.
    pub(crate) fn shadows(self, table: &str) -> Vec<String> {
        let endings: &[&str] = match self {
            Self::Fts3(_) => &["content", "segments", "segdir", "docsize", "stat"],
            Self::Fts5(_) => &["content", "data", "idx", "docsize", "config"],
            Self::Rtree { .. } => &["rowid", "node", "parent"],
        };
        // That name may be the one of the user's table.
        let endings = &endings[usize::from(self.content() == Content::External)..];
        let name = |ending| format!("{table}_{ending}");
        endings.iter().map(name).collect()
    }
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
