//! The asynchronous client.

use std::fmt::Debug;

use futures_lite::future::block_on;
use futures_lite::{Stream, StreamExt as _};
use ringlite::client::Executed;
use ringlite::{AsyncClient, Result, RowStream, Rows, TlsFiles, params};

use crate::{directory, start};

const fn is_shared<T: Debug + Send + Sync + Unpin + 'static>() {}
const fn is_stream<T: Debug + Send + Unpin + Stream<Item = Result<Rows>>>() {}

const _: () = {
    is_shared::<AsyncClient>();
    is_stream::<RowStream<'static>>();
};

/// Runs a future that could also be spawned on a runtime with several threads.
fn run<T>(future: impl Future<Output = T> + Send) -> T {
    block_on(future)
}

#[test]
fn it_runs_statements_transactions_and_streams() {
    let data = directory();
    let (_node, address) = start(data.path());
    let addresses = [address];
    let mut client: AsyncClient = run(AsyncClient::connect(&addresses, "app")).unwrap();
    let mut other: AsyncClient = client.new_session();
    assert_eq!(
        run(client.execute_batch("CREATE TABLE t (x); BEGIN")),
        Ok(())
    );
    let executed: Executed = run(client.execute("INSERT INTO t VALUES (?)", (7,))).unwrap();
    assert_eq!((executed.last_insert_rowid, executed.changes), (1, 1));
    assert!(client.in_transaction() && !other.in_transaction());
    let rows: Rows = run(other.query("SELECT x FROM t WHERE x = ?", params![7])).unwrap();
    assert!(rows.is_empty());
    run(client.execute("COMMIT", ())).unwrap();
    assert_eq!(
        run(other.query_as::<i64>("SELECT x FROM t", ())),
        Ok(vec![7])
    );

    let mut stream: RowStream<'_> = client.query_stream("SELECT x FROM t", ()).unwrap();
    let batch: Rows = run(stream.next()).unwrap().unwrap();
    assert_eq!(batch.first().unwrap().get(0), Ok(7_i64));
    assert!(run(stream.next()).is_none());
}

#[test]
fn it_reports_a_missing_certificate_as_an_error() {
    let (addresses, files) = (
        ["127.0.0.1:0".to_owned()],
        TlsFiles::trusting("missing.pem"),
    );
    let client: Result<AsyncClient> = run(AsyncClient::connect_with_tls(&addresses, "app", &files));
    assert!(client.unwrap_err().to_string().contains("missing.pem"));
}
