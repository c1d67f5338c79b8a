//! Values on their way into statements, and rows on their way out.

use ringlite::rusqlite::types::{FromSql, FromSqlResult, ValueRef};
use ringlite::{
    Column, ColumnIndex, ColumnKind, Database, Parameters, Row, RowBatch, Rows, ToValue, Value,
    params,
};

use crate::{directory, start};

/// A type of the program's own.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Celsius(f64);

impl ToValue for Celsius {
    fn to_value(&self) -> Value {
        Value::Real(self.0)
    }
}

impl FromSql for Celsius {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        f64::column_result(value).map(Self)
    }
}

impl Parameters for Celsius {
    fn into_values(self) -> Vec<Value> {
        vec![self.to_value()]
    }
}

/// Names a column in the program's own way.
#[derive(Clone, Copy, Debug)]
struct Last;

impl ColumnIndex for Last {
    fn position(&self, columns: &[Column]) -> Option<usize> {
        columns.len().checked_sub(1)
    }
}

#[test]
fn each_type_has_its_value() {
    let integers = params![true, -1_i8, -1_i16, -1_i32, -1_i64, 1_u8, 1_u16, 1_u32];
    let expected = [1, -1, -1, -1, -1, 1, 1, 1].map(Value::Integer);
    assert_eq!(integers, expected);
    assert_eq!(params![0.5_f32, 0.5_f64], [0.5, 0.5].map(Value::Real));
    let texts = params!["é", String::from("é"), &"é", Some("é")];
    assert_eq!(texts, vec![Value::Text("é".to_owned()); 4]);
    let blobs = params![
        [1_u8, 2],
        vec![1_u8, 2],
        &[1_u8, 2][..],
        Value::Blob(vec![1, 2])
    ];
    assert_eq!(blobs, vec![Value::Blob(vec![1, 2]); 4]);
    assert_eq!(params![None::<i64>], vec![Value::Null]);
    assert_eq!(params![], Vec::new());
}

/// What a statement gives that returns its parameters.
fn given(database: &Database, sql: &str, parameters: impl Parameters) -> Vec<Value> {
    let rows: Rows = database.query(sql, parameters).unwrap();
    rows.into_values().remove(0)
}

#[test]
fn parameters_come_in_several_forms() {
    let data = directory();
    let (node, _) = start(data.path());
    let database = node.database("app").unwrap();
    let pair = vec![Value::Integer(1), Value::Integer(2)];
    assert_eq!(given(&database, "SELECT 1, 2", ()), pair);
    assert_eq!(given(&database, "SELECT ?, ?", [1, 2]), pair);
    assert_eq!(given(&database, "SELECT ?, ?", pair.as_slice()), pair);
    assert_eq!(given(&database, "SELECT ?, ?", pair.clone()), pair);
    let mixed: [&dyn ToValue; 2] = [&1, &"two"];
    let expected = [Value::Integer(1), Value::Text("two".to_owned())];
    assert_eq!(given(&database, "SELECT ?, ?", mixed), expected);
    assert_eq!(
        given(&database, "SELECT ?", Celsius(0.5)),
        [Value::Real(0.5)]
    );
}

#[test]
fn a_row_gives_values_by_name_and_position() {
    let data = directory();
    let (node, _) = start(data.path());
    let database = node.database("app").unwrap();
    let sql = "SELECT 1 AS one, 'zwei' AS two, 3.5 AS three UNION ALL SELECT 4, NULL, x'05'";
    let rows: Rows = database.query(sql, ()).unwrap();
    assert_eq!((rows.len(), rows.is_empty()), (2, false));
    let columns: &[Column] = rows.columns();
    let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
    assert_eq!(names, ["one", "two", "three"]);

    let first: Row<'_> = rows.first().unwrap();
    assert_eq!(first.get::<i64>(0), Ok(1));
    assert_eq!(first.get::<String>("TWO"), Ok("zwei".to_owned()));
    assert_eq!(first.get::<Celsius>(Last), Ok(Celsius(3.5)));
    assert!(first.get::<i64>("two").is_err() && first.get::<i64>(3).is_err());
    let second = rows.iter().nth(1).unwrap();
    assert_eq!(second.get::<Option<String>>("two"), Ok(None));
    let values: &[Value] = second.values();
    assert_eq!(values[2], Value::Blob(vec![5]));
    let all: Vec<Vec<Value>> = rows.into_values();
    assert_eq!(all[1][0], Value::Integer(4));
}

#[test]
fn a_batch_consists_of_columns_and_rows() {
    let kinds =
        [Some("datetime"), Some("BOOLEAN"), Some("TEXT"), None].map(ColumnKind::of_declared_type);
    let number = |kind: ColumnKind| match kind {
        ColumnKind::DateTime => 0,
        ColumnKind::Boolean => 1,
        ColumnKind::Plain => 2,
    };
    assert_eq!(kinds.map(number), [0, 1, 2, 2]);
    let column = Column {
        name: String::from("a"),
        kind: ColumnKind::default(),
    };
    let batch = RowBatch {
        columns: std::sync::Arc::new([column]),
        rows: vec![vec![Value::Null]],
        complete: true,
    };
    assert_eq!("A".position(&batch.columns), Some(0));
    assert_eq!(batch.columns[0].kind, ColumnKind::Plain);
}

#[test]
fn the_element_type_of_a_slice_of_parameters_is_inferred() {
    fn count(parameters: impl Parameters) -> usize {
        parameters.into_values().len()
    }
    let collected: Vec<_> = [1_i64, 2].into_iter().map(Into::into).collect();
    assert_eq!(count(collected.as_slice()), 2);
    assert_eq!(count(&[1_i64.into(), 2.5.into()][..]), 2);
    assert_eq!(count(&[][..]), 0);
}
