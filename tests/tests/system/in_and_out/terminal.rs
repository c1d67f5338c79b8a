//! A program in a terminal, with its screen as a person sees it.

use std::fs::File;
use std::io::{Read, Write};
use std::num::NonZeroU16;
use std::process::{Child, Command};

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use super::LIMIT;

/// So high that nothing scrolls away.
const ROWS: NonZeroU16 = NonZeroU16::new(400).unwrap();
const COLUMNS: NonZeroU16 = NonZeroU16::new(100).unwrap();

pub(super) struct Terminal {
    child: Child,
    keys: File,
    printed: flume::Receiver<Vec<u8>>,
    parser: vt100::Parser,
    _history: tempfile::TempDir,
}

impl Terminal {
    pub(super) fn open(mut command: Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let keys = File::from(openpt(flags).unwrap());
        unlockpt(&keys).unwrap();
        let size = Winsize {
            ws_row: ROWS.get(),
            ws_col: COLUMNS.get(),
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&keys, size).unwrap();
        let side = || ioctl_tiocgptpeer(&keys, flags).unwrap();
        let history = tempfile::tempdir().unwrap();
        // With a session of its own it knows no other terminal than this one.
        let mut own = Command::new("setsid");
        own.arg("--ctty")
            .arg(command.get_program())
            .args(command.get_args());
        own.envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        own.current_dir(command.get_current_dir().unwrap());
        command = own;
        command
            .env("TERM", "xterm")
            .env("XDG_DATA_HOME", history.path())
            .env_remove("NO_COLOR");
        let child = command
            .stdin(side())
            .stdout(side())
            .stderr(side())
            .spawn()
            .unwrap();
        let (prints, printed) = flume::unbounded();
        let mut screen = keys.try_clone().unwrap();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = screen.read(&mut bytes) {
                drop(prints.send(bytes[..count].to_vec()));
            }
        });
        Self {
            child,
            keys,
            printed,
            parser: vt100::Parser::new(ROWS, COLUMNS, 0),
            _history: history,
        }
    }

    /// [`Terminal::open`], up to the first prompt.
    pub(super) fn start(command: Command) -> Self {
        let mut terminal = Self::open(command);
        terminal.wait_for(|line| after_prompt(line) == Some(""));
        terminal
    }

    pub(super) fn process(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    /// Types a line, and returns the screen from it up to the next prompt.
    pub(super) fn enter(&mut self, line: &str) -> String {
        let (row, _) = self.parser.screen().cursor_position();
        self.press(&format!("{line}\r"));
        while self.parser.screen().cursor_position().0 == row
            || after_prompt(&self.line()) != Some("")
        {
            self.take_more();
        }
        let (end, _) = self.parser.screen().cursor_position();
        let rows = self
            .parser
            .screen()
            .rows(0, COLUMNS.get())
            .take(end.into())
            .skip(row.into());
        rows.map(|row| format!("{}\n", row.trim_end())).collect()
    }

    /// Waits until the line of the cursor is as wanted.
    pub(super) fn wait_for(&mut self, is_wanted: impl Fn(&str) -> bool) {
        while !is_wanted(&self.line()) {
            self.take_more();
        }
    }

    /// Waits until these words are on the screen.
    pub(super) fn wait_for_text(&mut self, words: &str) {
        while !self.text().contains(words) {
            self.take_more();
        }
    }

    pub(super) fn text(&self) -> String {
        self.parser.screen().contents()
    }

    /// Whether the character in a column of the cursor's line is bold.
    pub(super) fn is_bold(&self, column: u16) -> bool {
        let screen = self.parser.screen();
        screen
            .cell(screen.cursor_position().0, column)
            .is_some_and(vt100::Cell::bold)
    }

    /// The line of the cursor, up to it.
    fn line(&self) -> String {
        let (row, column) = self.parser.screen().cursor_position();
        self.parser.screen().contents_between(row, 0, row, column)
    }

    fn take_more(&mut self) {
        match self.printed.recv_timeout(LIMIT) {
            Ok(bytes) => self.parser.process(&bytes),
            Err(error) => panic!("{error} on this screen:\n{}", self.text()),
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// What is typed in a line that begins with a prompt.
pub(super) fn after_prompt(line: &str) -> Option<&str> {
    let prompts = ["$ ", "main.db> ", "main.db*> ", "    ...> ", "    ...*> "];
    prompts.iter().find_map(|prompt| line.strip_prefix(prompt))
}
