//! The metrics and the readiness of a node that does not serve HTTP.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use futures_lite::future::block_on;
use ringlite::Node;
use ringlite::http::NotReady;

use crate::embedded_cluster::Cluster;

async fn metrics(State(node): State<Arc<Node>>) -> String {
    ringlite::http::metrics(&node).await
}

async fn ready(State(node): State<Arc<Node>>) -> Result<(), (StatusCode, String)> {
    let ready = ringlite::http::readiness(&node).await;
    ready.map_err(|reason| (StatusCode::SERVICE_UNAVAILABLE, reason.to_string()))
}

#[test]
fn a_service_reports_metrics_and_readiness_on_its_own_routes() {
    // The handlers are those of the manual, and axum must accept them.
    let routes = axum::Router::new().route("/metrics", get(metrics));
    drop(routes.route("/ready", get(ready)));
    let mut cluster = Cluster::start();
    let place = cluster.leader_place();
    let node = Arc::new(cluster.nodes[place].take().unwrap());
    assert_eq!(block_on(ready(State(Arc::clone(&node)))), Ok(()));
    let text = block_on(metrics(State(Arc::clone(&node))));
    assert!(text.contains("ringlite_leads{shard=\"0\"} 1\n"), "{text}");
    assert!(text.contains("ringlite_database_bytes{database=\"app\"}"));
    cluster.nodes.clear();
    let deadline = Instant::now() + Duration::from_secs(60);
    while block_on(ringlite::http::readiness(&node)) != Err(NotReady::NoLeader) {
        assert!(Instant::now() < deadline, "it is ready without a quorum");
        std::thread::sleep(Duration::from_millis(5));
    }
}
