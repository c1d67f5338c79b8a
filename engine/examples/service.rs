//! An HTTP service in three processes, which keeps working when one of them is killed.
//!
//! Each process embeds a node and takes orders, whichever is the leader. Its arguments are its id,
//! its data directory, its HTTP address and the addresses of all nodes:
//!
//! ```sh
//! NODES=127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003
//! for n in 1 2 3; do cargo run --example service -- $n shop-$n 127.0.0.1:800$n $NODES & done
//! curl -X PUT --json '{"item": "tea", "count": 2}' http://127.0.0.1:8001/orders/1
//! kill -9 %1
//! curl http://127.0.0.1:8002/orders
//! ```

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use ringlite::{Database, Error, Node, ReadLevel, Statements, Tx};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// Later versions of the service append steps.
const MIGRATIONS: [&str; 1] = ["CREATE TABLE orders (
    number INTEGER PRIMARY KEY,
    item TEXT NOT NULL,
    count INTEGER NOT NULL
)"];

#[derive(Deserialize)]
struct NewOrder {
    item: String,
    count: u32,
}

#[derive(Deserialize, Serialize)]
struct Order {
    number: i64,
    item: String,
    count: u32,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    run(&std::env::args().skip(1).collect::<Vec<_>>())
}

pub(crate) fn run(arguments: &[String]) -> Result<(), Box<dyn std::error::Error>> {
    let [id, directory, http, nodes] = arguments else {
        return Err("usage: service ID DIRECTORY HOST:PORT NODE,NODE,NODE".into());
    };
    let id: u64 = id.parse()?;
    let members: Vec<(u64, String)> = (1..).zip(nodes.split(',').map(Into::into)).collect();
    let own = members.iter().find(|(number, _)| *number == id);
    let (_, address) = own.ok_or("ID is a position in the list of nodes, from 1")?;
    let builder = Node::builder(directory).id(id).listen(address);
    tokio::runtime::Runtime::new()?.block_on(async {
        let node = builder.cluster(members).start_async().await?;
        // A new cluster needs all three nodes.
        node.wait_for_leader_async(Duration::MAX).await?;
        let database = node.database_async("shop").await?;
        database.migrate_async(&MIGRATIONS).await?;
        let service = Router::new()
            .route("/orders", get(list))
            .route("/orders/{number}", put(place))
            .with_state(database);
        axum::serve(TcpListener::bind(http).await?, service).await?;
        Ok(node.stop_async().await?)
    })
}

/// The client chooses the number, so a retry cannot place an order twice.
async fn place(
    State(database): State<Database>,
    Path(number): Path<i64>,
    Json(order): Json<NewOrder>,
) -> Result<StatusCode, Failure> {
    let insert = "INSERT INTO orders (number, item, count) VALUES (?, ?, ?)";
    let place = move |tx: &Tx<'_>| tx.execute(insert, (number, order.item.as_str(), order.count));
    database.write_async(place).await?;
    Ok(StatusCode::CREATED)
}

async fn list(State(database): State<Database>) -> Result<Json<Vec<Order>>, Failure> {
    let select = "SELECT number, item, count FROM orders ORDER BY number";
    let list = database.read_async(ReadLevel::Linearizable, move |tx| tx.query_as(select, ()));
    Ok(Json(list.await?))
}

struct Failure(Error);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status = match &self.0 {
            error if error.is_unique_violation() => StatusCode::CONFLICT,
            error if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            // The client retries, possibly at another node.
            Error::Stopped | Error::OutcomeUnknown => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, self.0.to_string()).into_response()
    }
}
