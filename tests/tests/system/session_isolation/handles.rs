//! The front ends whose sessions span several calls.

use std::collections::HashMap;

use fastrand::Rng;
use futures_lite::future::block_on;
use ringlite::client::PreparedStatement;
use ringlite::{AsyncClient, Client, ClientError, Database, Error, RowBatch, Rows};
use serde_json::json;

use super::cluster::Cluster;
use super::hrana::Stream;
use super::response::{self, Response};
use super::statements::Statement;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrontEnd {
    Dqlite,
    AsyncClient,
    Embedded,
    Hrana,
    /// Its sessions last for one request.
    Rqlite,
}

pub(super) enum Handle {
    /// With the statements that it has prepared, by their text.
    Dqlite(Box<Client>, HashMap<String, PreparedStatement>),
    AsyncClient(AsyncClient),
    Embedded(Database),
    Hrana(Stream),
}

impl Handle {
    pub(super) fn open(
        front_end: FrontEnd,
        cluster: &Cluster,
        database: &str,
        random: &mut Rng,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        Ok(match front_end {
            FrontEnd::Dqlite => {
                let mut client = Client::connect_to(&cluster.address(cluster.leader))?;
                client.open(database)?;
                Self::Dqlite(Box::new(client), HashMap::new())
            }
            FrontEnd::AsyncClient => {
                let addresses = cluster.processes.addresses();
                Self::AsyncClient(block_on(AsyncClient::connect(&addresses, database))?)
            }
            FrontEnd::Embedded => Self::Embedded(cluster.embedded.database(database)?),
            FrontEnd::Hrana => Self::Hrana(Stream::new(database, random.fork())),
            FrontEnd::Rqlite => unreachable!("it has no handles"),
        })
    }

    /// `is_variant` selects the other way of a front end that has two: a prepared statement, or an
    /// asynchronous call.
    pub(super) fn run(&mut self, cluster: &Cluster, it: &Statement, is_variant: bool) -> Response {
        let (sql, values) = (it.sql.as_str(), it.parameters.as_slice());
        match (self, it.returns_rows()) {
            (Self::Dqlite(client, prepared), _) if is_variant && !it.is_script() => {
                run_prepared(client, prepared, it).unwrap_or_else(of_client_error)
            }
            (Self::Dqlite(client, _), true) => of_batch(client.query(sql, values)),
            (Self::Dqlite(client, _), false) => {
                let executed = client.execute(sql, values);
                executed.map_or_else(of_client_error, response::executed)
            }
            (Self::AsyncClient(client), _) if it.is_script() => {
                let executed = block_on(client.execute_batch(sql));
                executed.map_or_else(|error| of_error(&error), |()| response::done())
            }
            (Self::AsyncClient(client), true) => of_rows(block_on(client.query(sql, values))),
            (Self::AsyncClient(client), false) => {
                let executed = block_on(client.execute(sql, values));
                executed.map_or_else(|error| of_error(&error), response::executed)
            }
            (Self::Embedded(database), true) => of_rows(if is_variant {
                block_on(database.query_async(sql, values))
            } else {
                database.query(sql, values)
            }),
            (Self::Embedded(database), false) => {
                let executed = if is_variant {
                    block_on(database.execute_async(sql, values))
                } else {
                    database.execute(sql, values)
                };
                executed.map_or_else(|error| of_error(&error), response::executed)
            }
            (Self::Hrana(stream), _) => stream.run(cluster, it),
        }
    }
}

/// Keeps the statement prepared, so that it meets later schemas and settings.
fn run_prepared(
    client: &mut Client,
    all: &mut HashMap<String, PreparedStatement>,
    statement: &Statement,
) -> Result<Response, ClientError> {
    if !all.contains_key(&statement.sql) {
        all.insert(statement.sql.clone(), client.prepare(&statement.sql)?);
    }
    let (prepared, values) = (&all[&statement.sql], &statement.parameters);
    Ok(if statement.returns_rows() {
        of_batch(client.query_prepared(prepared, values))
    } else {
        response::executed(client.execute_prepared(prepared, values)?)
    })
}

pub(super) fn of_batch(batch: Result<RowBatch, ClientError>) -> Response {
    batch.map_or_else(of_client_error, |it| response::rows(&it.columns, &it.rows))
}

fn of_client_error(error: ClientError) -> Response {
    match error {
        ClientError::Failure { code, message } => json!({"error": message, "code": code}),
        other => json!({"error": other.to_string()}),
    }
}

pub(super) fn of_rows(rows: Result<Rows, Error>) -> Response {
    let convert = |rows: Rows| {
        let columns = rows.columns().to_vec();
        response::rows(&columns, &rows.into_values())
    };
    rows.map_or_else(|error| of_error(&error), convert)
}

pub(super) fn of_error(error: &Error) -> Response {
    response::failure(error.code(), &error.to_string())
}
