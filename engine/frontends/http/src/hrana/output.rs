//! Writes the responses to pipelines and cursors.

use ringlite_types::{PackedRows, ValueRef};

use super::baton::Baton;
use super::errors::Problem;
use super::execution::{Answer, Description};
use super::prepared::{Outcome, Output};
use crate::responses::Response;
use crate::results::{JsonWriter, respond};

const NANOSECONDS_PER_MILLISECOND: f64 = 1e6;

pub(super) fn pipeline(
    baton: Option<Baton>,
    answers: Vec<Answer>,
    memory: impl Send + 'static,
) -> Response {
    respond(false, |mut out| async move {
        write_baton(&mut out, baton);
        out.raw(",\"results\":[");
        for (number, answer) in answers.into_iter().enumerate() {
            separate(&mut out, number).await;
            write_answer(&mut out, &answer).await;
        }
        out.raw("]}");
        drop(memory);
        out
    })
}

/// One JSON object per line.
pub(super) fn cursor(
    baton: Option<Baton>,
    answers: Vec<Answer>,
    memory: impl Send + 'static,
) -> Response {
    let Ok([Answer::Batch(outcomes)]) = <[_; 1]>::try_from(answers) else {
        unreachable!("a cursor runs one batch");
    };
    respond(false, |mut out| async move {
        write_baton(&mut out, baton);
        out.raw("}\n");
        for (step, outcome) in outcomes.into_iter().enumerate() {
            match &outcome {
                None => {}
                Some(Ok(output)) => write_step(&mut out, step, output).await,
                Some(Err(problem)) => {
                    out.display(format_args!(
                        r#"{{"type":"step_error","step":{step},"error":"#
                    ));
                    write_problem(&mut out, problem).await;
                    out.raw("}\n");
                }
            }
            out.flush_if_full().await;
        }
        drop(memory);
        out
    })
}

async fn write_step(out: &mut JsonWriter, step: usize, output: &Output) {
    out.display(format_args!(r#"{{"type":"step_begin","step":{step},"#));
    write_columns(out, output.rows.as_deref()).await;
    out.raw("}\n");
    write_rows(out, output, [r#"{"type":"row","row":"#, "}\n", ""]).await;
    out.raw(r#"{"type":"step_end","#);
    write_counts(out, output);
    out.raw("}\n");
}

fn write_baton(out: &mut JsonWriter, baton: Option<Baton>) {
    match baton {
        Some(baton) => out.display(format_args!(r#"{{"baton":"{baton}","base_url":null"#)),
        None => out.raw(r#"{"baton":null,"base_url":null"#),
    }
}

/// Writes the comma before an item.
async fn separate(out: &mut JsonWriter, number: usize) {
    out.flush_if_full().await;
    out.raw(if number == 0 { "" } else { "," });
}

async fn write_answer(out: &mut JsonWriter, answer: &Answer) {
    let begin = |out: &mut JsonWriter, kind: &str| {
        out.display(format_args!(
            r#"{{"type":"ok","response":{{"type":"{kind}""#
        ));
    };
    match answer {
        Answer::Execute(Ok(output)) => {
            begin(out, "execute");
            out.raw(",\"result\":");
            write_output(out, output).await;
        }
        Answer::Execute(Err(problem)) | Answer::Failed(problem) => {
            out.raw(r#"{"type":"error","error":"#);
            write_problem(out, problem).await;
            return out.raw("}");
        }
        Answer::Batch(outcomes) => {
            begin(out, "batch");
            Box::pin(write_batch(out, outcomes)).await;
        }
        Answer::Describe(description) => {
            begin(out, "describe");
            Box::pin(write_description(out, description)).await;
        }
        Answer::Autocommit(is_autocommit) => {
            begin(out, "get_autocommit");
            out.display(format_args!(",\"is_autocommit\":{is_autocommit}"));
        }
        Answer::Done(kind) => begin(out, kind),
    }
    out.raw("}}");
}

async fn write_batch(out: &mut JsonWriter, outcomes: &[Option<Outcome>]) {
    out.raw(r#","result":{"step_results":["#);
    for (number, outcome) in outcomes.iter().enumerate() {
        separate(out, number).await;
        match outcome {
            Some(Ok(output)) => write_output(out, output).await,
            _ => out.raw("null"),
        }
    }
    out.raw(r#"],"step_errors":["#);
    for (number, outcome) in outcomes.iter().enumerate() {
        separate(out, number).await;
        match outcome {
            Some(Err(problem)) => write_problem(out, problem).await,
            _ => out.raw("null"),
        }
    }
    out.raw("]}");
}

async fn write_description(out: &mut JsonWriter, description: &Description) {
    out.raw(r#","result":{"params":["#);
    for (number, name) in description.text.parameters().iter().enumerate() {
        separate(out, number).await;
        out.raw("{\"name\":");
        write_optional(out, name.as_deref()).await;
        out.raw("}");
    }
    out.raw("],");
    let rows = description.output.rows.as_deref();
    write_columns(out, rows).await;
    let is_explain = description.is_explain;
    let is_readonly = rows.is_some_and(|rows| rows.is_readonly);
    out.display(format_args!(
        r#","is_explain":{is_explain},"is_readonly":{is_readonly}}}"#
    ));
}

async fn write_problem(out: &mut JsonWriter, problem: &Problem) {
    out.raw("{\"message\":");
    out.string(problem.message.as_bytes()).await;
    out.display(format_args!(r#","code":"{}""#, problem.code));
    if let Some(code) = &problem.extended_code {
        out.display(format_args!(r#","extended_code":"{code}""#));
    }
    out.raw("}");
}

async fn write_output(out: &mut JsonWriter, output: &Output) {
    out.raw("{");
    write_columns(out, output.rows.as_deref()).await;
    out.raw(",\"rows\":[");
    let rows = write_rows(out, output, ["", "", ","]).await;
    out.raw("],");
    write_counts(out, output);
    let changes = output.changes;
    let time = output.time as f64 / NANOSECONDS_PER_MILLISECOND;
    out.display(format_args!(
        r#","rows_read":{rows},"rows_written":{changes},"query_duration_ms":{time:?}}}"#
    ));
}

fn write_counts(out: &mut JsonWriter, output: &Output) {
    let changes = output.changes;
    out.display(format_args!(
        r#""affected_row_count":{changes},"last_insert_rowid":"#
    ));
    match output.rowid {
        None => out.raw("null"),
        Some(rowid) => out.display(format_args!("\"{rowid}\"")),
    }
}

async fn write_optional(out: &mut JsonWriter, text: Option<&str>) {
    match text {
        Some(text) => out.string(text.as_bytes()).await,
        None => out.raw("null"),
    }
}

async fn write_columns(out: &mut JsonWriter, rows: Option<&PackedRows>) {
    out.raw("\"cols\":[");
    if let Some(rows) = rows {
        for (number, column) in rows.columns.iter().enumerate() {
            separate(out, number).await;
            out.raw("{\"name\":");
            out.string(column.name.as_bytes()).await;
            out.raw(",\"decltype\":");
            let declared = rows.declared[number].as_str();
            write_optional(out, Some(declared).filter(|name| !name.is_empty())).await;
            out.raw("}");
        }
    }
    out.raw("]");
}

/// Writes each row as an array, with texts before, after and between them. Returns their number.
async fn write_rows(
    out: &mut JsonWriter,
    output: &Output,
    [before, after, between]: [&str; 3],
) -> u64 {
    let Some(rows) = &output.rows else {
        return 0;
    };
    if !output.wants_rows {
        return rows.row_count();
    }
    let width = rows.columns.len();
    for (number, value) in rows.values().enumerate() {
        let column = number % width;
        if column == 0 {
            out.raw(if number == 0 { "" } else { between });
            out.raw(before);
            out.raw("[");
        }
        separate(out, column).await;
        write_value(out, value).await;
        if column + 1 == width {
            out.raw("]");
            out.raw(after);
        }
    }
    rows.row_count()
}

async fn write_value(out: &mut JsonWriter, value: ValueRef<'_>) {
    match value {
        ValueRef::Null => out.raw(r#"{"type":"null""#),
        ValueRef::Integer(integer) => {
            out.raw(r#"{"type":"integer","value":""#);
            out.integer(integer);
            out.raw("\"");
        }
        // The protocol has no other notation for an infinity. Its clients ignore unknown fields.
        ValueRef::Real(real) if real.is_infinite() => {
            out.raw(r#"{"type":"float","value":null,"sign":"#);
            out.integer(if real > 0.0 { 1 } else { -1 });
        }
        ValueRef::Real(real) => out.display(format_args!(r#"{{"type":"float","value":{real:?}"#)),
        ValueRef::Text(text) => {
            out.raw(r#"{"type":"text","value":"#);
            out.string(text).await;
        }
        ValueRef::Blob(blob) => {
            out.raw(r#"{"type":"blob","base64":"#);
            out.base64(&data_encoding::BASE64_NOPAD, blob).await;
        }
    }
    out.raw("}");
}
