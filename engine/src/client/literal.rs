//! Names and values as SQL writes them.

use data_encoding::HEXUPPER;

/// A name, in quotes.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// SQL for a text with these bytes, in a database of UTF-8.
///
/// Three kinds do not stand between quotes. SQL ends at a NUL, sqlite3 takes the CR of a CR LF away
/// when it reads a script, and an editor changes what is no UTF-8.
pub(crate) fn text_literal(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') && !text.contains("\r\n") => {
            format!("'{}'", text.replace('\'', "''"))
        }
        _ => format!("CAST(X'{}' AS TEXT)", HEXUPPER.encode(bytes)),
    }
}

/// The shortest SQL for a REAL that SQLite reads back as the same bits.
pub(crate) fn real_literal(real: f64) -> String {
    match real {
        f64::INFINITY => "9e999".to_owned(),
        f64::NEG_INFINITY => "-9e999".to_owned(),
        _ => format!("{real:?}"),
    }
}

/// SQL that is true if `name` is like one of the patterns, or there are none.
pub(crate) fn like_any(name: &str, patterns: &[String]) -> String {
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
