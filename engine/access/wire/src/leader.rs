//! Finds the leader, in the same way as dqlite's own client.
//!
//! The client requests the leader from a node. If the node reports the address that was dialled,
//! that connection is used. Otherwise the client dials the reported node, which must report itself:
//! two nodes that report each other are in an election, and a partitioned node may report a former
//! leader.

use std::thread;
use std::time::{Duration, Instant};

use ringlite_os::transport::Transport;
use ringlite_protocol::{Request, Response};

use super::connection::Connection;
use super::error::{ClientError, TriedAddress};
use super::options::ClientOptions;
use super::success;

/// The pause after the first round without a leader. It grows by only a quarter each round, so that
/// a new leader is found soon, however long its election took.
///
/// A killed leader is replaced within milliseconds, and a round is cheap.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The settings for connecting to nodes.
type DialSettings<'a> = (&'a ClientOptions, &'a Transport);

/// The end of a search. A name lookup has no timeout, so in the first round the time of a failed
/// one does not count. Otherwise the remaining addresses might never be tried.
struct Deadline {
    at: Instant,
    is_first_round: bool,
}

/// Tries `addresses` in order, repeatedly, until the deadline or a cancellation. `request` is
/// LEADER or LEADER_OF.
pub(super) fn find(
    addresses: &[String],
    request: &Request,
    settings: DialSettings<'_>,
    deadline: Instant,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Connection, ClientError> {
    let mut deadline = Deadline {
        at: deadline,
        is_first_round: true,
    };
    let mut pause = PAUSE_MIN;
    let mut tried_before = Vec::new();
    loop {
        let mut tried: Vec<TriedAddress> = Vec::new();
        let mut rejections = Vec::new();
        for address in addresses {
            // An earlier node has referred to this one, so it was already tried.
            if tried.iter().any(|tried| tried.address == *address) {
                continue;
            }
            match follow(address, request, settings, &mut deadline, &mut tried) {
                Ok(Some(connection)) => {
                    connection.set_timeout(settings.0.request_timeout)?;
                    return Ok(connection);
                }
                Ok(None) if is_cancelled() => return Err(ClientError::NoLeader { tried }),
                Ok(None) if Instant::now() >= deadline.at => break,
                Ok(None) => {}
                // A retry would be throttled, and denied again.
                Err(error @ ClientError::Refused { .. }) => return Err(error),
                Err(error) => rejections.push(error),
            }
        }
        if rejections.len() == addresses.len()
            && let Some(rejection) = rejections.pop()
        {
            // Every node has rejected this client.
            return Err(rejection);
        }
        let left = deadline.at.saturating_duration_since(Instant::now());
        if addresses.is_empty() {
            return Err(ClientError::NoLeader { tried });
        }
        if left.is_zero() {
            // The deadline has interrupted this round, so the previous one is more informative.
            let tried = if tried_before.is_empty() {
                tried
            } else {
                tried_before
            };
            return Err(ClientError::NoLeader { tried });
        }
        (tried_before, deadline.is_first_round) = (tried, false);
        thread::sleep(pause.min(left));
        pause = (pause + pause / 4).min(PAUSE_MAX);
    }
}

/// Queries the node at `address`, and then the leader that it reports.
///
/// # Errors
/// Only errors that a retry would not fix.
fn follow(
    address: &str,
    request: &Request,
    settings: DialSettings<'_>,
    deadline: &mut Deadline,
    tried: &mut Vec<TriedAddress>,
) -> Result<Option<Connection>, ClientError> {
    let leader_address = match query_leader(address, request, settings, deadline) {
        Ok(LeaderResponse::IsLeader(connection)) => return Ok(Some(*connection)),
        Ok(LeaderResponse::Redirect(leader_address)) => leader_address,
        Ok(LeaderResponse::Unknown) => {
            note(tried, address, "knows no leader");
            return Ok(None);
        }
        Err(error) => {
            note(tried, address, &describe(&error));
            return if error.is_final() {
                Err(error)
            } else {
                Ok(None)
            };
        }
    };
    note(tried, address, &format!("names {leader_address}"));
    if tried.iter().any(|tried| tried.address == leader_address) {
        return Ok(None);
    }
    match query_leader(&leader_address, request, settings, deadline) {
        Ok(LeaderResponse::IsLeader(connection)) => return Ok(Some(*connection)),
        Err(error) if error.is_final() => return Err(error),
        Ok(LeaderResponse::Redirect(other)) => {
            note(tried, &leader_address, &format!("names {other}"));
        }
        Ok(LeaderResponse::Unknown) => note(tried, &leader_address, "knows no leader"),
        Err(error) => note(tried, &leader_address, &describe(&error)),
    }
    Ok(None)
}

enum LeaderResponse {
    IsLeader(Box<Connection>),
    Redirect(String),
    Unknown,
}

fn query_leader(
    address: &str,
    request: &Request,
    settings: DialSettings<'_>,
    deadline: &mut Deadline,
) -> Result<LeaderResponse, ClientError> {
    let left = deadline.at.saturating_duration_since(Instant::now());
    let (options, transport) = settings;
    let timeout = options.connect_timeout.min(left);
    let begun = Instant::now();
    let mut connection = Connection::dial(address, timeout, transport).inspect_err(|error| {
        if deadline.is_first_round
            && matches!(
                error,
                ClientError::Io {
                    action: "resolve",
                    ..
                }
            )
        {
            deadline.at += begun.elapsed();
        }
    })?;
    connection.send(|out| request.encode(out))?;
    let leader = match connection.receive_admitted()? {
        Response::Server { address, .. } => address,
        other => return Err(unexpected(address, "SERVER", &other)),
    };
    if leader.is_empty() {
        return Ok(LeaderResponse::Unknown);
    }
    if leader != address {
        return Ok(LeaderResponse::Redirect(leader));
    }
    connection.send(|out| Request::Client { id: 0 }.encode(out))?;
    match success(connection.receive()?)? {
        Response::Welcome { .. } => Ok(LeaderResponse::IsLeader(Box::new(connection))),
        other => Err(unexpected(address, "WELCOME", &other)),
    }
}

pub(super) fn unexpected(address: &str, expected: &'static str, found: &Response) -> ClientError {
    ClientError::UnexpectedResponse {
        address: address.to_owned(),
        expected,
        found: found.name(),
    }
}

fn note(tried: &mut Vec<TriedAddress>, address: &str, outcome: &str) {
    tried.push(TriedAddress {
        address: address.to_owned(),
        outcome: outcome.to_owned(),
    });
}

/// The error's message without the address, which is printed before it.
fn describe(error: &ClientError) -> String {
    match error {
        ClientError::Io {
            action: "resolve",
            address,
            ..
        } if !address.contains(':') => "it has no port: write HOST:PORT".to_owned(),
        ClientError::Io { action, source, .. } => format!("cannot {action} it: {source}"),
        other => other.to_string(),
    }
}
