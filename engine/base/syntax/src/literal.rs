//! Formats names and values as SQL.

use data_encoding::HEXUPPER;

/// A quoted identifier.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Characters that can stand for CR and NUL in a text that does not contain them.
const PLACEHOLDERS: [&str; 9] = ["~", "^", "|", "`", "#", "$", "%", "&", "@"];

/// An SQL expression for a text with these bytes.
///
/// NUL and CR LF are restored by `replace()`, because SQL ends at a NUL and sqlite3 drops the CR of
/// a CR LF in a script. Unlike a cast from a BLOB, that works in a database of any encoding. Only
/// invalid UTF-8, which a UTF-16 database cannot store, needs the cast.
pub fn text_literal(bytes: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return format!("CAST(X'{}' AS TEXT)", HEXUPPER.encode(bytes));
    };
    let mut escapes = Vec::new();
    if text.contains('\0') || text.contains("\r\n") {
        // Placeholders keep the length, so that a value near the size limit still loads.
        let mut unused = PLACEHOLDERS.into_iter().filter(|at| !text.contains(at));
        escapes = match (unused.next(), unused.next()) {
            (Some(first), Some(second)) => vec![('\r', first), ('\0', second)],
            _ => vec![('\\', r"\b"), ('\r', r"\r"), ('\0', r"\0")],
        };
        escapes.retain(|(character, _)| text.contains(*character));
    }
    let mut escaped = text.replace('\'', "''");
    for (character, escape) in &escapes {
        escaped = escaped.replace(*character, escape);
    }
    let mut sql = format!("{}'{escaped}'", "replace(".repeat(escapes.len()));
    for (character, escape) in escapes.iter().rev() {
        sql += &format!(",'{escape}',char({}))", u32::from(*character));
    }
    sql
}

/// The shortest SQL for a REAL that SQLite reads back as the same bits.
pub fn real_literal(real: f64) -> String {
    match real {
        f64::INFINITY => "9e999".to_owned(),
        f64::NEG_INFINITY => "-9e999".to_owned(),
        _ => format!("{real:?}"),
    }
}

/// SQL that is true if `name` is like one of the patterns, or there are none.
pub fn like_any(name: &str, patterns: &[String]) -> String {
    let like = |pattern: &String| {
        let pattern = text_literal(pattern.as_bytes());
        format!("{name} LIKE {pattern} ESCAPE '\\' OR {name} = {pattern}")
    };
    match patterns {
        [] => "true".to_owned(),
        _ => format!(
            "({})",
            patterns.iter().map(like).collect::<Vec<_>>().join(" OR ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_text_literal_has_its_value_in_every_encoding(
            text in r"([\\rb0'ä~^\r\n\x00]|\r\n|\|`#\$%&@){0,16}",
            encoding in prop::sample::select(&["UTF-8", "UTF-16le", "UTF-16be"][..])
        ) {
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            connection.pragma_update(None, "encoding", encoding).unwrap();
            let sql = format!("SELECT {}", text_literal(text.as_bytes()));
            prop_assert!(!sql.contains("\r\n"));
            prop_assert_eq!(connection.query_row(&sql, [], |row| row.get(0)).ok(), Some(text));
        }
    }
}
