//! Random statements that change rows and schemas in every way. Many of them fail.

use fastrand::Rng;

pub(super) const SCHEMA: &str = "
    CREATE TABLE parent (id INTEGER PRIMARY KEY, name UNIQUE, a CHECK (a IS NOT 13));
    CREATE TABLE child (
        id INTEGER PRIMARY KEY, name REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE, a REAL
    );
    CREATE TABLE deferred (
        id, name REFERENCES parent ON DELETE SET NULL DEFERRABLE INITIALLY DEFERRED, a
    );
    CREATE TABLE pairs (a, twice AS (id * 2), name, id, PRIMARY KEY (name, id)) WITHOUT ROWID;
    CREATE TABLE words (id TEXT PRIMARY KEY NOT NULL, name, a, size AS (length(a)) STORED);
    CREATE TABLE audit (id, name, a);
    CREATE TABLE large (id INTEGER PRIMARY KEY, data);
    CREATE VIRTUAL TABLE search USING fts5 (text);
    CREATE TRIGGER note AFTER UPDATE ON parent BEGIN
        INSERT INTO audit VALUES (old.id, new.id, new.a);
        INSERT INTO search VALUES (new.name);
        SELECT RAISE(FAIL, 'unlucky') WHERE new.id = 7;
    END;
    CREATE TRIGGER guard BEFORE DELETE ON pairs BEGIN
        SELECT RAISE(ABORT, 'kept') WHERE old.id = 3 AND old.name = 3;
        SELECT RAISE(IGNORE) WHERE old.id = 4;
    END;
    CREATE VIEW both AS SELECT id, name, a FROM words;
    CREATE TRIGGER instead INSTEAD OF INSERT ON both BEGIN
        REPLACE INTO words VALUES (new.id, new.name, new.a);
        REPLACE INTO pairs VALUES (new.a, new.name, new.id);
    END";

const TABLES: [&str; 11] = [
    "parent", "parent", "child", "deferred", "pairs", "words", "audit", "both", "s0", "s1", "s2",
];
const CONFLICTS: [&str; 7] = [
    "",
    "",
    "OR REPLACE",
    "OR REPLACE",
    "OR IGNORE",
    "OR FAIL",
    "OR ROLLBACK",
];
const VALUES: [&str; 9] = [
    "NULL",
    "13",
    "2",
    "random()",
    "random() / 3.0",
    "'é' || char(0, 10)",
    "x''",
    "randomblob(20)",
    "hex(randomblob(3000))",
];

pub(super) fn statement(random: &mut Rng) -> String {
    let mut pick = |all: &[&'static str]| all[random.usize(..all.len())];
    let (table, or, value) = (pick(&TABLES), pick(&CONFLICTS), pick(&VALUES));
    let [id, name, other] = [(); 3].map(|()| random.u8(..20));
    let into = format!("INTO {table} (id, name, a)");
    match random.u8(..100) {
        0..30 => format!("INSERT {or} {into} VALUES ({id}, {name}, {value})"),
        30..40 => format!("INSERT {or} {into} VALUES ({id}, {id}, 1), ({name}, {other}, {value})"),
        40..44 => format!("INSERT {or} {into} SELECT id + {id}, name, a FROM parent LIMIT 5"),
        44..48 => {
            format!("INSERT {into} VALUES ({id}, {name}, 1) ON CONFLICT DO UPDATE SET a = {value}")
        }
        48..58 => format!("UPDATE {or} {table} SET a = {value} WHERE id % 4 = {id} % 4"),
        58..64 => format!("UPDATE {or} {table} SET id = {id}, name = {name} WHERE id <= {other}"),
        64..70 => format!("DELETE FROM {table} WHERE name = {name}"),
        70..71 => format!("DELETE FROM {table}"),
        71..75 => ["BEGIN", "BEGIN IMMEDIATE"][usize::from(id % 2)].into(),
        75..81 => "COMMIT".into(),
        81..82 => "ROLLBACK".into(),
        82..85 => format!("SAVEPOINT p{}", id % 2),
        85..89 => format!("ROLLBACK TO p{}", id % 2),
        89..92 => format!("RELEASE p{}", id % 2),
        _ => schema_change(random, (id % 3, name % 3, other % 3)),
    }
}

fn schema_change(random: &mut Rng, (table, other, column): (u8, u8, u8)) -> String {
    match random.u8(..10) {
        0 => format!("CREATE TABLE s{table} (id INTEGER PRIMARY KEY, name, a)"),
        1 => format!("CREATE TABLE s{table} AS SELECT id, name, a FROM child"),
        2 if other == 0 => format!("INSERT OR IGNORE INTO s{table} SELECT * FROM s{column}"),
        2 => format!(
            "CREATE TABLE s{table} (name INT, a ANY, id INT PRIMARY KEY) STRICT, WITHOUT ROWID"
        ),
        3 => format!("DROP TABLE s{table}"),
        4 => format!("ALTER TABLE s{table} RENAME TO s{other}"),
        5 => format!("ALTER TABLE s{table} ADD c{column} REAL DEFAULT {other}"),
        6 => format!("ALTER TABLE s{table} DROP c{column}"),
        7 => format!("ALTER TABLE s{table} RENAME c{column} TO c{other}"),
        8 => format!("CREATE INDEX i{column} ON s{table} (name)"),
        _ => format!("DROP INDEX i{column}"),
    }
}
