//! Deserializes a row again with [other forms](super::conversions) of the rejected values.
//!
//! With `#[serde(flatten)]` an error does not show its column, because serde buffers the values
//! first. All values are then replaced by numbered *probes*, which few types accept. Each rejected
//! probe names the next column that serde reads, so later errors belong to that column.

use serde::de::Deserialize;
use serde_json::Value as Json;

use super::{Columns, Form, Mismatch, conversions};
use crate::rows::Row;

/// Column N has the probe `PROBE_BASE + N`. It is a float, whose value an error keeps.
pub(super) const PROBE_BASE: f64 = -7.0e14;

/// The column whose probe this is.
pub(super) fn column_of_probe(value: f64) -> Option<usize> {
    let column = value - PROBE_BASE;
    ((0.0..32_768.0).contains(&column) && column.fract() == 0.0).then_some(column as usize)
}

/// The forms that remain for one column, and the error of its own value.
struct Rejected {
    forms: std::vec::IntoIter<Json>,
    error: Mismatch,
}

/// Continues after a first attempt with the plain values has failed with `error`.
pub(super) fn deserialize<'a, T: Deserialize<'a>>(
    row: &Row<'a>,
    mut error: Mismatch,
) -> Result<T, Mismatch> {
    let count = row.values().len();
    let (mut forms, mut fields) = (vec![Form::Plain; count], Vec::new());
    let mut rejected: Vec<Option<Rejected>> = (0..count).map(|_| None).collect();
    let (mut has_probed, mut probed_last) = (false, None);
    loop {
        let is_probe = |column: &usize| matches!(forms.get(*column), Some(Form::Probe));
        if let Some(field) = error.missing_field {
            // A flattened struct does not announce its fields, which match in any case.
            let mut names = row.columns().iter().map(|column| &column.name);
            if fields.contains(&field) || !names.any(|name| name.eq_ignore_ascii_case(field)) {
                return Err(error);
            }
            fields.push(field);
        } else if let Some(column) = error.probe.or(error.column).filter(is_probe) {
            (forms[column], probed_last) = (Form::Plain, Some(column));
        } else if let Some(column) = error.column.or(probed_last) {
            let rest = rejected[column].get_or_insert_with(|| Rejected {
                forms: conversions::of(&row.values()[column], &error.expected).into_iter(),
                error: error.in_column(row, column),
            });
            forms[column] = Form::Converted(rest.forms.next().ok_or_else(|| rest.error.clone())?);
        } else if std::mem::replace(&mut has_probed, true) {
            return Err(error);
        } else {
            let plain = forms.iter_mut().filter(|form| matches!(form, Form::Plain));
            plain.for_each(|form| *form = Form::Probe);
        }
        error = loop {
            let attempt = T::deserialize(Columns::new(row, &forms, &fields));
            let mut probes = forms.iter_mut().filter(|form| matches!(form, Form::Probe));
            match (attempt, probes.next()) {
                (Err(error), _) => break error,
                (Ok(value), None) => return Ok(value),
                // These probes were accepted or ignored, as by an `f64`.
                (Ok(_), Some(first)) => {
                    probes.chain([first]).for_each(|form| *form = Form::Plain);
                    probed_last = None;
                }
            }
        };
    }
}
