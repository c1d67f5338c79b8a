use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn normalised(sql: &str) -> String {
    normalise(sql, |name| name == "name")
}

fn seeded() -> ProptestConfig {
    let mut config = ProptestConfig::with_cases(500);
    config.rng_seed = RngSeed::Fixed(1);
    config
}

/// Each line of `cases` is a statement, and the next one its normalised form.
fn assert_cases(cases: &str) {
    let lines = Vec::from_iter(cases.lines().map(str::trim).filter(|line| !line.is_empty()));
    for case in lines.chunks(2) {
        assert_eq!(normalised(case[0]), case[1]);
    }
}

#[test]
fn literals_parameters_and_comments_are_removed() {
    assert_cases(
        "; SELECT/* pw */a-1 , -2.5e3, x'00', 'it''s', ?1, :a, $b(pw) FROM t1 ; -- pw
         SELECT a-?, ?, ?, ?, ?, ?, ? FROM t1
         UPDATE t SET a = NULL, b = true WHERE c IS NOT NULL AND d IS TRUE
         UPDATE t SET a = ?, b = ? WHERE c IS NOT NULL AND d IS TRUE",
    );
}

#[test]
fn lists_of_any_length_have_one_form() {
    assert_cases(
        "SELECT 1, 2, max(3, 4) WHERE a IN(1,-2,  NULL) AND (a, b) in ((1, 2), (3,4))
         SELECT ?, ?, max(?, ?) WHERE a IN (?) AND (a, b) in ((?, ?))
         INSERT INTO t VALUES(1, f('a')),( 2,f(?) ) , (3, f(4)) RETURNING (a), (a)
         INSERT INTO t VALUES (?, f(?)) RETURNING (a), (a)
         SELECT a IN (VALUES (1), (2)), a IN (b, 1, 2, c), a IN (SELECT 1, 2, 3, 4)
         SELECT a IN (VALUES (?)), a IN (b, ?, c), a IN (SELECT ?, ?, ?, ?)",
    );
    let rows = vec!["(1, 'a')"; 20_000].join(",");
    let insert = normalised(&format!("INSERT INTO t VALUES {rows} RETURNING a"));
    assert_eq!(insert, "INSERT INTO t VALUES (?, ?) RETURNING a");
}

#[test]
fn names_that_sqlite_takes_for_strings_are_removed() {
    assert_cases(
        r#"SELECT "name", "t"."a" AS "b" FROM "t" WHERE "name" = "pw" ORDER BY "b"
           SELECT "name", "t"."a" AS "b" FROM "t" WHERE "name" = ? ORDER BY "b"
           SELECT a IS DISTINCT FROM "pw"
           SELECT a IS DISTINCT FROM ?
           INSERT INTO "t" ("a", "b") VALUES ("pw", "pw")
           INSERT INTO "t" ("a", "b") VALUES (?, ?)
           CREATE TABLE t (a DEFAULT pw, b DEFAULT [pw], c DEFAULT "pw", d DEFAULT (1))
           CREATE TABLE t (a DEFAULT ?, b DEFAULT ?, c DEFAULT ?, d DEFAULT (?))
           EXPLAIN PRAGMA main.key=pw
           EXPLAIN PRAGMA main.key = ?
           PRAGMA key(pw)
           PRAGMA key(?)
           CREATE VIRTUAL TABLE t USING remote(password=pw)
           CREATE VIRTUAL TABLE t USING remote(?)
           ATTACH a AS b KEY pw
           ATTACH ?
           VACUUM INTO "pw"
           VACUUM INTO ?
           ROLLBACK TO SAVEPOINT s1403_x1
           ROLLBACK TO SAVEPOINT ?"#,
    );
}

#[test]
fn a_fingerprint_ignores_values_but_not_names() {
    let first = fingerprint("INSERT INTO t1 VALUES (1, -2.5, 'a -- \"b')");
    assert!(first.is_some());
    assert_eq!(first, fingerprint("INSERT INTO t1 VALUES (345, -0.25, '')"));
    assert_ne!(first, fingerprint("INSERT INTO t2 VALUES (345, -0.25, '')"));
    let quoted = fingerprint("SELECT /* ' */ \"a'1\" /* ' */, :b");
    assert!(quoted.is_some());
    assert_eq!(quoted, fingerprint("SELECT /**/ \"a'1\" /* 7f */, :b"));
    assert_ne!(quoted, fingerprint("SELECT /* ' */ \"a'2\" /* ' */, :b"));
}

#[test]
fn a_long_text_is_truncated() {
    for tail in [
        "a + ".repeat(100_000),
        "1 ".repeat(100_000),
        "ä".repeat(100_000),
    ] {
        let text = normalised(&format!("SELECT {tail}"));
        assert!(text.len() < BYTES_MAX + 16 && text.ends_with("..."));
    }
}

#[test]
fn the_form_does_not_depend_on_values_comments_or_lengths_of_lists() {
    let value =
        "-?[0-9]{1,4}(\\.[0-9])?|'([a-z;()\"ä-]|''){0,6}'|\"pw[0-9]\"|x'0f'|NULL|\\?|:[a-z]";
    let blank = "( |\n|/\\*[a-z']{0,4}\\*/| --[a-z']{0,4}\n){0,2}";
    let item = (blank, value, blank).prop_map(|(left, value, right)| left + &value + &right);
    let items = prop::collection::vec(item, 1..8);
    proptest!(seeded(), |(items in items)| {
        let rows = Vec::from_iter(items.iter().map(|item| format!("({item},{item})")));
        let (rows, list) = (rows.join(","), items.join(","));
        let sql = format!("INSERT INTO t VALUES {rows} RETURNING a IN ({list})");
        prop_assert_eq!(normalised(&sql), "INSERT INTO t VALUES (?, ?) RETURNING a IN (?)");
    });
}

#[test]
fn no_string_survives_in_any_text() {
    let sql =
        "(IN|VALUES|INTO|DEFAULT|PRAGMA|SELECT|--|/\\*|\\*/|[-(),.;=1?:$äx'\"\\[\\] \n]){0,30}";
    proptest!(seeded(), |(sql in sql)| assert_hides_strings(&sql));
}
