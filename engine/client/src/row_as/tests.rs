use std::collections::BTreeMap;
use std::net::IpAddr;

use ringlite_types::{Column, ColumnKind};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::Rows;

fn row(columns: &[(&str, Value)]) -> Rows {
    let (names, values): (Vec<_>, Vec<_>) = columns.iter().cloned().unzip();
    let column = |name: &str| Column {
        name: name.to_owned(),
        kind: ColumnKind::Plain,
        declared_type: None,
    };
    Rows::new(ringlite_types::RowBatch {
        columns: names.into_iter().map(column).collect(),
        rows: vec![values],
        complete: true,
    })
}

fn read<T: DeserializeOwned>(columns: &[(&str, Value)]) -> Result<T, String> {
    let rows = row(columns);
    let read = rows.first().unwrap().to();
    read.map_err(|error| error.to_string())
}

fn text(text: &str) -> Value {
    Value::Text(text.into())
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Placed,
    Paid,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Cents(u32);

#[derive(Debug, PartialEq, Deserialize)]
#[serde(try_from = "i64")]
struct Even(i64);

impl TryFrom<i64> for Even {
    type Error = String;

    fn try_from(value: i64) -> Result<Self, String> {
        match value % 2 {
            0 => Ok(Self(value)),
            _ => Err(format!("{value} is odd")),
        }
    }
}

#[derive(Debug, PartialEq, Deserialize)]
struct Order {
    id: i64,
    state: State,
    price: Cents,
    weight: f64,
    is_gift: bool,
    key: [u8; 2],
    proof: Vec<u8>,
    note: Option<String>,
    #[serde(default)]
    tries: u8,
}

fn order() -> Vec<(&'static str, Value)> {
    vec![
        ("note", Value::Null),
        ("ID", Value::Integer(7)),
        ("state", text("paid")),
        ("price", Value::Integer(1999)),
        ("weight", Value::Integer(2)),
        ("is_gift", Value::Integer(1)),
        ("of no field", text("x")),
        ("key", Value::Blob(vec![0, 255])),
        ("proof", Value::Blob(vec![])),
    ]
}

#[test]
fn a_struct_is_read_by_the_names_of_the_columns() {
    let expected = Order {
        id: 7,
        state: State::Paid,
        price: Cents(1999),
        weight: 2.0,
        is_gift: true,
        key: [0, 255],
        proof: Vec::new(),
        note: None,
        tries: 0,
    };
    assert_eq!(read(&order()), Ok(expected));
}

#[test]
fn what_does_not_fit_is_said_of_its_column() {
    let cases = [
        (
            "ID",
            text("7"),
            "column \"ID\": invalid type: string \"7\", expected i64",
        ),
        (
            "ID",
            Value::Null,
            "column \"ID\": invalid type: unit value, expected i64",
        ),
        (
            "state",
            text("lost"),
            "column \"state\": unknown variant `lost`, expected `placed` or `paid`",
        ),
        (
            "price",
            Value::Integer(-1),
            "column \"price\": invalid value: integer `-1`, expected u32",
        ),
        (
            "price",
            Value::Real(1.5),
            "column \"price\": invalid type: floating point `1.5`, expected u32",
        ),
        (
            "is_gift",
            text("yes"),
            "column \"is_gift\": invalid type: string \"yes\", expected a boolean",
        ),
        (
            "key",
            Value::Blob(vec![1; 3]),
            "column \"key\": invalid length 3, expected 2 elements in sequence",
        ),
        (
            "note",
            Value::Blob(vec![65]),
            "column \"note\": invalid type: byte array, expected a string",
        ),
    ];
    for (name, value, expected) in cases {
        let mut columns = order();
        let place = columns.iter().position(|(known, _)| *known == name);
        columns[place.unwrap()].1 = value;
        assert_eq!(read::<Order>(&columns), Err(expected.into()));
    }
    let missing = read::<Order>(&order()[..1]);
    assert_eq!(
        missing,
        Err("there is no column \"id\" in the result".into())
    );
    let twice = [order(), vec![("id", Value::Integer(8))]].concat();
    let error = read::<Order>(&twice).unwrap_err();
    assert!(
        error.contains("two columns of the result are named \"id\""),
        "{error}"
    );
}

#[test]
fn a_tuple_is_read_by_the_order_of_the_columns() {
    let columns = [
        ("a", Value::Integer(1)),
        ("a", text("x")),
        ("b", Value::Null),
    ];
    type Wanted = (u8, String, Option<State>);
    assert_eq!(read::<Wanted>(&columns), Ok((1, "x".into(), None)));
    let errors = [
        (
            read::<Wanted>(&columns[..2]).unwrap_err(),
            "a row of 2 columns: invalid length 2, expected a tuple of size 3",
        ),
        (
            read::<(u8, String)>(&columns).unwrap_err(),
            "a row of 3 columns: invalid length 3, expected a tuple of size 2",
        ),
        (
            read::<(u8, u8, Option<u8>)>(&columns).unwrap_err(),
            "column \"a\": invalid type: string \"x\", expected u8",
        ),
        (
            read::<u8>(&columns).unwrap_err(),
            "a row of 3 columns: invalid type: map, expected u8",
        ),
        (
            read::<State>(&columns).unwrap_err(),
            "a row of 3 columns: invalid type: map, expected enum State",
        ),
    ];
    for (error, expected) in errors {
        assert_eq!(error, expected);
    }
}

#[test]
fn a_single_column_is_read_as_its_value() {
    let one = |value| [("a", value)];
    assert_eq!(read(&one(Value::Integer(3))), Ok(3_u8));
    assert_eq!(read(&one(Value::Integer(3))), Ok((3_u8,)));
    assert_eq!(read(&one(Value::Integer(3))), Ok(Some(Cents(3))));
    assert_eq!(read(&one(Value::Integer(0))), Ok(false));
    assert_eq!(read(&one(Value::Null)), Ok(None::<Cents>));
    assert_eq!(read(&one(text("placed"))), Ok(State::Placed));
    assert_eq!(read(&one(text("ä"))), Ok('ä'));
    assert_eq!(
        read(&one(text("::1"))),
        Ok(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]))
    );
    assert_eq!(read(&one(Value::Blob(vec![1, 2]))), Ok(vec![1_u8, 2]));
    assert_eq!(read(&one(Value::Blob(vec![1, 2]))), Ok([1_u8, 2]));
    assert_eq!(read(&one(Value::Integer(4))), Ok(Even(4)));
    let odd = read::<Even>(&one(Value::Integer(5)));
    assert_eq!(odd, Err("column \"a\": 5 is odd".into()));
    let large = read::<i8>(&one(Value::Integer(128)));
    assert_eq!(
        large,
        Err("column \"a\": invalid value: integer `128`, expected i8".into())
    );
}

/// serde asks for these without saying what it wants of a column.
#[test]
fn a_row_is_read_as_a_map_or_by_its_tag() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind", rename_all = "lowercase")]
    enum Event {
        Login { user: String },
        Moved { x: i64, y: Option<f64> },
    }
    let moved = [
        ("y", Value::Null),
        ("kind", text("moved")),
        ("user", Value::Null),
        ("x", Value::Integer(-4)),
    ];
    assert_eq!(read(&moved), Ok(Event::Moved { x: -4, y: None }));
    let login = [("kind", text("login")), ("user", text("ada"))];
    assert_eq!(read(&login), Ok(Event::Login { user: "ada".into() }));
    let map: BTreeMap<String, Option<serde_json::Value>> = read(&moved).unwrap();
    assert_eq!(
        (map["x"].clone(), map["y"].clone()),
        (Some((-4).into()), None)
    );
}

#[test]
fn a_struct_may_borrow_from_the_row() {
    #[derive(Deserialize)]
    struct Borrowed<'a> {
        name: &'a str,
        data: &'a [u8],
    }
    let rows = row(&[("name", text("a")), ("data", Value::Blob(vec![1]))]);
    let Borrowed { name, data } = rows.first().unwrap().to().unwrap();
    assert_eq!((name, data), ("a", &[1][..]));
}

#[test]
fn a_field_may_be_read_as_rusqlite_reads_it() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Read {
        #[serde(deserialize_with = "super::from_sql")]
        value: Option<Value>,
        /// To rusqlite all numbers but 0 are true.
        #[serde(deserialize_with = "super::from_sql")]
        flag: bool,
    }
    for stored in [
        Value::Null,
        Value::Integer(-1),
        Value::Real(0.5),
        text("x"),
        Value::Blob(vec![0]),
    ] {
        let value = Some(stored.clone()).filter(|stored| *stored != Value::Null);
        let columns = [("value", stored), ("flag", Value::Integer(2))];
        assert_eq!(read(&columns), Ok(Read { value, flag: true }));
    }
    let refused = read::<Read>(&[("flag", text("yes"))]).unwrap_err();
    assert!(refused.starts_with("column \"flag\": "), "{refused}");
}

#[derive(Debug, PartialEq, Deserialize)]
struct Flags {
    is_new: bool,
    count: i64,
    is_paid: Option<bool>,
    ratio: f64,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Content {
    bytes: Vec<u8>,
    state: State,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Flattened {
    id: i64,
    #[serde(flatten)]
    flags: Flags,
    #[serde(flatten)]
    content: Content,
    #[serde(flatten)]
    rest: BTreeMap<String, serde_json::Value>,
}

#[test]
fn flattened_structs_get_the_same_conversions() {
    let mut columns = [
        ("bytes", Value::Blob(vec![1, 2])),
        ("IS_NEW", Value::Integer(1)),
        ("id", Value::Integer(1)),
        ("count", Value::Integer(1)),
        ("other", text("[1]")),
        ("state", text("paid")),
        ("is_paid", Value::Integer(0)),
        ("ratio", Value::Integer(2)),
    ];
    let expected = Flattened {
        id: 1,
        flags: Flags {
            is_new: true,
            count: 1,
            is_paid: Some(false),
            ratio: 2.0,
        },
        content: Content {
            bytes: vec![1, 2],
            state: State::Paid,
        },
        rest: [("other".to_owned(), "[1]".into())].into(),
    };
    assert_eq!(read(&columns), Ok(expected));
    columns[3].1 = text("many");
    let error = read::<Flattened>(&columns).unwrap_err();
    assert!(
        error.contains("column \"count\": invalid type: string \"many\""),
        "{error}"
    );
    let error = read::<Flattened>(&columns[..3]).unwrap_err();
    assert!(error.contains("there is no column \"count\""), "{error}");
}

#[test]
fn no_type_gets_a_form_that_is_meant_for_another() {
    assert!(read::<String>(&[("updated_date", Value::Integer(5))]).is_err());
    assert!(read::<Vec<i64>>(&[("day", text("2030-01-02"))]).is_err());
    assert!(read::<[u8; 4]>(&[("hour", text("12:30"))]).is_err());
    let document = read(&[("details", Value::Blob(b"[true]".to_vec()))]);
    assert_eq!(document, Ok(serde_json::json!([true])));
}
