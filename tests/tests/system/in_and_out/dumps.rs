//! Dumps of sqlite3 into the shell, and ours into sqlite3.

use ringlite_tests::nodes::Nodes;
use rusqlite::{Connection, types::ValueRef};

use super::{Desk, PROGRAM, assert_told, process};

const DATABASE: &str = r#"
    CREATE TABLE "odd ""one" (id INTEGER PRIMARY KEY AUTOINCREMENT, v, twice AS (id * 2) STORED);
    INSERT INTO "odd ""one" (v) VALUES (CAST(x'610D0A62' AS TEXT)), (CAST(x'4DFC6C27' AS TEXT)),
        ('ä;
.quit'), (9e999), (-9e999), (0.1), (x''), (''), (NULL), (-9223372036854775808);
    CREATE TABLE gone (a);
    CREATE VIEW of_gone AS SELECT a FROM gone;
    DROP TABLE gone;
    CREATE VIRTUAL TABLE notes USING fts5(title UNINDEXED, body, tokenize = 'porter');
    INSERT INTO notes (rowid, title, body) VALUES (7, 1.5, 'running dogs'), (9, NULL, 'a dog');
    INSERT INTO notes (notes, rank) VALUES ('rank', 'bm25(0.0, 5.0)');
    CREATE VIRTUAL TABLE terms USING fts5vocab(notes, 'row');
    CREATE VIRTUAL TABLE "old notes" USING fts4(body, languageid="language");
    INSERT INTO "old notes" (docid, body, language) VALUES (3, 'ein Hund', 2);
    CREATE VIRTUAL TABLE plain USING fts3(rowid);
    CREATE TABLE plain_docsize AS SELECT 'of the user';
    CREATE TABLE posts (id INTEGER PRIMARY KEY, body);
    CREATE VIRTUAL TABLE found USING fts5(body, content = posts, content_rowid = id);
    CREATE TRIGGER posted AFTER INSERT ON posts BEGIN
        INSERT INTO found (rowid, body) VALUES (new.id, new.body); END;
    INSERT INTO posts VALUES (5, 'one dog'), (6, 'one cat');
    CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1, y0, y1, +label);
    CREATE VIRTUAL TABLE spans USING rtree_i32(id, first, last);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1500)
        INSERT INTO boxes SELECT -i, i / 7.0, i / 3.0, -1e30, 0.1, 'box ' || i FROM n;
    INSERT INTO spans VALUES (1, -5, 2147483647);
    CREATE INDEX by_body ON posts (body);
    ANALYZE posts;
"#;

const QUESTIONS: [&str; 12] = [
    "SELECT name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_stat*' ORDER BY name",
    r#"SELECT * FROM "odd ""one""#,
    "SELECT * FROM sqlite_sequence",
    "SELECT * FROM sqlite_stat1",
    "SELECT rowid, *, rank FROM notes('dog')",
    "SELECT * FROM terms",
    r#"SELECT docid, body FROM "old notes" WHERE body MATCH 'hund' AND language = 2"#,
    "SELECT rowid, body FROM found('dog')",
    "SELECT * FROM boxes ORDER BY id",
    "SELECT count(*) FROM boxes WHERE x0 > 100",
    "SELECT * FROM spans",
    "PRAGMA integrity_check",
];

/// The answers of a file, with the bytes and the type of each value.
fn answers(desk: &Desk, file: &str) -> Vec<String> {
    let connection = Connection::open(desk.path(file)).unwrap();
    let answer = |sql: &str| {
        let mut statement = connection.prepare(sql).unwrap();
        let columns = statement.column_count();
        let value = |value: ValueRef<'_>| match value {
            ValueRef::Text(text) => format!("'{}'", text.escape_ascii()),
            other => format!("{other:?}"),
        };
        let rows = statement.query_map([], |row| {
            Ok((0..columns)
                .map(|at| value(row.get_ref_unwrap(at)))
                .collect::<String>())
        });
        let rows: Vec<_> = rows.unwrap().map(Result::unwrap).collect();
        assert!(!rows.is_empty(), "{file}: {sql}");
        rows.join("\n")
    };
    QUESTIONS.map(answer).to_vec()
}

#[test]
fn a_database_is_the_same_after_each_way() {
    let desk = Desk::new();
    desk.write("make.sql", DATABASE);
    // VACUUM puts a virtual table behind the tables that it consists of.
    desk.run(
        "sqlite3 -bail first.db < make.sql
         sqlite3 first.db \"VACUUM INTO 'vacuumed.db'\"
         for name in first vacuumed; do
           sqlite3 $name.db .dump | $R shell $A --db $name
           $R backup $A $name $name-loaded.db
         done
         $R shell $A --db first .dump > ours.sql
         sqlite3 -bail back.db < ours.sql
         iconv -f UTF-8 -t UTF-16 ours.sql | $R shell $A --db again
         $R backup $A again again.db
         sqlite3 first.db .dump > theirs.sql
         $R restore $A restored theirs.sql
         $R backup $A restored restored.db",
    )
    .succeeded();
    let unmarked = "iconv -f UTF-8 -t UTF-16LE ours.sql | $R restore $A wide -";
    assert!(desk.run(unmarked).refusal().contains("save it as UTF-8"));
    let expected = answers(&desk, "first.db");
    for name in [
        "first-loaded",
        "vacuumed-loaded",
        "back",
        "again",
        "restored",
    ] {
        assert_eq!(answers(&desk, &format!("{name}.db")), expected, "{name}");
    }
}

#[test]
fn a_database_of_utf16_is_dumped_as_utf8() {
    let desk = Desk::new();
    let dump = desk.run(
        "sqlite3 wide.db \"PRAGMA encoding = 'UTF-16le'; CREATE TABLE t (a, b, c);
           CREATE TABLE u (a); INSERT INTO t VALUES ('ä', 'a' || char(0, 13, 10), 1)\"
         $R restore $A main.db wide.db >/dev/null
         $R shell $A '.dump t'",
    );
    let expected = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t (a, b, c);\n\
        INSERT INTO \"t\" VALUES('ä',replace(replace('a^~\n','^',char(0)),'~',char(13)),1);\n\
        COMMIT;\n";
    assert_eq!(dump.succeeded(), expected);
}

#[test]
fn text_with_nul_or_cr_lf_loads_into_a_database_of_any_encoding() {
    let desk = Desk::new();
    let rows = r"CREATE TABLE t (a); INSERT INTO t VALUES ('ä' || char(0) || 'b'),
        ('a' || char(13, 10)), ('~^|`#$%&@ \r \0 \b \' || char(13, 10, 0))";
    desk.script(rows).succeeded();
    let dump = desk.run("$R shell $A .dump | tee dump.sql").succeeded();
    desk.write("wide.sql", format!("PRAGMA encoding = 'UTF-16be';\n{dump}"));
    desk.run(
        "$R shell $A --db by-shell < wide.sql
         sqlite3 -bail wide.db < wide.sql
         $R restore $A by-sqlite3 wide.db",
    )
    .succeeded();
    for name in ["by-shell", "by-sqlite3"] {
        let shell = |line: &str| desk.run(&format!("$R shell $A --db {name} '{line}'"));
        assert!(shell("PRAGMA encoding").succeeded().contains("UTF-16be"));
        assert_eq!(shell(".dump").succeeded(), dump, "{name}");
    }
}

#[test]
fn what_the_shell_cannot_load_names_the_way_that_can() {
    let desk = Desk::new();
    desk.run(
        "sqlite3 bare.db \"CREATE VIRTUAL TABLE t USING fts5(a, content='');
           INSERT INTO t (rowid, a) VALUES (4, 'dog')\" .dump > bare.sql",
    )
    .succeeded();
    desk.run(
        "sqlite3 part.db \"CREATE TABLE c (a); INSERT INTO c VALUES ('dog'), ('secret dog');
           CREATE VIRTUAL TABLE t USING fts5(a, cont=c);
           INSERT INTO t (rowid, a) VALUES (1, 'dog')\" \
           .dump > part.sql",
    )
    .succeeded();
    desk.write("latin.sql", b"CREATE TABLE t (a DEFAULT '\xfc');");
    let long = "x".repeat(17 << 20);
    desk.write(
        "long.sql",
        format!("BEGIN; CREATE TABLE t AS SELECT '{long}'; COMMIT;"),
    );
    for name in ["bare", "part"] {
        desk.run(&format!("$R shell $A --db {name} < {name}.sql"))
            .succeeded();
        desk.run(&format!("$R restore $A {name}-restored {name}.sql"))
            .succeeded();
    }
    for name in ["latin", "long"] {
        assert_told(
            &desk.run(&format!("$R shell $A < {name}.sql")),
            &["ringlite restore"],
        );
        desk.run(&format!("$R restore $A {name} {name}.sql"))
            .succeeded();
    }
    assert_eq!(desk.script(".tables").succeeded(), "");
    let again = "for name in bare part; do
          $R shell $A --db $name --format list \"SELECT rowid FROM t('dog')\"
          $R shell $A --db $name .dump | sqlite3 $name-back.db
          sqlite3 $name-back.db \"SELECT rowid FROM t('dog')\"
        done";
    assert_eq!(desk.run(again).succeeded(), "4\n4\n1\n1\n");
    desk.write(
        "attaches.sql",
        "CREATE TABLE t (a); ATTACH 'other.db' AS other;",
    );
    assert_told(
        &desk.run("$R restore $A attaches attaches.sql"),
        &["attached"],
    );
}

#[test]
fn a_restored_script_may_vacuum_but_not_into_a_file() {
    let desk = Desk::new();
    desk.write("plain.sql", "CREATE TABLE t (a);\nvacuum;\n");
    desk.run("$R restore $A plain plain.sql").succeeded();
    desk.write(
        "into.sql",
        "CREATE TABLE t (a); VACUUM; VACUUM INTO 'x.db';",
    );
    assert_told(&desk.run("$R restore $A into into.sql"), &["attached"]);
}

#[test]
fn a_dump_that_fails_or_is_cut_off_leaves_nothing() {
    let desk = Desk::new();
    let rows: String = (1..=500)
        .map(|id| format!("INSERT INTO t VALUES({id});\n"))
        .collect();
    let start = format!("BEGIN;\nCREATE TABLE t (id UNIQUE);\n{rows}");
    assert_told(&desk.script(&start), &["ends within a transaction"]);
    let damaged = format!("{start}ROLLBACK; -- due to errors\n");
    assert_told(&desk.script(&damaged), &["corrupt"]);
    desk.write("cut.sql", &start);
    assert_told(&desk.run("$R restore $A cut cut.sql"), &["truncated"]);
    let twice = format!("{start}INSERT INTO t VALUES(77);\nINSERT INTO t VALUES(0);\nCOMMIT;");
    assert_told(
        &desk.script(&twice),
        &["UNIQUE", "in line 503: INSERT INTO t VALUES(77);"],
    );
    assert_eq!(desk.script(".tables").succeeded(), "");
    let whole = format!("{start}SELECT count(*), last_insert_rowid(), changes() FROM t; COMMIT;");
    assert_eq!(desk.script(&whole).succeeded(), "500|500|1\n");
}

#[test]
fn tables_of_extensions_load_again_with_their_rowids() {
    let desk = Desk::new();
    desk.write(
        "make.sql",
        "CREATE TABLE v_chunks (rowid PRIMARY KEY, data);
         INSERT INTO v_chunks (_rowid_, rowid, data) VALUES (7, 7, x'01');
         CREATE TABLE v_info (key PRIMARY KEY, value) WITHOUT ROWID;
         INSERT INTO v_info VALUES ('version', 1);
         PRAGMA writable_schema = ON;
         INSERT INTO sqlite_schema VALUES
             ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING vectors(e)');",
    );
    let dumps = desk.run(
        "sqlite3 -bail first.db < make.sql
         $R restore $A first first.db >&2
         $R shell $A --db first '.dump v' | tee first.sql
         $R shell $A --db piped < first.sql
         $R restore $A restored first.sql >&2
         for name in piped restored; do $R shell $A --db $name .dump | cmp - first.sql; done",
    );
    let dump = dumps.succeeded();
    assert!(
        dump.contains("VALUES(7,7,X'01')") && dump.contains("USING vectors"),
        "{dump}"
    );
}

#[test]
fn adoption_cannot_break_the_schema() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    let adopt =
        |name: &str, sql: &str| format!("PRAGMA adopt_virtual_table = '[{name:?},{sql:?}]';");
    let valid = adopt("v", "CREATE VIRTUAL TABLE v USING m");
    assert_told(&desk.script(&valid), &["write transaction"]);
    for (name, sql) in [
        ("T", "CREATE VIRTUAL TABLE T USING m"),
        ("v", "CREATE VIRTUAL TABLE other USING m"),
        ("v", "CREATE VIRTUAL TABLE v USING"),
        ("v", "CREATE TABLE v (a)"),
        (
            "sqlite_sequence",
            "CREATE VIRTUAL TABLE sqlite_sequence USING m",
        ),
    ] {
        let script = format!("BEGIN IMMEDIATE; {} COMMIT", adopt(name, sql));
        assert_told(&desk.script(&script), &["adopt_virtual_table failed"]);
    }
    let write = format!("BEGIN IMMEDIATE; {valid} DELETE FROM sqlite_schema; COMMIT");
    assert_told(&desk.script(&write), &["may not be modified"]);
    let undone =
        format!("BEGIN IMMEDIATE; {valid}\n.tables\nROLLBACK; CREATE TABLE v (a);\n.tables");
    assert_eq!(desk.script(&undone).succeeded(), "t\nv\nt\nv\n");
}

#[test]
fn a_dump_leaves_the_counters_of_other_tables() {
    let desk = Desk::new();
    let counting = |table: &str, id: u32| {
        format!(
            "CREATE TABLE {table} (id INTEGER PRIMARY KEY AUTOINCREMENT);
             INSERT INTO {table} VALUES (1), ({id}); DELETE FROM {table} WHERE id > 1;"
        )
    };
    desk.script(&counting("old", 50)).succeeded();
    desk.run(&format!(
        "sqlite3 new.db '{}' .dump | $R shell $A",
        counting("new", 9)
    ))
    .succeeded();
    let counters = desk.script("SELECT * FROM sqlite_sequence ORDER BY name");
    assert_eq!(counters.succeeded(), "new|9\nold|50\n");
}

/// `DUMP_ROW_MIB=63` loads the largest row too.
#[test]
fn large_rows_are_dumped_and_loaded() {
    let desk = Desk::new();
    // The tiny WAL of the desk's node ends slow reads, and so does the timeout on a busy machine.
    let nodes = Nodes::start(PROGRAM, desk.directory.path(), &["--read-timeout", "10m"]);
    let bytes = process::size("DUMP_ROW_MIB", 9) << 20;
    let dumped = desk.run(&format!(
        "A={}
         $R shell $A \"CREATE TABLE t AS SELECT randomblob({bytes}) b, hex(zeroblob(999)) q\"
         $R shell $A .dump > first.sql
         $R shell $A --db again < first.sql
         $R shell $A --db again .dump | cmp - first.sql
         $R shell $A --db zeros 'CREATE TABLE t AS SELECT zeroblob(33 << 20) AS b' .dump | wc -c",
        nodes.addresses()[0]
    ));
    assert!(dumped.succeeded().trim().parse::<usize>().unwrap() > 66 << 20);
}

#[test]
fn the_widest_tables_are_dumped() {
    let desk = Desk::new();
    for width in [1999, 2000] {
        let columns: Vec<_> = (0..width).map(|number| format!("c{number}")).collect();
        let values = format!("{}'a',X'62'", "1,".repeat(width - 2));
        let script = format!(
            "CREATE TABLE t{width} ({}); INSERT INTO t{width} VALUES ({values});\n.dump t{width}",
            columns.join(",")
        );
        assert!(desk.script(&script).succeeded().contains(&values));
    }
}

/// Loads `dump.sql` in each way, and returns what a query then finds, or else the error.
fn after_each_way(desk: &Desk, query: &str) -> [String; 3] {
    [
        ("shell", "$R shell $A --db shell < dump.sql"),
        (
            "restored",
            "$R restore $A restored dump.sql --replace >/dev/null",
        ),
        (
            "http",
            "curl -sS --noproxy '*' \"$A/db/load?database=http\" --data-binary @dump.sql | tee out \
             | grep -qv error || { cat out >&2; false; }",
        ),
    ]
    .map(|(name, load)| {
        let found = desk.run(&format!(
            "{load}\n$R shell $A --db {name} --format list \"{query}\""
        ));
        match found.code {
            Some(0) => found.stdout,
            _ => found.stderr,
        }
    })
}

#[test]
fn a_full_text_index_follows_rows_that_a_dump_has_renumbered() {
    let desk = Desk::new();
    desk.run(
        "sqlite3 first.db \"CREATE TABLE c (a);
           INSERT INTO c (rowid, a) VALUES (2, 'cat'), (3, 'dog');
           CREATE VIRTUAL TABLE five USING fts5(a, content = c);
           CREATE VIRTUAL TABLE four USING fts4(a, content=c);
           CREATE VIRTUAL TABLE orphaned USING fts5(a, content = gone);
           INSERT INTO five (five) VALUES ('rebuild'); INSERT INTO four (four) VALUES ('rebuild');
           INSERT INTO orphaned (rowid, a) VALUES (7, 'cat')\" .dump > dump.sql",
    )
    .succeeded();
    let query = "SELECT five.a, four.a, (SELECT rowid FROM orphaned('cat')) \
                 FROM five('cat'), four WHERE four MATCH 'cat'";
    assert_eq!(after_each_way(&desk, query), ["cat|cat|7\n"; 3]);
}

#[test]
fn an_index_whose_rows_keep_their_rowids_is_restored_as_it_is() {
    let desk = Desk::new();
    desk.run(
        "sqlite3 first.db \"CREATE TABLE c (a); INSERT INTO c VALUES ('cats');
           CREATE VIRTUAL TABLE t USING fts5(a, content = c);
           INSERT INTO t (rowid, a) VALUES (1, 'cat')\" .dump > dump.sql",
    )
    .succeeded();
    let found = after_each_way(&desk, "SELECT a FROM t('cat')");
    assert_eq!(found, ["cats\n"; 3]);
}

#[test]
fn an_index_that_differs_from_its_content_is_dumped_as_it_is() {
    let desk = Desk::new();
    let create = "CREATE TABLE c (id INTEGER PRIMARY KEY, a); INSERT INTO c VALUES (4, 'cats');
        CREATE VIRTUAL TABLE five USING fts5(a, content = c, content_rowid = id);
        CREATE VIRTUAL TABLE four USING fts4(a, content=c);
        INSERT INTO five (rowid, a) VALUES (4, 'cat');
        INSERT INTO four (docid, a) VALUES (4, 'cat')";
    desk.script(create).succeeded();
    desk.run("$R shell $A .dump > dump.sql").succeeded();
    let query = "SELECT five.a, four.a FROM five('cat'), four WHERE four MATCH 'cat'";
    assert_eq!(after_each_way(&desk, query), ["cats|cats\n"; 3]);
}

#[test]
fn a_partial_index_without_sizes_stays_partial() {
    let desk = Desk::new();
    let create = "CREATE TABLE c (a); INSERT INTO c VALUES ('cat'), ('secret cat');
        CREATE VIRTUAL TABLE t USING fts5(a, content = c, columnsize = 0);
        INSERT INTO t (rowid, a) VALUES (1, 'cat')";
    desk.script(create).succeeded();
    desk.run("$R shell $A .dump > dump.sql").succeeded();
    let found = after_each_way(&desk, "SELECT a FROM t('cat')");
    assert_eq!(found, ["cat\n"; 3]);
}

#[test]
fn the_shell_rebuilds_an_index_without_sizes_that_sqlite3_has_dumped() {
    let desk = Desk::new();
    let found = desk.run(
        "sqlite3 first.db \"CREATE TABLE c (a);
           INSERT INTO c (rowid, a) VALUES (2, 'cat'), (3, 'dog');
           CREATE VIRTUAL TABLE t USING fts5(a, content = c, columnsize = 0);
           INSERT INTO t (t) VALUES ('rebuild')\" .dump | $R shell $A
         $R shell $A --format list \"SELECT a FROM t('cat')\"",
    );
    assert_eq!(found.succeeded(), "cat\n");
}

#[test]
fn a_dump_that_ends_before_its_transaction_is_not_restored() {
    let desk = Desk::new();
    desk.run("sqlite3 empty.db .dump > whole.sql; $R restore $A empty whole.sql")
        .succeeded();
    let cut = desk.run("head -n 1 whole.sql > cut.sql; $R restore $A cut cut.sql");
    assert_told(&cut, &["truncated"]);
}

#[test]
fn a_dump_may_reset_counters_that_it_does_not_have() {
    let desk = Desk::new();
    let dump = "BEGIN TRANSACTION;\nCREATE TABLE t (a);\nDELETE FROM sqlite_sequence;\nCOMMIT;\n";
    desk.write("dump.sql", dump);
    assert_eq!(after_each_way(&desk, "SELECT count(*) FROM t"), ["0\n"; 3]);
}

/// Python's `iterdump` writes such dumps.
#[test]
fn a_dump_with_a_child_table_first_names_the_remedy() {
    let desk = Desk::new();
    let dump = "BEGIN TRANSACTION;\nCREATE TABLE c (p REFERENCES p);\nINSERT INTO c VALUES(1);\n\
                CREATE TABLE p (id INTEGER PRIMARY KEY);\nINSERT INTO p VALUES(1);\nCOMMIT;\n";
    desk.write("dump.sql", dump);
    let [shell, restored, http] = after_each_way(&desk, "SELECT * FROM c");
    assert_eq!(restored, "1\n");
    for message in [shell, http] {
        assert!(message.contains("PRAGMA foreign_keys=OFF"), "{message}");
    }
    desk.write("dump.sql", format!("PRAGMA foreign_keys=OFF;\n{dump}"));
    assert_eq!(after_each_way(&desk, "SELECT * FROM c"), ["1\n"; 3]);
}

#[test]
fn a_dump_may_start_with_any_statement_and_leaves_other_counters_alone() {
    let desk = Desk::new();
    let other = "CREATE TABLE other (id INTEGER PRIMARY KEY AUTOINCREMENT);
                 INSERT INTO other VALUES (500); DELETE FROM other";
    for name in ["shell", "http"] {
        desk.run(&format!("$R shell $A --db {name} '{other}'"))
            .succeeded();
    }
    let dump = "DROP TABLE IF EXISTS t;\nCREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT);\n\
                INSERT INTO t VALUES(1);\nDELETE FROM sqlite_sequence;\n\
                INSERT INTO sqlite_sequence VALUES('t',7);\n";
    desk.write("dump.sql", dump);
    let counters = after_each_way(&desk, "SELECT * FROM sqlite_sequence ORDER BY 1");
    assert_eq!(counters, ["other|500\nt|7\n", "t|7\n", "other|500\nt|7\n"]);
    desk.run("cat - dump.sql <<<'.dbconfig defensive off' | $R restore $A recovered -")
        .succeeded();
}

#[test]
fn a_body_that_is_not_sql_throughout_changes_nothing() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    let start = format!("INSERT INTO t VALUES ('{}');\n", "x".repeat(1_000)).repeat(300);
    for end in ["\0\0\0", "-- note\rSELECT 1;\r", ".mode csv\n"] {
        desk.write("body.sql", start.clone() + end);
        let load = "curl -sS --fail --noproxy '*' $A/db/load --data-binary @body.sql";
        assert!(desk.run(load).stderr.contains("400"), "{end:?}");
    }
    assert_eq!(desk.script("SELECT count(*) FROM t").succeeded(), "0\n");
}

#[test]
fn a_copy_does_not_replace_the_file_of_a_running_node() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    for path in [
        "shard-0/databases/other.db",
        "shard-0/hard-state",
        "identity",
    ] {
        let copy = desk.run(&format!("$R backup $A main.db node/{path}"));
        assert_told(&copy, &["running node"]);
    }
    desk.run("cd node; touch copy.db; $R backup $A main.db copy.db; $R backup $A main.db copy.db")
        .succeeded();
}

#[test]
fn the_file_of_a_running_node_is_not_restored() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t (a)").succeeded();
    let restored = desk.run("$R restore --replace $A main.db node/shard-0/databases/main.db");
    assert_told(&restored, &["running node", "ringlite backup"]);
}

#[test]
fn a_copy_keeps_its_permissions_and_is_restored_from_a_pipe() {
    let desk = Desk::new();
    desk.script("CREATE TABLE t AS SELECT 7").succeeded();
    let found = desk.run(
        "{ $R backup $A main.db copy.db; chmod 640 copy.db; $R backup $A main.db copy.db
           $R restore $A piped <(cat copy.db); } >/dev/null
         stat --format %a copy.db; $R shell $A --db piped --format list 'SELECT * FROM t'",
    );
    assert_eq!(found.succeeded(), "640\n7\n");
}

/// An index of only some rows is dumped as it is, and refers to them by rowid.
#[test]
fn a_partial_full_text_index_finds_its_rows_after_a_load() {
    let desk = Desk::new();
    let create = "CREATE TABLE c (a); INSERT INTO c (rowid, a) VALUES (9, 'cat'), (12, 'dog');
        CREATE VIRTUAL TABLE t USING fts5(a, content = c);
        INSERT INTO t (rowid, a) VALUES (12, 'dog')";
    desk.script(create).succeeded();
    let copy = "$R shell $A .dump | $R shell $A --db copy &&
        $R shell $A --db copy \"SELECT upper(a) AS a FROM t WHERE t MATCH 'dog'\"";
    assert!(desk.run(copy).succeeded().contains("DOG"));
}
