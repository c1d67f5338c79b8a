//! What one measurement measures: a system in a scenario.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::systems::Kind;
use crate::tables::Tables;
use crate::workload::Workload;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Case {
    pub(crate) system: Kind,
    /// Whether the nodes run the binary of `--baseline`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_baseline: bool,
    #[serde(flatten)]
    pub(crate) scenario: Scenario,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scenario {
    pub(crate) workload: Workload,
    pub(crate) clients: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) condition: Option<Condition>,
}

/// A difference from clients that send back to back, with everything on loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Condition {
    /// An open loop with so many operations per second.
    Rate(u32),
    /// This time is added to each round trip of a client.
    DistanceUs(u32),
    /// Each packet between two nodes takes this time.
    DelayUs(u32),
    /// The limit of each node's traffic to its peers.
    LinkMbit(u32),
}

impl Scenario {
    pub(crate) const fn new(workload: Workload, clients: u32) -> Self {
        Self {
            workload,
            clients,
            condition: None,
        }
    }

    pub(crate) const fn with(mut self, condition: Condition) -> Self {
        self.condition = Some(condition);
        self
    }

    pub(crate) const fn on(self, system: Kind) -> Case {
        Case {
            system,
            is_baseline: false,
            scenario: self,
        }
    }
}

impl Case {
    /// Whether two cases can use one cluster, one after the other. An open loop gets its own,
    /// because the other loads leave a faster system with larger tables.
    pub(crate) fn shares_cluster_with(&self, other: &Self) -> bool {
        let cluster = |case: &Self| {
            let condition = match case.scenario.condition {
                Some(Condition::DistanceUs(_)) => None,
                Some(Condition::LinkMbit(_)) => Some(Condition::LinkMbit(0)),
                condition => condition,
            };
            let tables = case.scenario.workload.tables();
            (case.system, case.is_baseline, tables, condition)
        };
        self.scenario.workload.tables() != Tables::Empty && cluster(self) == cluster(other)
    }
}

/// The name of a system or a workload in options and results.
pub(crate) fn name_of(value: impl Serialize) -> String {
    let name = serde_json::to_value(value).expect("it is a unit variant");
    name.as_str().unwrap_or_default().to_owned()
}

/// The inverse of [`name_of`]. The error lists all names.
pub(crate) fn named<T: DeserializeOwned>(name: &str) -> serde_json::Result<T> {
    serde_json::from_value(name.into())
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (system, scenario) = (name_of(self.system), self.scenario);
        let baseline = if self.is_baseline { "-baseline" } else { "" };
        let (workload, clients) = (name_of(scenario.workload), scenario.clients);
        write!(formatter, "{system}{baseline}/{workload}/{clients}")?;
        match scenario.condition {
            None => Ok(()),
            Some(Condition::Rate(rate)) => write!(formatter, "/rate-{rate}"),
            Some(Condition::DistanceUs(us)) => write!(formatter, "/distance-{us}"),
            Some(Condition::DelayUs(us)) => write!(formatter, "/delay-{us}"),
            Some(Condition::LinkMbit(mbit)) => write!(formatter, "/link-{mbit}"),
        }
    }
}
