//! Metrics, in the forms of those who read them.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

/// Metrics under their names, in the order in which they are told.
#[derive(Default)]
pub(super) struct Metrics(Vec<Metric>);

/// A metric: its values, which differ by their labels.
pub(super) struct Metric {
    name: &'static str,
    kind: Kind,
    help: &'static str,
    values: Vec<Measured>,
}

/// What may become of the values of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// They go up and down.
    Gauge,
    /// They only grow, until the node starts anew.
    Counter,
    /// They tell how long something has taken.
    Summary,
}

struct Measured {
    /// Of the name, for the parts of a summary.
    ending: &'static str,
    labels: Vec<(&'static str, String)>,
    value: f64,
}

impl Metrics {
    pub(super) fn begin(
        &mut self,
        name: &'static str,
        kind: Kind,
        help: &'static str,
    ) -> &mut Metric {
        self.0.push(Metric {
            name,
            kind,
            help,
            values: Vec::new(),
        });
        let last = self.0.len() - 1;
        &mut self.0[last]
    }

    /// One that has a single value.
    pub(super) fn one(&mut self, name: &'static str, kind: Kind, help: &'static str, value: f64) {
        self.begin(name, kind, help).put(&[], value);
    }

    /// As Prometheus reads them.
    pub(super) fn to_text(&self) -> String {
        let mut out = String::new();
        for Metric {
            name,
            kind,
            help,
            values,
        } in &self.0
        {
            let kind = match kind {
                Kind::Gauge => "gauge",
                Kind::Counter => "counter",
                Kind::Summary => "summary",
            };
            let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
            for measured in values {
                let labels = measured.labels.iter().map(|(label, value)| {
                    let value = value
                        .replace('\\', "\\\\")
                        .replace('"', "\\\"")
                        .replace('\n', "\\n");
                    format!("{label}=\"{value}\"")
                });
                let labels = labels.collect::<Vec<_>>().join(",");
                let (ending, value) = (measured.ending, measured.value);
                let _ = match labels.is_empty() {
                    true => writeln!(out, "{name}{ending} {value}"),
                    false => writeln!(out, "{name}{ending}{{{labels}}} {value}"),
                };
            }
        }
        out
    }

    /// As an object: a value by its name, or a list of values with their labels.
    pub(super) fn to_json(&self) -> Value {
        let mut all = Map::new();
        for metric in &self.0 {
            for ending in ["", "_sum", "_count"] {
                let values = metric.values.iter().filter(|at| at.ending == ending);
                let told: Vec<_> = values.map(Measured::to_json).collect();
                let told = match &told[..] {
                    [] => continue,
                    [Value::Number(one)] => Value::Number(one.clone()),
                    _ => Value::Array(told),
                };
                all.insert(format!("{}{ending}", metric.name), told);
            }
        }
        Value::Object(all)
    }
}

impl Metric {
    pub(super) fn put(&mut self, labels: &[(&'static str, &str)], value: f64) {
        self.put_part("", labels, value);
    }

    /// A part of a summary.
    pub(super) fn put_part(
        &mut self,
        ending: &'static str,
        labels: &[(&'static str, &str)],
        value: f64,
    ) {
        let labels = labels
            .iter()
            .map(|(label, value)| (*label, (*value).to_owned()));
        self.values.push(Measured {
            ending,
            labels: labels.collect(),
            value,
        });
    }
}

impl Measured {
    fn to_json(&self) -> Value {
        if self.labels.is_empty() {
            return json!(self.value);
        }
        let labels = self
            .labels
            .iter()
            .map(|(label, value)| (*label, json!(value)));
        let all = labels.chain([("value", json!(self.value))]);
        Value::Object(all.map(|(name, value)| (name.to_owned(), value)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> Metrics {
        let mut metrics = Metrics::default();
        metrics.one("a_bytes", Kind::Gauge, "Bytes.", 1e9);
        let times = metrics.begin("b_seconds", Kind::Summary, "Times.");
        times.put(&[("name", "x\"} 1\n# y\\")], 0.5);
        times.put_part("_count", &[], 2.0);
        metrics
    }

    #[test]
    fn a_label_stays_one_whatever_its_text() {
        let expected = "\
# HELP a_bytes Bytes.
# TYPE a_bytes gauge
a_bytes 1000000000
# HELP b_seconds Times.
# TYPE b_seconds summary
b_seconds{name=\"x\\\"} 1\\n# y\\\\\"} 0.5
b_seconds_count 2
";
        assert_eq!(some().to_text(), expected);
    }

    #[test]
    fn values_have_their_names_in_json() {
        let expected = json!({
            "a_bytes": 1e9,
            "b_seconds": [{"name": "x\"} 1\n# y\\", "value": 0.5}],
            "b_seconds_count": 2.0,
        });
        assert_eq!(some().to_json(), expected);
    }
}
