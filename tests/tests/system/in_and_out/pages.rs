//! The sessions of `docs/reference/shell.md` and `docs/guides/migration.md` are what a terminal
//! shows.
//!
//! Each line of a `console` block that begins with a prompt is typed, and the block is what is on
//! the screen then. A block whose fence names a file is that file. `WRITE_PAGES=1` writes
//! the pages anew.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::terminal::{Terminal, after_prompt};
use super::{Desk, PROGRAM};

/// Where the pages have the node, and rqlite, whose API the node has too.
const NODE: &str = "127.0.0.1:9001";
const RQLITE: &str = "localhost:4001";

/// The system's shell, in which `ringlite` and `curl` reach the desk's node.
fn terminal(desk: &Desk) -> Terminal {
    ringlite_tests::machine::require_programs(&["sqlite3", "curl"]);
    std::fs::create_dir(desk.path("bin")).unwrap();
    for (name, program, address) in [
        ("ringlite", PROGRAM, NODE),
        ("curl", "/usr/bin/curl", RQLITE),
    ] {
        let path = format!("bin/{name}");
        desk.write(
            &path,
            format!("#!/bin/bash\nexec {program} \"${{@/{address}/$A}}\"\n"),
        );
        std::fs::set_permissions(desk.path(&path), PermissionsExt::from_mode(0o755)).unwrap();
    }
    Terminal::start(desk.command("PATH=$PWD/bin:$PATH PS1='$ ' no_proxy='*' exec sh -i"))
}

/// Without what differs from run to run.
fn steady(screen: &str, desk: &Desk) -> String {
    let line = |line: &str| match line.split_once("at index ") {
        Some((start, _)) => format!("{start}at index 12\n"),
        None => format!("{}\n", line.replace(desk.node.address(), NODE)),
    };
    screen.lines().map(line).collect()
}

fn assert_is_real(page: &str, desk: &Desk) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(page);
    let written = std::fs::read_to_string(&path).unwrap();
    let mut terminal = terminal(desk);
    let parts = written.split("```").enumerate().map(|(number, part)| {
        let (fence, block) = part
            .split_once('\n')
            .filter(|_| number % 2 == 1)
            .unwrap_or_default();
        if let Some((_, file)) = fence.split_once(' ') {
            desk.write(file, block);
        }
        if fence != "console" {
            return part.to_owned();
        }
        let typed = block.lines().filter_map(after_prompt);
        let screen: String = typed.map(|line| terminal.enter(line)).collect();
        format!("{fence}\n{}", steady(&screen, desk))
    });
    let real = parts.collect::<Vec<_>>().join("```");
    if std::env::var_os("WRITE_PAGES").is_some() {
        return std::fs::write(path, real).unwrap();
    }
    let differing = real
        .lines()
        .zip(written.lines())
        .find(|(real, written)| real != written);
    assert!(
        real == written,
        "{page} is not what a terminal shows: {differing:?}"
    );
}

#[test]
fn the_page_of_the_shell_is_a_real_session() {
    assert_is_real("reference/shell.md", &Desk::new());
}

#[test]
fn the_page_of_moving_is_a_real_session() {
    let desk = Desk::new();
    // The files of dqlite are those of a database that is open.
    let pets = "CREATE TABLE pets (name); INSERT INTO pets VALUES ('Rex'), ('Tom')";
    desk.run(&format!(
        "sqlite3 app.db 'PRAGMA journal_mode = WAL' \"{pets}\" '.shell cp app.db dumped.db' \
           '.shell cp app.db-wal dumped.db-wal'
         $R shell $A \"{pets}\""
    ))
    .succeeded();
    assert_is_real("guides/migration.md", &desk);
}

#[test]
fn tab_completes_and_keywords_stand_out() {
    let desk = Desk::new();
    desk.script("CREATE TABLE \"order lines\" (quantity)")
        .succeeded();
    let mut terminal = Terminal::start(desk.command("exec $R shell $A"));
    let entered = terminal.enter(".mod\t mark\t");
    assert_eq!(entered, "main.db> .mode markdown\n");
    terminal.press("sele\t quan\t from ord\t");
    terminal.wait_for(|line| line == "main.db> SELECT quantity from \"order lines\"");
    assert!(terminal.is_bold(9) && !terminal.is_bold(16));
}
