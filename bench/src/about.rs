//! What a run is: its command, the machine, the systems with their versions and settings.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::machine;
use crate::plan::{Part, Plan};
use crate::process::{find, first_line};
use crate::systems::{Kind, LOADS_PROGRAM, Presence};

/// What is stated about a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct About {
    /// The command that began it.
    pub(crate) command: String,
    /// When it began.
    pub(crate) date: String,
    /// The commit from which the benchmark, and the Ringlite in it, was built.
    pub(crate) commit: Option<String>,
    /// The machine: what is stated, and how it is.
    pub(crate) machine: Vec<(String, String)>,
    /// Seconds of each measure, without its warm-up.
    pub(crate) seconds: f64,
    /// How often each measure was to be taken.
    pub(crate) repetitions: usize,
    /// The systems that are measured.
    pub(crate) systems: Vec<AboutSystem>,
    /// The systems that were asked for and are not installed.
    pub(crate) missing: Vec<Missing>,
    /// What was wrong with the machine when the run began.
    pub(crate) warning: Option<String>,
}

/// A system that is measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AboutSystem {
    pub(crate) system: String,
    pub(crate) version: String,
    pub(crate) settings: String,
    /// Its name in tables and charts, if that differs from `system`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<String>,
}

impl AboutSystem {
    /// Its name in tables and charts.
    pub(crate) fn label(&self) -> &str {
        self.label.as_deref().unwrap_or(&self.system)
    }
}

/// A system that is not.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Missing {
    pub(crate) system: String,
    pub(crate) why: String,
}

impl About {
    /// States what can be known now, and takes the systems out of `plan` that are not installed.
    pub(crate) fn new(plan: &mut Plan, directory: &Path, peers: Option<&Path>) -> Self {
        let mut about = Self::without_systems(directory, plan.length, plan.repetitions);
        plan.retain(|kind| about.take_system(kind, kind.presence(peers)));
        let is_external = |part: &Part| part.external_workload().is_some();
        if plan.parts.iter().any(is_external) && find(LOADS_PROGRAM, peers).is_none() {
            plan.parts.retain(|part| !is_external(part));
            about.missing.push(Missing {
                system: "TPC-C and YCSB".to_owned(),
                why: format!("{LOADS_PROGRAM} is not installed"),
            });
        }
        about
    }

    /// Describes the command and the machine.
    pub(crate) fn without_systems(directory: &Path, length: Duration, repetitions: usize) -> Self {
        Self {
            command: command_line(),
            date: first_line(Path::new("date"), &["-u", "+%Y-%m-%d %H:%M:%S UTC"])
                .unwrap_or_default(),
            commit: Some(ringlite_node::version::build().commit),
            machine: machine::described(directory),
            seconds: length.as_secs_f64(),
            repetitions,
            warning: machine::warning_if_busy(),
            ..Self::default()
        }
    }

    /// Notes a system once. Whether it is there.
    fn take_system(&mut self, kind: Kind, presence: Presence) -> bool {
        let system = kind.system().to_owned();
        match presence {
            Presence::Here { version, settings } => {
                if self.systems.iter().all(|known| known.system != system) {
                    self.systems.push(AboutSystem {
                        system,
                        version,
                        settings: settings.to_owned(),
                        label: None,
                    });
                }
                true
            }
            Presence::Missing(why) => {
                self.missing.push(Missing { system, why });
                false
            }
        }
    }
}

/// The command, without the directory of the binary.
fn command_line() -> String {
    let arguments = std::env::args().skip(1);
    arguments.fold("ringlite-bench".to_owned(), |line, word| line + " " + &word)
}

/// A time in minutes and seconds.
pub(crate) fn minutes(time: Duration) -> String {
    let seconds = time.as_secs();
    format!("{}:{:02} min", seconds / 60, seconds % 60)
}
