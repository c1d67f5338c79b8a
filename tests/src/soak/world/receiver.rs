//! The webhook's receiver, which keeps a copy of the database as the guide recommends.

use std::collections::HashSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::World;
use crate::soak::tables::Tables;

const ACCEPT_INTERVAL: Duration = Duration::from_millis(20);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Behaviour {
    Works,
    /// Responds with this status, and processes nothing.
    Fails(u16),
    /// Processes a request, and closes the connection without a response.
    LosesResponses,
    /// Does not respond until the behaviour changes.
    Hangs,
    /// Responds with 413 to a body of more bytes.
    Limits(usize),
}

pub(crate) struct Receiver {
    pub(crate) url: String,
    listener: TcpListener,
    behaviour: Mutex<Behaviour>,
    /// The rows, and the cursors that were processed.
    copy: Mutex<(Tables, HashSet<String>)>,
}

impl Receiver {
    pub(super) fn new(host: &str) -> Self {
        let listener = TcpListener::bind((host, 0)).expect("there are ports");
        listener.set_nonblocking(true).unwrap();
        Self {
            url: format!("http://{}/", listener.local_addr().unwrap()),
            listener,
            behaviour: Mutex::new(Behaviour::Works),
            copy: Mutex::default(),
        }
    }

    pub(crate) fn set(&self, behaviour: Behaviour) {
        *self.behaviour.lock().unwrap() = behaviour;
    }

    pub(crate) fn copy(&self) -> Tables {
        self.copy.lock().unwrap().0.clone()
    }

    pub(crate) fn ledger_length(&self) -> u64 {
        self.copy.lock().unwrap().0.rows("ledger").count() as u64
    }

    pub(super) fn serve(&self, world: &World<'_>) {
        thread::scope(|scope| {
            while world.has_ended.stays_down(ACCEPT_INTERVAL) {
                while let Ok((stream, _)) = self.listener.accept() {
                    // The sender may be killed at any time.
                    scope.spawn(move || drop(self.respond(world, &stream)));
                }
            }
        });
    }

    fn respond(&self, world: &World<'_>, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let mut input = BufReader::new(stream);
        let behaviour = || *self.behaviour.lock().unwrap();
        loop {
            let body = read_request(&mut input)?;
            while behaviour() == Behaviour::Hangs && world.has_ended.stays_down(ACCEPT_INTERVAL) {}
            let status = match behaviour() {
                Behaviour::Fails(status) => status,
                Behaviour::Limits(bytes) if body.len() > bytes => 413,
                behaviour => {
                    if let Err(error) = self.process(&body) {
                        world.journal.finding("webhook format", error);
                    }
                    if behaviour == Behaviour::LosesResponses {
                        return Ok(());
                    }
                    [200, 202, 204][world.setup.seed as usize % 3]
                }
            };
            let response = format!("HTTP/1.1 {status} Soak\r\nContent-Length: 0\r\n\r\n");
            stream.write_all(response.as_bytes())?;
        }
    }

    fn process(&self, body: &[u8]) -> Result<(), String> {
        let body: Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let (tables, cursors) = &mut *self.copy.lock().unwrap();
        for commit in body["payload"].as_array().ok_or("no payload")? {
            if !cursors.insert(commit["cursor"].as_str().ok_or("no cursor")?.to_owned()) {
                continue;
            }
            for event in commit["events"].as_array().ok_or("no events")? {
                let table = event["table"].as_str().ok_or("no table")?;
                match (
                    event["op"].as_str(),
                    event.get("before"),
                    event.get("after"),
                ) {
                    (Some("INSERT"), None, Some(new)) => tables.insert(table, new.clone()),
                    (Some("DELETE"), Some(old), None) => tables.remove(table, old),
                    (Some("UPDATE"), Some(old), Some(new)) => {
                        tables.remove(table, old);
                        tables.insert(table, new.clone());
                    }
                    _ => return Err(format!("rqlite has no such event: {event}")),
                }
            }
        }
        Ok(())
    }
}

/// Returns the body.
fn read_request(input: &mut BufReader<&TcpStream>) -> io::Result<Vec<u8>> {
    let (mut line, mut length) = (String::new(), 0);
    while line != "\r\n" {
        line.clear();
        if input.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    let mut body = vec![0; length];
    input.read_exact(&mut body)?;
    Ok(body)
}
