//! An HTTP service in three processes, which keeps working when one of them is killed.
//!
//! Each process embeds a node and takes orders, whichever is the leader. An order is a procedure,
//! so it takes one round trip from any of them. A process's arguments are its id, its data
//! directory, its HTTP address and the addresses of all nodes:
//!
//! ```sh
//! NODES=127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003
//! for n in 1 2 3; do cargo run --example service -- $n shop-$n 127.0.0.1:800$n $NODES & done
//! curl -X PUT --json '{"item": "tea", "count": 2}' http://127.0.0.1:8001/orders/1
//! kill -9 %1
//! curl http://127.0.0.1:8002/orders
//! ```

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use ringlite::{Database, Error, Node, Procedure, ProcedureError, Statements, Tx};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// Later versions of the service append steps.
const MIGRATIONS: [&str; 1] = ["
    CREATE TABLE stock (item TEXT PRIMARY KEY, count INTEGER NOT NULL);
    CREATE TABLE orders (number INTEGER PRIMARY KEY, item TEXT NOT NULL, count INTEGER NOT NULL);
    INSERT INTO stock VALUES ('tea', 10000)"];

/// Returns the stock that is left.
const PLACE_ORDER: Procedure<Order, u32, Declined> = Procedure::new("place_order");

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

#[derive(Debug, Deserialize, Serialize)]
enum Declined {
    UnknownItem,
    NotEnough { left: u32 },
}

/// It runs on the leader, as one transaction.
fn place_order(tx: &Tx<'_>, order: &Order) -> Result<u32, ProcedureError<Declined>> {
    let Order {
        number,
        item,
        count,
    } = order;
    tx.execute("INSERT INTO orders VALUES (?, ?, ?)", (number, item, count))?;
    let stock = "SELECT count FROM stock WHERE item = ?";
    let declined = match tx.query_row(stock, [item], |row| row.get::<u32>(0))? {
        None => Declined::UnknownItem,
        Some(left) if left < *count => Declined::NotEnough { left },
        Some(left) => {
            tx.execute(
                "UPDATE stock SET count = ? WHERE item = ?",
                (left - count, item),
            )?;
            return Ok(left - count);
        }
    };
    Err(ProcedureError::Application(declined))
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
    let builder = builder.procedure(PLACE_ORDER, |tx, order| place_order(tx, &order));
    tokio::runtime::Runtime::new()?.block_on(async {
        let node = Arc::new(builder.cluster(members).start_async().await?);
        // A new cluster needs all three nodes.
        node.wait_for_leader_async(Duration::MAX).await?;
        let database = node.database_async("shop").await?;
        database.migrate_async(&MIGRATIONS).await?;
        let service = Router::new()
            .route("/orders", get(list))
            .route("/orders/{number}", put(place))
            .with_state(database)
            .route("/metrics", get(metrics))
            .route("/ready", get(ready))
            .with_state(node);
        Ok(axum::serve(TcpListener::bind(http).await?, service).await?)
    })
}

/// The client chooses the number, so its own retry cannot place an order twice.
async fn place(
    State(database): State<Database>,
    Path(number): Path<i64>,
    Json(NewOrder { item, count }): Json<NewOrder>,
) -> Response {
    match database
        .call_async(
            PLACE_ORDER,
            &Order {
                number,
                item,
                count,
            },
        )
        .await
    {
        Ok(left) => (StatusCode::CREATED, Json(left)).into_response(),
        Err(ProcedureError::Application(declined)) => {
            (StatusCode::UNPROCESSABLE_ENTITY, Json(declined)).into_response()
        }
        Err(ProcedureError::Database(error)) => Failure(error).into_response(),
    }
}

async fn list(State(database): State<Database>) -> Result<Json<Vec<Order>>, Failure> {
    let select = "SELECT number, item, count FROM orders ORDER BY number";
    Ok(Json(database.query_as_async(select, ()).await?))
}

async fn metrics(State(node): State<Arc<Node>>) -> String {
    ringlite::http::metrics(&node).await
}

async fn ready(State(node): State<Arc<Node>>) -> Result<(), (StatusCode, String)> {
    let ready = ringlite::http::readiness(&node).await;
    ready.map_err(|reason| (StatusCode::SERVICE_UNAVAILABLE, reason.to_string()))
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
