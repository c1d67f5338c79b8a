//! Metrics output: the Prometheus text format, and JSON.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

/// A list of metrics, in output order.
#[derive(Default)]
pub(super) struct Metrics(Vec<Metric>);

/// A metric, with one sample for each set of labels.
pub(super) struct Metric {
    name: &'static str,
    kind: Kind,
    help: &'static str,
    values: Vec<Sample>,
}

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A value that can increase and decrease.
    Gauge,
    /// A value that only increases, until the node restarts.
    Counter,
    /// Quantiles, sum and count of a latency.
    Summary,
}

struct Sample {
    /// The suffix of the metric name: `_sum` or `_count` in a summary, otherwise empty.
    suffix: &'static str,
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

    /// Adds a metric with a single, unlabelled sample.
    pub(super) fn one(&mut self, name: &'static str, kind: Kind, help: &'static str, value: f64) {
        self.begin(name, kind, help).put(&[], value);
    }

    /// Renders the Prometheus text format.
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
            for sample in values {
                let labels = sample.labels.iter().map(|(label, value)| {
                    let value = value
                        .replace('\\', "\\\\")
                        .replace('"', "\\\"")
                        .replace('\n', "\\n");
                    format!("{label}=\"{value}\"")
                });
                let labels = labels.collect::<Vec<_>>().join(",");
                let (suffix, value) = (sample.suffix, sample.value);
                let _ = if labels.is_empty() {
                    writeln!(out, "{name}{suffix} {value}")
                } else {
                    writeln!(out, "{name}{suffix}{{{labels}}} {value}")
                };
            }
        }
        out
    }

    /// Renders an object that maps each name to a value, or to a list of labelled values.
    pub(super) fn to_json(&self) -> Value {
        let mut all = Map::new();
        for metric in &self.0 {
            for suffix in ["", "_sum", "_count"] {
                let values = metric.values.iter().filter(|at| at.suffix == suffix);
                let samples: Vec<_> = values.map(Sample::to_json).collect();
                let samples = match &samples[..] {
                    [] => continue,
                    [Value::Number(one)] => Value::Number(one.clone()),
                    _ => Value::Array(samples),
                };
                all.insert(format!("{}{suffix}", metric.name), samples);
            }
        }
        Value::Object(all)
    }
}

impl Metric {
    pub(super) fn put(&mut self, labels: &[(&'static str, &str)], value: f64) {
        self.put_part("", labels, value);
    }

    /// Adds a sample with a name suffix, such as a summary's `_sum`.
    pub(super) fn put_part(
        &mut self,
        suffix: &'static str,
        labels: &[(&'static str, &str)],
        value: f64,
    ) {
        let labels = labels
            .iter()
            .map(|(label, value)| (*label, (*value).to_owned()));
        self.values.push(Sample {
            suffix,
            labels: labels.collect(),
            value,
        });
    }
}

impl Sample {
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

    fn example() -> Metrics {
        let mut metrics = Metrics::default();
        metrics.one("a_bytes", Kind::Gauge, "Bytes.", 1e9);
        let times = metrics.begin("b_seconds", Kind::Summary, "Times.");
        times.put(&[("name", "x\"} 1\n# y\\")], 0.5);
        times.put_part("_count", &[], 2.0);
        metrics
    }

    #[test]
    fn label_values_are_escaped() {
        let expected = "\
# HELP a_bytes Bytes.
# TYPE a_bytes gauge
a_bytes 1000000000
# HELP b_seconds Times.
# TYPE b_seconds summary
b_seconds{name=\"x\\\"} 1\\n# y\\\\\"} 0.5
b_seconds_count 2
";
        assert_eq!(example().to_text(), expected);
    }

    #[test]
    fn json_is_keyed_by_metric_name() {
        let expected = json!({
            "a_bytes": 1e9,
            "b_seconds": [{"name": "x\"} 1\n# y\\", "value": 0.5}],
            "b_seconds_count": 2.0,
        });
        assert_eq!(example().to_json(), expected);
    }
}
