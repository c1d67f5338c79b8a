//! Files into tables. How their cells are read is tested beside the code.

use std::fmt::Write as _;

use ringlite_tests::nodes::wait_until;
use rustix::process::Signal;

use super::terminal::Terminal;
use super::{Desk, assert_told, process};

#[test]
fn what_is_printed_is_imported_again() {
    let desk = Desk::new();
    let script = "CREATE TABLE t (i INTEGER, r REAL, t TEXT, b BLOB);
        INSERT INTO t VALUES (-9223372036854775808, 0.1 + 0.2, ' a,\"b\"\r\n\tc ', x'00ff'),
            (NULL, 9e999, '', NULL), (1, 1e-300, NULL, x''), (2, 3.0, '007', 'text');";
    desk.script(script).succeeded();
    for (format, columns) in [("csv", "*"), ("tsv", "*"), ("ndjson", "i, t")] {
        let same = format!(
            "$R shell $A 'CREATE TABLE {format} (i INTEGER, r REAL, t TEXT, b BLOB)'
             $R shell $A --format {format} 'SELECT {columns} FROM t' | $R import $A - {format}
             cmp <($R shell $A 'SELECT {columns} FROM t') \
                 <($R shell $A 'SELECT {columns} FROM {format}')"
        );
        let told = desk.run(&same).succeeded();
        assert_eq!(told, format!("4 rows imported into {format}\n"));
    }
    desk.write("nul.csv", "a\nb\\0000\0c\n");
    let stored = desk.script(".import nul.csv nul\nSELECT hex(a) FROM nul");
    assert_eq!(stored.succeeded(), "625C303030300063\n");
}

#[test]
fn a_table_takes_columns_by_their_names_or_by_their_places() {
    let desk = Desk::new();
    desk.write("named.csv", "Zip,First Name\n007,\n");
    desk.write("placed.csv", "2,Bo,1.50\n");
    desk.write("foreign.csv", "Nummer,Vorname,PLZ\n3,Cy,x\n");
    desk.write("more.csv", "id,first_name,pet\n4,Di,Rex\n");
    let table = "CREATE TABLE p (id INTEGER PRIMARY KEY, first_name TEXT NOT NULL, zip TEXT)";
    desk.script(table).succeeded();
    assert_told(
        &desk.script(".import foreign.csv p"),
        &["\"Nummer\" is not a valid number", "--omit 1"],
    );
    assert_told(&desk.script(".import more.csv p"), &["--type pet=skip"]);
    let script = ".import --csv named.csv p\n.import placed.csv p\n.import --skip 1 foreign.csv p\n\
        .import more.csv p --type pet=skip\n.nullvalue NULL\nSELECT * FROM p";
    let expected = "1||007\n2|Bo|1.50\n3|Cy|x\n4|Di|NULL\n";
    assert_eq!(desk.script(script).succeeded(), expected);
}

#[test]
fn declared_types_decide_how_cells_are_read() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (amount DECIMAL(10,2), active BOOLEAN, at DATETIME)")
        .succeeded();
    let import = |rows: &str| {
        desk.write("t.csv", format!("amount;active;at\n{rows}"));
        desk.script("DELETE FROM t;\n.import t.csv t\nSELECT * FROM t")
    };
    let stored = import("1.250;TRUE;31.01.2024\n12,30;no;2024-02-01 10:00\n").succeeded();
    assert_eq!(stored, "1250|1|2024-01-31\n12.3|0|2024-02-01 10:00\n");
    assert_eq!(import("1;0;1700000000\n").succeeded(), "1|0|1700000000\n");
    for (rows, kind) in [
        ("1;1;\n-;1;\n-;1;\n", "number"),
        ("12345678901234567891;1;\n", "number"),
        ("1;maybe;\n", "boolean"),
        ("1;1;next week\n", "date"),
    ] {
        assert_told(&import(rows), &[&format!("is not a valid {kind}")]);
    }
}

#[test]
fn rows_may_point_to_later_ones_and_dates_are_not_changed_unasked() {
    let desk = Desk::new();
    let rows = (1..=3000).map(|id| format!("{id},{},31.01.2024\n", id % 3000 + 1));
    desk.write(
        "t.csv",
        format!("id,boss,since\n{}", rows.collect::<String>()),
    );
    let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, boss REFERENCES t, since TEXT)";
    desk.script(table).succeeded();
    assert_told(&desk.script(".import t.csv t"), &["--type since=date"]);
    let script = "PRAGMA foreign_keys = ON;\n.import t.csv t --type since=date\n\
        SELECT count(*), max(since) FROM t";
    assert_eq!(desk.script(script).succeeded(), "3000|2024-01-31\n");
}

fn numbers(count: usize) -> String {
    (1..=count).fold("id\n".to_owned(), |mut file, id| {
        writeln!(file, "{id}").unwrap();
        file
    })
}

#[test]
fn a_row_that_is_refused_leaves_nothing_but_whole_batches() {
    let desk = Desk::new();
    desk.write("t.csv", numbers(5000));
    let count = || desk.script("SELECT count(*) FROM t").succeeded();
    desk.script("CREATE TABLE t (id UNIQUE); INSERT INTO t VALUES (4500)")
        .succeeded();
    assert_told(
        &desk.run("$R import $A t.csv"),
        &["line 4501: UNIQUE", "Nothing was imported"],
    );
    assert_eq!(count(), "1\n");
    let within = "BEGIN; DELETE FROM t;\n.import t.csv t\nSELECT count(*) FROM t; ROLLBACK";
    assert_eq!(desk.script(within).succeeded(), "5000\n");
    let batches = desk.run("$R import $A t.csv --batch 2000");
    assert_told(&batches, &["4000 rows", "--after 4001"]);
    assert_eq!(count(), "4001\n");
    desk.run("$R import $A t.csv --batch 2000 --after 4001 --omit 4501")
        .succeeded();
    assert_eq!(count(), "5000\n");
}

#[test]
fn ctrl_c_cancels_the_running_statement_and_leaves_nothing_half_done() {
    let desk = Desk::new();
    desk.write("t.csv", numbers(10_000));
    let rows: String = (1..=10_000).fold(String::new(), |rows, id| {
        rows + &format!("INSERT INTO t VALUES ({id});\n")
    });
    desk.write("t.sql", format!("BEGIN;\n{rows}COMMIT;\n"));
    let endless_row = "CREATE TABLE t (id);
        CREATE VIEW endless AS
            WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n;
        CREATE TRIGGER hang AFTER INSERT ON t WHEN new.id = 9000
            BEGIN SELECT max(i) FROM endless; END";
    desk.script(endless_row).succeeded();
    let interrupt = |terminal: &Terminal| {
        wait_until("a statement that has run for 1 s", || {
            let status = desk.node.client().unwrap().status().unwrap();
            (status["long_work"][0]["seconds"].as_u64() >= Some(1))
                .then_some(())
                .ok_or(status["long_work"].to_string())
        });
        process::signal(terminal.process(), Signal::INT);
    };

    let mut shell = Terminal::start(desk.command("exec $R shell $A"));
    for command in [".import t.csv t", ".read t.sql"] {
        shell.press(&format!("{command}\r"));
        shell.wait_for(|line| !line.starts_with("main.db>"));
        interrupt(&shell);
        shell.wait_for(|line| line == "main.db> ");
        let counted = shell.enter("SELECT 'none' FROM (SELECT count(*) AS n FROM t) WHERE n = 0;");
        assert!(counted.contains("1 row"), "{counted}");
    }
    assert_eq!(shell.text().matches("interrupted").count(), 2);

    let mut import = Terminal::open(desk.command("exec $R import $A t.csv"));
    import.wait_for(|line| line.starts_with("importing"));
    interrupt(&import);
    wait_until("the write lock", || {
        let counted = desk.script("BEGIN IMMEDIATE; SELECT count(*) FROM t; COMMIT");
        (counted.stdout == "0\n")
            .then_some(())
            .ok_or(format!("{counted:?}"))
    });
}

#[test]
fn a_long_script_shows_its_progress() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (id)").succeeded();
    let endless_script = "echo 'BEGIN;'; yes 'INSERT INTO t VALUES (1);'";
    let mut shell =
        Terminal::open(desk.command(&format!("exec $R shell $A < <({endless_script})")));
    shell.wait_for(|line| line.contains("loading"));
}

#[test]
fn the_count_and_the_blamed_line_follow_the_conflict_clause() {
    let desk = Desk::new();
    desk.write("t.csv", "id\n1\n2\n3\n2\n");
    let tables = "CREATE TABLE ignores (id UNIQUE ON CONFLICT IGNORE);
        CREATE TABLE fails (id UNIQUE ON CONFLICT FAIL);
        CREATE TABLE plain (id);
        CREATE VIEW view AS SELECT id FROM plain;
        CREATE TRIGGER r INSTEAD OF INSERT ON view BEGIN INSERT INTO plain VALUES (new.id); END";
    desk.script(tables).succeeded();
    let ignored = desk.run("$R import $A t.csv ignores");
    assert!(ignored.stderr.contains("1 row skipped"), "{ignored:?}");
    assert_eq!(ignored.succeeded(), "3 rows imported into ignores\n");
    assert_told(&desk.run("$R import $A t.csv fails"), &["line 5: UNIQUE"]);
    assert_eq!(desk.script("SELECT count(*) FROM fails").succeeded(), "0\n");
    let through_view = desk.run("$R import $A t.csv view 2>&1");
    assert_eq!(through_view.succeeded(), "4 rows imported into view\n");
}

#[test]
fn a_version_does_not_lose_its_last_zero() {
    let desk = Desk::new();
    for (name, cells) in [("python", "3.9\n3.10"), ("app_version", "1.10\n1.11")] {
        desk.write("v.csv", format!("{name}\n{cells}\n"));
        assert_told(&desk.run("$R import $A v.csv v"), &["may be a version"]);
        let found = desk.run(&format!(
            "$R import $A v.csv {name} --type {name}=text >&2
             $R import $A v.csv {name}_real --type {name}=real >&2
             $R shell $A --format list 'SELECT * FROM {name}'"
        ));
        assert_eq!(found.succeeded(), format!("{cells}\n"));
    }
    for cells in [
        "12.50\n12.5",
        "1.10\n2.25",
        "1.5\n2.0",
        "-1.5\n1.10",
        "1.5\n0.050",
    ] {
        desk.write("p.csv", format!("price\n{cells}\n"));
        let found = desk.run(
            "$R import $A p.csv prices >&2
             $R shell $A --format list 'SELECT DISTINCT typeof(price) FROM prices' \
                'DROP TABLE prices'",
        );
        assert!(found.succeeded().starts_with("real\n"), "{cells}");
    }
}
