use ringlite_types::ColumnKind;

use super::*;

fn columns(names: &[&str]) -> Vec<Column> {
    let column = |name: &&str| Column {
        name: (*name).to_owned(),
        kind: ColumnKind::Plain,
        declared_type: None,
    };
    names.iter().map(column).collect()
}

fn batch(names: &[&str], rows: Vec<Vec<Value>>, complete: bool) -> RowBatch {
    RowBatch {
        columns: columns(names).into(),
        rows,
        complete,
    }
}

fn printed(style: impl Into<Style>, batches: &[RowBatch]) -> String {
    let mut out = Vec::new();
    let style = style.into();
    let mut printer = ResultPrinter::new(&mut out, &style);
    for batch in batches {
        printer.print(batch).unwrap();
    }
    String::from_utf8(out).unwrap()
}

fn each_type() -> Vec<Value> {
    vec![
        Value::Null,
        Value::Integer(i64::MIN),
        Value::Real(1.0),
        Value::Text("a \"b\",\n\u{1b}c".into()),
        Value::Blob(vec![0, 0xab]),
    ]
}

const NAMES: [&str; 5] = ["n", "i", "r", "t", "b"];

#[test]
fn json_is_one_array_over_all_batches() {
    let batches = [
        batch(
            &["a"],
            vec![vec![Value::Integer(1)], vec![Value::Integer(2)]],
            false,
        ),
        batch(&["a"], vec![], false),
        batch(&["a"], vec![vec![Value::Integer(3)]], true),
    ];
    assert_eq!(
        printed(Format::Json, &batches),
        "[{\"a\":1},\n{\"a\":2},\n{\"a\":3}]\n"
    );
    assert_eq!(
        printed(Format::Json, &[batch(&["a"], vec![], true)]),
        "[]\n"
    );
}

#[test]
fn json_of_each_type_can_be_read() {
    let text = printed(Format::Json, &[batch(&NAMES, vec![each_type()], true)]);
    let read: serde_json::Value = serde_json::from_str(&text).unwrap();
    let expected = serde_json::json!([{
        "n": null, "i": i64::MIN, "r": 1.0, "t": "a \"b\",\n\u{1b}c", "b": "x'00ab'",
    }]);
    assert_eq!(read, expected);
    assert!(
        text.starts_with(r#"[{"n":null,"i":-9223372036854775808,"r":1.0,"#),
        "{text}"
    );
}

#[test]
fn json_has_no_infinity() {
    let rows = vec![
        vec![Value::Real(f64::INFINITY)],
        vec![Value::Real(f64::NEG_INFINITY)],
    ];
    let text = printed(Format::Json, &[batch(&["a"], rows, true)]);
    assert_eq!(text, "[{\"a\":\"inf\"},\n{\"a\":\"-inf\"}]\n");
}

#[test]
fn columns_of_one_name_lose_nothing() {
    let check = |names: &[&str], expected: &[&str]| {
        assert_eq!(unique_names(&columns(names)), expected);
    };
    check(&["a", "b"], &["a", "b"]);
    check(&["a", "a", "a"], &["a", "a_2", "a_3"]);
    check(&["a", "a", "a_2"], &["a", "a_3", "a_2"]);
    check(&["a_2", "a", "a"], &["a_2", "a", "a_3"]);
    check(&["", ""], &["", "_2"]);
}

#[test]
fn csv_quotes_what_needs_it() {
    let text = printed(Format::Csv, &[batch(&NAMES, vec![each_type()], true)]);
    let expected = "n,i,r,t,b\n,-9223372036854775808,1.0,\"a \"\"b\"\",\n\u{1b}c\",x'00ab'\n";
    assert_eq!(text, expected);
    let mut reader = csv::Reader::from_reader(text.as_bytes());
    let record = reader.records().next().unwrap().unwrap();
    assert_eq!(&record[3], "a \"b\",\n\u{1b}c");
}

#[test]
fn csv_has_its_header_once() {
    let part = |complete| batch(&["a"], vec![vec![Value::Integer(1)]], complete);
    assert_eq!(
        printed(Format::Csv, &[part(false), part(true)]),
        "a\n1\n1\n"
    );
}

#[test]
fn a_table_shows_null_and_disarms_control_characters() {
    let text = printed(Format::Table, &[batch(&NAMES, vec![each_type()], true)]);
    for shown in ["NULL", "-9223372036854775808", "1.0", "\\u{1b}c", "x'00ab'"] {
        assert!(text.contains(shown), "{shown} in\n{text}");
    }
    assert!(!text.contains('\u{1b}'));
}

#[test]
fn a_long_table_is_drawn_in_parts() {
    let rows = vec![vec![Value::Integer(1)]; TABLE_ROWS_MAX + 1];
    let text = printed(Format::Table, &[batch(&["name"], rows, true)]);
    assert_eq!(text.matches("name").count(), 2);
    let empty = printed(Format::Table, &[batch(&["name"], vec![], true)]);
    assert_eq!(empty.matches("name").count(), 1);
}

/// Their values were cut into columns of single letters.
#[test]
fn rows_that_are_too_wide_are_drawn_one_by_one() {
    let drawn = |columns: usize| {
        let names: Vec<_> = (0..columns)
            .map(|number| format!("name_{number}"))
            .collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let rows = vec![vec![Value::Integer(123_456_789); columns]; 2];
        let mut out = Vec::new();
        let style = Format::Table.into();
        let mut printer = ResultPrinter::new(&mut out, &style);
        printer.terminal_columns = Some(80);
        printer.print(&batch(&names, rows, true)).unwrap();
        String::from_utf8(out).unwrap()
    };
    for columns in [6, 7, 30] {
        let text = drawn(columns);
        assert_eq!(text.matches("123456789").count(), 2 * columns, "{text}");
        assert_eq!(text.contains("row 2"), columns > 6, "{text}");
    }
}

#[test]
fn a_result_without_columns_prints_nothing() {
    for &format in <Format as clap::ValueEnum>::value_variants() {
        assert_eq!(printed(format, &[batch(&[], vec![], true)]), "");
    }
}

fn hard_values() -> RowBatch {
    let texts = ["=1+1", "", " a|b ", "<i>&'\r\n\t*"].map(|text| Value::Text(text.into()));
    let others = [
        Value::Null,
        Value::Real(f64::NEG_INFINITY),
        Value::Blob(vec![1]),
    ];
    let row = texts.into_iter().chain(others).collect();
    batch(&["a", "b", "c", "d", "e", "f", "g\"<"], vec![row], true)
}

#[test]
fn each_format_keeps_text_as_text() {
    for (format, expected) in [
        (
            Format::Tsv,
            "a\tb\tc\td\te\tf\t\"g\"\"<\"\n\
             =1+1\t\"\"\t\" a|b \"\t\"<i>&'\r\n\t*\"\t\t-inf\tx'01'\n",
        ),
        (
            Format::Ndjson,
            "{\"a\":\"=1+1\",\"b\":\"\",\"c\":\" a|b \",\"d\":\"<i>&'\\r\\n\\t*\",\"e\":null,\
             \"f\":\"-inf\",\"g\\\"<\":\"x'01'\"}\n",
        ),
        (
            Format::Markdown,
            "| a | b | c | d | e | f | g\"\\< |\n|---|---|---|---|---|---|---|\n\
             | =1+1 |  |  a\\|b  | \\<i\\>\\&'\\\\r<br>\\\\t\\* |  | -inf | x'01' |\n",
        ),
        (
            Format::Line,
            "  a = =1+1\n  b = \n  c =  a|b \n  d = <i>&'\\r\n      \\t*\n  e = \n  \
             f = -inf\ng\"< = x'01'\n",
        ),
        (
            Format::Html,
            "<table>\n<tr><th>a</th><th>b</th><th>c</th><th>d</th><th>e</th><th>f</th>\
             <th>g&quot;&lt;</th></tr>\n<tr><td>=1+1</td><td></td><td> a|b </td>\
             <td>&lt;i&gt;&amp;&#39;&#13;\n\t*</td><td></td><td>-inf</td>\
             <td>x&#39;01&#39;</td></tr>\n</table>\n",
        ),
        (Format::List, "=1+1|| a|b |<i>&'\r\n\t*||-inf|x'01'\n"),
    ] {
        assert_eq!(printed(format, &[hard_values()]), expected, "{format:?}");
    }
}

#[test]
fn inserts_give_the_same_values() {
    let connection = rusqlite::Connection::open_in_memory().unwrap();
    let create = "CREATE TABLE \"table\" (a, b, c, d, e, f, \"g\"\"<\");";
    let inserts = printed(Format::Insert, &[hard_values()]);
    connection
        .execute_batch(&format!("{create}{inserts}"))
        .unwrap();
    let values = |row: &rusqlite::Row<'_>| (0..7).map(|at| row.get(at)).collect();
    let back: Vec<Value> = connection
        .query_row("SELECT * FROM \"table\"", [], values)
        .unwrap();
    assert_eq!(back, hard_values().rows[0]);
}

#[test]
fn a_formula_stays_text_if_that_is_asked() {
    let style = Style {
        escapes_formulas: true,
        ..Format::Csv.into()
    };
    let row = vec![Value::Text("-1+A1".into()), Value::Integer(-1)];
    let text = printed(style, &[batch(&["@a", "b"], vec![row], true)]);
    assert_eq!(text, "'@a,b\n'-1+A1,-1\n");
}
