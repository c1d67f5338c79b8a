//! The settings of a node that is a guest in an application written for dqlite.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use ringlite_bindings::log::{self, Level};
use ringlite_node::startup::settings::{CONFIG_VARIABLE, SETTINGS, Setting};
use ringlite_node::startup::{Management, NodeSettings, Timeouts};
use ringlite_os::transport::Dialer;

use crate::{Error, Result};

/// With an empty directory, these ids start a cluster.
const BOOTSTRAP_IDS: [u64; 2] = [1, 0x2dc1_7185_8c31_55be];
/// Heartbeats pass through the application's scheduler, which may pause them.
const TIMEOUTS: Timeouts = Timeouts {
    heartbeat: Duration::from_millis(100),
    election: Duration::from_secs(1),
};
/// An idle transaction is never rolled back, as in dqlite. The setting has no value for that.
const TEN_YEARS: Duration = Duration::from_hours(10 * 365 * 24);

/// The settings that the application decides, or that this library has no use for. A name that ends
/// in `-` is a prefix.
const NOT_CONFIGURABLE: &[&str] = &[
    "advertise-address",
    "cluster",
    "console",
    "data",
    "discover",
    "expect",
    "format-level-max",
    "http",
    "http-",
    "id",
    "join",
    "leader-priority",
    "listen",
    "log-format",
    "read-replica",
    "shards",
    "spread",
    "standbys",
    "tls-",
    "voter-gone-after",
    "voters",
    "webhook",
    "webhook-",
];

pub(crate) fn defaults(id: u64, address: &str, data: &Path) -> NodeSettings {
    let mut settings = NodeSettings::new(data);
    settings.id = Some(id);
    settings.advertise_address = Some(address.to_owned());
    settings.dialer = Some(Dialer::new(crate::socket::connect));
    settings.management = Management::Application {
        bootstraps: BOOTSTRAP_IDS.contains(&id),
    };
    // Polling, and keeping the cores awake, would affect the whole host.
    (settings.spin, settings.save_power) = (Some(Duration::ZERO), true);
    settings.log_level = "warn";
    settings.shard.timeouts = TIMEOUTS;
    settings.shard.limits.statement_time = Duration::ZERO;
    settings.shard.idle_time = TEN_YEARS;
    settings
}

/// dqlite's timeouts for a network latency, rounded up to what a node supports.
pub(crate) fn timeouts_for(latency: Duration) -> Result<Timeouts> {
    const TICK_MS: u64 = 10;
    const ELECTION_TICKS_MIN: u64 = 4;
    if !(Duration::from_millis(1)..=Duration::from_hours(1)).contains(&latency) {
        return Err(Error::misuse(
            "the network latency must be from 1 ms to 1 hour",
        ));
    }
    let ticks = |time: Duration| (time.as_millis() as u64).div_ceil(TICK_MS);
    Ok(Timeouts {
        heartbeat: Duration::from_millis(ticks(latency * 3 / 2) * TICK_MS),
        election: Duration::from_millis(ticks(latency * 15).max(ELECTION_TICKS_MIN) * TICK_MS),
    })
}

/// Applies the `RINGLITE_*` variables, which override the application's calls.
pub(crate) fn load_variables(
    settings: &mut NodeSettings,
    lookup: impl Fn(&str) -> Option<OsString>,
) -> Result<()> {
    let is_configurable = |setting: &&Setting| {
        let name = setting.name;
        !(NOT_CONFIGURABLE.iter())
            .any(|it| name == *it || it.ends_with('-') && name.starts_with(it))
    };
    let (configurable, others): (Vec<_>, Vec<_>) = SETTINGS.iter().partition(is_configurable);
    let others = others.into_iter().map(Setting::variable);
    let mut others = others.chain([CONFIG_VARIABLE.to_owned()]);
    if let Some(name) = others.find(|name| lookup(name).is_some()) {
        return Err(Error::new(format!(
            "{name} has no effect in an application that uses libdqlite: unset it"
        )));
    }
    Ok(settings.load_variables(configurable, lookup)?)
}

/// Applies the settings that concern the library's whole copy of Ringlite and SQLite.
pub(crate) fn configure_process(settings: &NodeSettings) {
    ringlite_sql::remove_default_heap_limit();
    let write = |level: Level, line: &str| {
        use std::io::Write as _;
        // Unlike `eprintln!`, this does not panic if standard error is closed.
        let _ = std::io::stderr().write_all(format!("ringlite: {level} {line}\n").as_bytes());
    };
    let level = settings.log_level.parse().unwrap_or(Level::WARN);
    // This fails only in a forked child, for a kind of node that this library does not start.
    drop(log::set(level, Some(Box::new(write))));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_takes_effect_or_is_an_error() {
        let load = |variable: &'static str, value: &'static str| {
            let mut settings = defaults(1, "1", Path::new("data"));
            let lookup = |name: &str| (name == variable).then(|| value.into());
            load_variables(&mut settings, lookup).map(|()| settings)
        };
        let settings = load("RINGLITE_BACKUP_TO", "/backups").unwrap();
        assert_eq!(settings.backup.destination.as_deref(), Some("/backups"));
        assert!(load("RINGLITE_IDLE_TRANSACTION_TIMEOUT", "5s").is_ok());
        for variable in ["RINGLITE_ID", "RINGLITE_TLS_CA", "RINGLITE_CONFIG"] {
            let message = load(variable, "1").err().unwrap().message;
            assert!(message.starts_with(variable), "{message}");
        }
    }

    #[test]
    fn a_latency_gives_valid_timeouts() {
        let of = |ms| {
            let timeouts = timeouts_for(Duration::from_millis(ms)).ok()?;
            Some([timeouts.heartbeat, timeouts.election].map(|time| time.as_millis()))
        };
        assert_eq!(
            [of(0), of(1), of(20)],
            [None, Some([10, 40]), Some([30, 300])]
        );
    }
}
