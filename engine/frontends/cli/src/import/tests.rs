//! Variants of a file either import the same rows, or fail with a message that names the option
//! needed.

use proptest::prelude::*;

use super::*;
use crate::shell::words;

const CLEAN: &str = "id,zip,name,price,day\n\
    1,01234,Müller,1234.5,2024-02-01\n\
    2,10115,\"Zoë, \"\"Z\"\"\",-12.75,2024-11-03\n\
    3,80331,,0.125,2023-07-04\n";

fn read_with(file: &[u8], options: &str) -> Result<(Vec<String>, Vec<Vec<Value>>)> {
    let arguments = words::split(&format!("file table {options}")).unwrap();
    read_all(file, &CommandArgs::parse_from(arguments).options)
}

/// The columns, and a line for each row.
fn told(file: &str, options: &str) -> String {
    let (columns, rows) = read_with(file.as_bytes(), options).unwrap();
    let rows: String = rows.iter().map(|row| format!("\n{row:?}")).collect();
    format!("{}{rows}", columns.join(", "))
}

fn changed(changes: &[(&str, &str)]) -> String {
    let change = |file: String, (old, new): &(&str, &str)| {
        assert!(file.contains(old), "{old}");
        file.replace(old, new)
    };
    changes.iter().fold(CLEAN.to_owned(), change)
}

fn semicolons(changes: &[(&str, &str)]) -> String {
    changed(&[&[(",", ";"), ("ë;", "ë,")], changes].concat())
}

fn dates([first, second, third]: [&str; 3]) -> String {
    changed(&[
        ("2024-02-01", first),
        ("2024-11-03", second),
        ("2023-07-04", third),
    ])
}

#[test]
fn the_clean_file_has_its_types() {
    let expected = r#"id INTEGER, zip TEXT, name TEXT, price REAL, day TEXT
[Integer(1), Text("01234"), Text("Müller"), Real(1234.5), Text("2024-02-01")]
[Integer(2), Text("10115"), Text("Zoë, \"Z\""), Real(-12.75), Text("2024-11-03")]
[Integer(3), Text("80331"), Null, Real(0.125), Text("2023-07-04")]"#;
    assert_eq!(told(CLEAN, ""), expected);
}

#[test]
fn what_has_one_meaning_is_read_without_options() {
    let quoted = CLEAN
        .replace("\"Zoë, \"\"Z\"\"\"", "@")
        .replace(',', "\",\"");
    let quoted: String = quoted.lines().map(|line| format!("\"{line}\"\n")).collect();
    for file in [
        format!("\u{feff}{CLEAN}"),
        changed(&[("\n", "\r\n")]),
        changed(&[("\n", "\r")]),
        changed(&[("\n", ",\n")]),
        changed(&[("\n2", "\n \n,,,,\n2")]),
        changed(&[(",", ", "), ("ë,  ", "ë, ")]),
        changed(&[(",", "\t"), ("ë\t", "ë,")]),
        changed(&[("1234.5", "\"1,234.5\""), ("-12.75", "\u{2212}1.275E1")]),
        quoted.replace('@', "Zoë, \"\"Z\"\""),
        format!("sep=;\n{}", semicolons(&[])),
        semicolons(&[(".", ","), ("1234,5", "1.234,5")]),
        semicolons(&[(".", ","), ("1234,5", "1\u{a0}234,5")]),
        format!("Prices,,,,\nExported,today,,,\n,,,,\n{CLEAN}\n\n"),
        dates(["1.2.2024", "03.11.2024", "4.7.2023"]),
        dates(["2024/02/01", "3 Nov 2024", "\"July 4, 2023\""]),
    ] {
        assert_eq!(told(&file, ""), told(CLEAN, ""), "{file}");
    }
}

#[test]
fn a_doubt_names_the_option_that_gives_the_clean_file() {
    for (file, option) in [
        (format!("Prices\n{CLEAN}"), "--skip 1"),
        (format!("Who,,,What,\n{CLEAN}"), "--skip 1"),
        (format!("{CLEAN},,Total,1221.875,\n"), "--omit 5"),
        (format!("{CLEAN}4,10"), "--omit 5"),
        (format!("{CLEAN}4,1,a, b,2,2024-01-01"), "--omit 5"),
        (changed(&[("1234.5", "1234.5 €")]), "--type price=real"),
        (changed(&[("-12.75", "(12.75)")]), "--type price=real"),
        (
            changed(&[
                ("1234.5", "\"1234,5\""),
                ("-12.75", "\"-12,75\""),
                ("0.125", "\"0,125\""),
            ]),
            "--decimal comma",
        ),
        (
            dates(["01/02/2024", "03/11/2024", "04/07/2023"]),
            "--dates dmy",
        ),
        (dates(["01.02.24", "03.11.24", "04.07.23"]), "--dates dmy"),
        (dates(["45323", "45599", "45111"]), "--type day=date"),
    ] {
        let refusal = read_with(file.as_bytes(), "").unwrap_err().to_string();
        assert!(refusal.contains(option), "{file}{refusal}");
        assert_eq!(told(&file, option), told(CLEAN, ""), "{file}");
    }
    let latin = encoding_rs::WINDOWS_1252.encode(CLEAN).0;
    let refusal = read_with(&latin, "").unwrap_err().to_string();
    assert!(refusal.contains("--encoding windows-1252"), "{refusal}");
    let read = read_with(&latin, "--encoding latin-1").unwrap();
    assert_eq!(read, read_with(CLEAN.as_bytes(), "").unwrap());
}

#[test]
fn each_option_decides_what_its_message_says() {
    for (file, named, option, last_row) in [
        (
            "1\n2\n3\nn/a",
            "--no-header",
            "--no-header --null n/a",
            "[Null]",
        ),
        (
            "a b\n1 kg\n2 kg",
            "--type 'a b=text'",
            "--type 'a b=text'",
            "[Text(\"2 kg\")]",
        ),
        (
            "a;b\nx;1.234",
            "--decimal",
            "--decimal comma",
            "[Text(\"x\"), Integer(1234)]",
        ),
        (
            "a;b\n48.137;2,5",
            "--decimal",
            "--type a=text",
            "[Text(\"48.137\"), Real(2.5)]",
        ),
        (
            "a,b,\nc,d,\n,,\ne,f,g\nh,i,",
            "--header",
            "--header",
            r#"[Text("h"), Text("i"), Null]"#,
        ),
        ("a,b\n1,2\n3", "--ragged", "--ragged", "[Integer(3), Null]"),
        (
            "1,x\n2,y",
            "--no-header",
            "--no-header",
            "[Integer(2), Text(\"y\")]",
        ),
        (
            "a\tb\n1\t\"x\" y",
            "--no-quotes",
            "--no-quotes",
            r#"[Integer(1), Text("\"x\" y")]"#,
        ),
        ("a\n\"x\ny", "never closed", "--no-quotes", "[Text(\"y\")]"),
        (
            "a,b\nx,1\nSum,2",
            "--header",
            "--header",
            "[Text(\"Sum\"), Integer(2)]",
        ),
        (
            "a,b\n1,2\n 3 m,",
            "line 3, column \"a\"",
            "--text",
            "[Text(\" 3 m\"), Text(\"\")]",
        ),
    ] {
        let refusal = read_with(file.as_bytes(), "").unwrap_err().to_string();
        assert!(refusal.contains(named), "{file}\n{refusal}");
        assert_eq!(told(file, option).lines().last(), Some(last_row), "{file}");
    }
}

#[test]
fn what_only_looks_like_a_number_stays_text() {
    let file = ",a,A,2020,\n\
        0,+4930123456,192.168.100.200,1,\n\
        1,123456789012345678901,10.100.100.100,2,\n";
    let expected = "column_1 INTEGER, a TEXT, A_2 TEXT, 2020 INTEGER\n";
    assert!(told(file, "").starts_with(expected), "{}", told(file, ""));
    assert!(told("a,b\n\"\",\" \"\n1x,", "--type a=text").contains("[Text(\"\"), Text(\" \")]"));
}

#[test]
fn an_uncertain_column_is_imported_with_a_note() {
    for (file, last_row, noted) in [
        ("a\nNA\n2\n1.50", "Text(\"1.50\")", "--null NA"),
        ("a\n1\n2\n3 m\n4 ft", "Text(\"4 ft\")", "different unit"),
        (
            "a\nnever\n31.01.2024",
            "Text(\"31.01.2024\")",
            "is not a date",
        ),
        ("a\n7E10\n12E3", "Text(\"12E3\")", "--type a=real"),
        (
            "a\n1234567\n12345e7",
            "Text(\"12345e7\")",
            "looks like a code",
        ),
        ("a\n0.5\n12E3", "Real(12000.0)", ""),
        ("a\n5\n1e3", "Real(1000.0)", "--type a=text"),
        ("a\n+1\n+49", "Integer(49)", "--type a=text"),
        ("a\tb\n16.012\tx", "Real(16.012)", "--decimal comma"),
        ("a\tb\n0.5\tx\n16.012\tx", "Real(16.012)", ""),
    ] {
        let all = told(file, "");
        assert!(all.lines().last().unwrap().contains(last_row), "{all}");
        let (source, options) = (
            Source::of_bytes(file.as_bytes(), None).unwrap(),
            Options::default(),
        );
        let notes = read(&source, &options, &Target::default())
            .unwrap()
            .notes()
            .concat();
        assert!(
            notes.contains(noted) && notes.is_empty() == noted.is_empty(),
            "{file}: {notes}"
        );
    }
}

#[test]
fn json_lines_may_have_any_line_ends() {
    let file = "{\"a\":1}\n{\"a\":2}\n";
    for end in ["\r", "\r\n"] {
        assert_eq!(told(&file.replace('\n', end), ""), told(file, ""));
        let broken = format!("{file}{{").replace('\n', end);
        let refusal = read_with(broken.as_bytes(), "").unwrap_err().to_string();
        assert!(refusal.contains("line 3"), "{refusal}");
    }
}

#[test]
fn json_keeps_its_types() {
    let file = "{\"b\":1,\"a\":\"01\",\"c\":[1, {}]}\r\n\n\
        {\"B\":2.5,\"d\":123456789012345678901,\"c\":true,\"a\":null}";
    let expected = r#"b REAL, a TEXT, c , d TEXT
[Integer(1), Text("01"), Text("[1, {}]"), Null]
[Real(2.5), Null, Integer(1), Text("123456789012345678901")]"#;
    assert_eq!(told(file, ""), expected);
    for (file, named) in [
        ("[{\"a\":1}]", "jq -c '.[]'"),
        ("{\"a\":1}\n{\"a\":", "line 2 is not a JSON object"),
        ("{\"a\":1,\"A\":2}", "two values"),
    ] {
        let refusal = read_with(file.as_bytes(), "").unwrap_err().to_string();
        assert!(refusal.contains(named), "{refusal}");
    }
}

proptest! {
    #[test]
    fn any_file_is_refused_or_gives_whole_rows(
        file in "([a0-2,;\t\"\r\n .:/e$({}-]|ä|\u{a0}|12|2024|Jan|1/2/2024|\\{\"a\":){0,40}"
    ) {
        assert_all_or_nothing(file.as_bytes());
    }
}
