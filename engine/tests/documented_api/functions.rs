//! Functions, aggregates and collations of the application.

use ringlite::rusqlite::types::ValueRef;
use ringlite::{Aggregate, Function, FunctionError, FunctionResult, Node};

use crate::directory;

struct Product(i64);

impl Aggregate for Product {
    fn step(&mut self, arguments: &[ValueRef<'_>]) -> FunctionResult<()> {
        self.0 *= arguments[0].as_i64()?;
        Ok(())
    }

    fn finish(self: Box<Self>) -> FunctionResult {
        Ok(self.0.into())
    }
}

fn double(arguments: &[ValueRef<'_>]) -> FunctionResult {
    let value = arguments[0].as_i64().map_err(FunctionError::from)?;
    Ok((2 * value).into())
}

#[test]
fn a_node_runs_each_kind() {
    let data = directory();
    let node = Node::builder(data.path())
        .function(Function::scalar("double", 1_i32, double).deterministic())
        .function(Function::aggregate("product", 1_i32, || Product(1)))
        .function(Function::collation("down", |a: &str, b: &str| b.cmp(a)))
        .function(Function::fallible_collation("up", |a, b| Ok(a.cmp(b))))
        .start()
        .unwrap();
    let sql = "SELECT product(double(value)), 'a' > 'b' COLLATE down, 'a' > 'b' COLLATE up
               FROM json_each('[1, 3]')";
    let found: Vec<(i64, i64, i64)> = node.database("app").unwrap().query_as(sql, ()).unwrap();
    assert_eq!(found, [(12, 1, 0)]);
}
