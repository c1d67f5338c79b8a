//! Commands that new users try first.

use ringlite_tests::nodes::{Nodes, wait_until};

use super::terminal::Terminal;
use super::{Desk, PROGRAM, assert_told};

#[test]
fn a_new_database_is_reported_once() {
    let desk = Desk::new();
    desk.write("t.csv", "a\nb\n");
    for (line, note) in [
        ("$R shell $A .tables", ""),
        (
            "$R shell $A --db ap .tables",
            "created the new database ap\n",
        ),
        ("$R shell $A --db ap .tables", ""),
        (
            "$R import $A t.csv --db apq",
            "created the new database apq\n",
        ),
    ] {
        let finished = desk.run(line);
        assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), note));
    }
}

#[test]
fn lines_that_arrive_together_all_run() {
    let desk = Desk::new();
    let mut shell = Terminal::start(desk.command("exec $R shell $A"));
    shell.enter("SELECT 1;");
    shell.press("SELECT 2;\rSELECT 40 + 2;\r-- next");
    shell.wait_for(|line| line.ends_with("-- next"));
    assert!(shell.text().contains("42"), "{}", shell.text());
}

#[test]
fn a_rejected_statement_at_a_weak_level_begins_no_transaction() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    let mut shell = Terminal::start(desk.command("exec $R shell $A --level leader"));
    shell.enter("PRAGMA foreign_keys = ON;");
    shell.enter("SELECT missing;");
    assert!(shell.enter("SELECT 40 + 2;").contains("42"));
    assert!(!shell.text().contains("*>"), "{}", shell.text());
}

#[test]
fn a_line_that_is_typed_before_its_transaction_fails_does_not_autocommit() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    let mut shell = Terminal::start(desk.command("exec $R shell $A"));
    shell.enter("BEGIN IMMEDIATE;");
    let endless = "WITH RECURSIVE n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n";
    shell.press(&format!(
        "INSERT INTO t {endless};\rINSERT INTO t VALUES (0);\r"
    ));
    wait_until("the statement", || {
        let work = desk.node.client().unwrap().status().unwrap()["long_work"].take();
        work.get(0).map(drop).ok_or_else(|| work.to_string())
    });
    // The terminal echoes the second line once it has taken the first.
    shell.press("INSERT INTO t VALUES (1);\r-- next");
    shell.wait_for(|line| line == "-- next");
    desk.run("$R cluster cancel $A main.db").succeeded();
    shell.wait_for(|line| line.starts_with("main.db>"));
    assert!(shell.text().contains("have not run"), "{}", shell.text());
    assert!(shell.enter("SELECT * FROM t;").contains("0 rows"));
}

#[test]
fn the_rest_of_a_long_paste_does_not_autocommit() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a UNIQUE)").succeeded();
    let mut shell = Terminal::start(desk.command("exec $R shell $A"));
    let mut paste = "BEGIN;\rINSERT OR ROLLBACK INTO t VALUES (1), (1);\r".to_owned();
    // That is more than the editor and the terminal can hold.
    paste += &"INSERT INTO t VALUES (NULL);\r".repeat(1_500);
    shell.press(&paste);
    shell.wait_for_text("have not run");
    shell.wait_for(|line| line == "main.db> ");
    assert_eq!(desk.script("SELECT count(*) FROM t").succeeded(), "0\n");
}

#[test]
fn a_file_is_not_loaded_into_a_permanent_table_in_place_of_a_lost_temporary_one() {
    let desk = Desk::new();
    desk.write("rows.sql", "INSERT INTO t VALUES (1);\n".repeat(50));
    desk.write("rows.csv", "a\n1\n");
    let mut nodes = Nodes::start(PROGRAM, desk.directory.path(), &[]);
    let command = format!("exec $R shell {}", nodes.addresses()[0]);
    let mut shell = Terminal::start(desk.command(&command));
    shell.enter("CREATE TABLE t (a);");
    for load in [".read rows.sql", ".import rows.csv t"] {
        shell.enter("CREATE TEMP TABLE t (a);");
        nodes.kill(0);
        nodes.restart(0);
        shell.enter("SELECT 1;");
        let printed = shell.enter(load);
        assert!(printed.contains(".reset"), "{printed}");
        shell.enter(".reset");
        assert!(shell.enter("SELECT * FROM main.t;").contains("0 rows"));
    }
}

#[test]
fn check_takes_a_directory_that_serve_would_create() {
    let desk = Desk::new();
    assert!(
        desk.run("$R check new/data")
            .succeeded()
            .contains("durable write")
    );
    assert!(!desk.path("new").exists());
    assert_told(&desk.run("touch file; $R check file/data"), &["file/data"]);
}

#[test]
fn a_backup_goes_to_standard_output_unless_that_is_a_terminal() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    desk.run("$R backup $A main.db copy.db; $R backup $A main.db - | cmp - copy.db")
        .succeeded();
    assert!(!desk.path("-").exists());
    assert_told(
        &desk.run("$R backup $A main.db - >/dev/full"),
        &["standard output"],
    );
    assert_told(&desk.run("$R backup $A missing -"), &["missing"]);
    let mut terminal = Terminal::start(desk.command("PS1='$ ' exec sh -i"));
    let shown = terminal.enter("$R backup $A main.db -");
    assert!(shown.contains("it is a terminal"), "{shown}");
}

#[test]
fn a_rejected_restore_from_a_pipe_names_standard_input() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    desk.run("$R backup $A main.db copy.db").succeeded();
    for source in ["true", "head -c 6000 copy.db"] {
        let finished = desk.run(&format!("{source} | $R restore $A other -"));
        assert_told(&finished, &["standard input cannot be restored"]);
    }
}

#[test]
fn stored_escape_sequences_do_not_reach_a_terminal() {
    let desk = Desk::new();
    let name = "a\u{1b}[1m\u{9b}";
    desk.script(&format!(
        "CREATE TABLE \"{name}\" (x UNIQUE); CREATE TABLE t (x); INSERT INTO t VALUES ('{name}');
         CREATE TRIGGER r BEFORE INSERT ON t BEGIN SELECT RAISE(ABORT, '{name}'); END"
    ))
    .succeeded();
    let mut terminal = Terminal::start(desk.command("exec $R shell $A"));
    let mut assert_escaped = |setting: &str, line: &str| {
        terminal.enter(setting);
        let shown = terminal.enter(line);
        assert!(shown.contains("\\u{9b}"), "{setting}: {shown}");
    };
    for line in [
        ".tables",
        ".indexes",
        ".schema",
        ".dump",
        "INSERT INTO t VALUES (1);",
    ] {
        assert_escaped(".timer off", line);
    }
    for mode in ["csv", "list", "json", "insert", "html", "line"] {
        assert_escaped(&format!(".mode {mode}"), "SELECT x FROM t;");
    }
    assert_eq!(
        desk.script("SELECT x FROM t").succeeded(),
        format!("{name}\n")
    );
}
