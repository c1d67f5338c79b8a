//! What the node tells of itself in numbers.

use std::time::UNIX_EPOCH;

use ringlite_node::executor;
use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::shard::ticks_to_ms;
use ringlite_node::stages::{Stage, StageTimes};
use ringlite_node::storage;
use ringlite_node::users::Rights;
use ringlite_replica::Status;
use ringlite_replica::deltas::DeltaCounts;
use ringlite_replica::request::Account;

use super::Http;
use super::exposition::{Kind, Metrics};

/// A member that the leader has not heard of for longer takes no part.
const SILENT_MS_MAX: u64 = 2_000;

/// A metric of each shard: its name, its kind, its help text, and where it comes from.
type OfShard = (&'static str, Kind, &'static str, fn(&Status) -> f64);

/// Asks each shard, in order.
async fn of_all<T>(http: &Http, ask: impl Fn(flume::Sender<T>) -> ShardCommand) -> Vec<T> {
    let mut all = Vec::new();
    for shard in http.node.shards.all().unwrap_or_default() {
        let (reply, answer) = flume::bounded(1);
        if shard.commands.send(ask(reply)).is_ok()
            && let Ok(answer) = answer.recv_async().await
        {
            all.push(answer);
        }
    }
    all
}

pub(super) async fn read(http: &Http, account: Account) -> Metrics {
    let mut metrics = Metrics::default();
    let shards = of_all(http, ShardCommand::Status).await;
    put_shards(&mut metrics, &shards);
    put_members(&mut metrics, shards.first());
    put_stages(&mut metrics, &of_all(http, ShardCommand::Stages).await);
    let help =
        "The longest time that something has kept the core of a shard, within the last minutes.";
    let held = metrics.begin("ringlite_core_held_seconds", Kind::Gauge, help);
    for (shard, hold) in (0..).zip(of_all(http, ShardCommand::LongestHold).await) {
        held.put(&[("shard", &of(shard))], hold.time().as_secs_f64());
    }
    put_deltas(&mut metrics, &of_all(http, ShardCommand::DeltaCounts).await);
    put_databases(&mut metrics, http, account).await;
    put_process(&mut metrics, http).await;
    put_protection(&mut metrics, http).await;
    metrics
}

fn put_deltas(metrics: &mut Metrics, shards: &[DeltaCounts]) {
    let mut put = |name, help, count: fn(&DeltaCounts) -> u64| {
        let counter = metrics.begin(name, Kind::Counter, help);
        for (shard, counts) in shards.iter().enumerate() {
            counter.put(&[("shard", &of(shard))], count(counts) as f64);
        }
    };
    let help = "Log entries that this node rebuilt from page deltas.";
    put("ringlite_deltas_expanded_total", help, |it| it.expanded);
    let help = "Page deltas that waited for a read from this node's disk.";
    put("ringlite_deltas_cold_total", help, |it| it.cold);
    let help = "Page deltas that the leader had to resend as whole pages.";
    put("ringlite_deltas_failed_total", help, |it| it.failed);
}

/// Databases in which the account has no permission are added up, without their names.
async fn put_databases(metrics: &mut Metrics, http: &Http, account: Account) {
    let help = "The size of a database; (hidden) is the sum of those that the user may not see.";
    let sizes = metrics.begin("ringlite_database_bytes", Kind::Gauge, help);
    let mut hidden_bytes = None;
    for database in of_all(http, ShardCommand::Databases).await.concat() {
        let bytes = (database.page_size * database.page_count) as f64;
        match http
            .node
            .shards
            .users()
            .rights(account, Some(&database.name))
        {
            Rights::NONE => *hidden_bytes.get_or_insert(0.0) += bytes,
            _ => sizes.put(&[("database", &database.name)], bytes),
        }
    }
    if let Some(bytes) = hidden_bytes {
        sizes.put(&[("database", "(hidden)")], bytes);
    }
}

/// The label of a shard.
fn of(shard: usize) -> String {
    shard.to_string()
}

fn number(is: bool) -> f64 {
    f64::from(u8::from(is))
}

fn put_shards(metrics: &mut Metrics, shards: &[Status]) {
    let all: [OfShard; 7] = [
        (
            "ringlite_has_leader",
            Kind::Gauge,
            "Whether a leader is known that serves.",
            |at| number(at.leader.is_some()),
        ),
        (
            "ringlite_leads",
            Kind::Gauge,
            "Whether this node leads.",
            |at| number(leads(at)),
        ),
        (
            "ringlite_elections_total",
            Kind::Counter,
            "Elections in the life of the cluster, as its term counts them.",
            |at| at.term as f64,
        ),
        (
            "ringlite_commit_index",
            Kind::Counter,
            "The index of the newest committed entry.",
            |at| at.commit.0 as f64,
        ),
        (
            "ringlite_applied_index",
            Kind::Counter,
            "The index of the newest applied entry.",
            |at| at.applied.0 as f64,
        ),
        (
            "ringlite_damaged",
            Kind::Gauge,
            "Whether the log was damaged and is being repaired.",
            |at| number(at.debt.is_some()),
        ),
        (
            "ringlite_sessions",
            Kind::Gauge,
            "Sessions with an open database.",
            |at| at.sessions as f64,
        ),
    ];
    for (name, kind, help, value) in all {
        let metric = metrics.begin(name, kind, help);
        for (shard, status) in shards.iter().enumerate() {
            metric.put(&[("shard", &of(shard))], value(status));
        }
    }
    let led = shards.iter().enumerate().filter(|(_, at)| leads(at));
    let led = led.map(|(shard, at)| (of(shard), voters_of(at)));
    let led: Vec<_> = led.collect();
    let help = "Voters, as the leader knows.";
    let voters = metrics.begin("ringlite_voters", Kind::Gauge, help);
    for (shard, (_, all)) in &led {
        voters.put(&[("shard", shard)], *all as f64);
    }
    let help = "How many more voters may be lost, as the leader knows.";
    let survived = metrics.begin("ringlite_losses_survived", Kind::Gauge, help);
    for (shard, (here, all)) in &led {
        let losses = here.saturating_sub(all / 2 + 1);
        survived.put(&[("shard", shard)], losses as f64);
    }
}

fn leads(status: &Status) -> bool {
    let leader = status.leader.as_ref();
    leader.is_some_and(|leader| leader.id == status.id)
}

/// How many voters take part, and how many there are, as their leader knows.
fn voters_of(status: &Status) -> (usize, usize) {
    let voters = status
        .members
        .iter()
        .filter(|at| at.member.role.to_string() == "voter");
    let is_here = |ticks: Option<u64>| ticks.is_none_or(|ticks| ticks_to_ms(ticks) < SILENT_MS_MAX);
    let here = voters.clone().filter(|at| is_here(at.silent_ticks)).count();
    (here, voters.count())
}

/// What the leader knows of the others.
fn put_members(metrics: &mut Metrics, status: Option<&Status>) {
    let members = status.map(|status| &status.members[..]).unwrap_or_default();
    let last = status.map_or(0, |status| status.last.0);
    let known = members.iter().filter_map(|at| {
        let silent = ticks_to_ms(at.silent_ticks?) as f64 / 1_000.0;
        let lag = last.saturating_sub(at.matched.map_or(0, |index| index.0));
        Some((at.member.id.0.to_string(), silent, lag as f64))
    });
    let known: Vec<_> = known.collect();
    let help = "How long the leader has not heard of a member.";
    let metric = metrics.begin("ringlite_member_silent_seconds", Kind::Gauge, help);
    for (id, silent, _) in &known {
        metric.put(&[("member", id)], *silent);
    }
    let help = "How many entries a member lacks that the leader has.";
    let metric = metrics.begin("ringlite_member_lag_entries", Kind::Gauge, help);
    for (id, _, lag) in &known {
        metric.put(&[("member", id)], *lag);
    }
}

/// How many commits there were, and how long their stages have taken.
fn put_stages(metrics: &mut Metrics, shards: &[Vec<StageTimes>]) {
    let help = "Commits that this node has acknowledged, but for those of long statements.";
    let commits = metrics.begin("ringlite_commits_total", Kind::Counter, help);
    for (shard, stages) in shards.iter().enumerate() {
        let total = stages.iter().find(|times| times.stage == Stage::Total);
        let count = total.map_or(0, |times| times.count);
        commits.put(&[("shard", &of(shard))], count as f64);
    }
    let help = "How long the stages of a commit have taken, since the start.";
    let metric = metrics.begin("ringlite_commit_stage_seconds", Kind::Summary, help);
    for (shard, stages) in shards.iter().enumerate() {
        let shard = of(shard);
        for times in stages {
            let stage = times.stage.to_string().replace(' ', "_");
            let labels = [("shard", shard.as_str()), ("stage", stage.as_str())];
            for (quantile, time) in [("0.5", times.p50_us), ("0.99", times.p99_us)] {
                let labels = [labels[0], labels[1], ("quantile", quantile)];
                metric.put(&labels, time / 1e6);
            }
            let sum = times.mean_us * times.count as f64 / 1e6;
            metric.put_part("_sum", &labels, sum);
            metric.put_part("_count", &labels, times.count as f64);
        }
    }
}

async fn put_process(metrics: &mut Metrics, http: &Http) {
    let data = http.node.data.clone();
    let (disk, memory) = executor::unblock(move || (storage::disk_use(&data), memory())).await;
    let help = "What the log takes of the disk.";
    metrics.one(
        "ringlite_log_bytes",
        Kind::Gauge,
        help,
        disk.log_bytes as f64,
    );
    let help = "What the disk has free.";
    let free = disk.free_bytes as f64;
    metrics.one("ringlite_disk_free_bytes", Kind::Gauge, help, free);
    let help = "The memory that the process has.";
    metrics.one("ringlite_memory_bytes", Kind::Gauge, help, memory as f64);
    let help = "Connections of clients, with dqlite's protocol and HTTP.";
    let clients = http.node.admission.clients() as f64;
    metrics.one("ringlite_clients", Kind::Gauge, help, clients);
    let help = "Answers over HTTP, by their status.";
    let answers = metrics.begin("ringlite_http_answers_total", Kind::Counter, help);
    for (status, count) in &*http.answered.borrow() {
        answers.put(&[("status", &status.to_string())], *count as f64);
    }
}

/// The memory that the process has, in bytes.
fn memory() -> u64 {
    let memory = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = memory.split(' ').skip(1);
    let pages = pages.next().and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

/// Who is let in, and for how long.
async fn put_protection(metrics: &mut Metrics, http: &Http) {
    let users = http.node.shards.users();
    let help = "Whether the cluster serves only its users.";
    let has_users = number(users.has_any());
    metrics.one("ringlite_has_users", Kind::Gauge, help, has_users);
    let help = "How many connections and requests were refused, since the start.";
    let refusals = users.refusals() as f64;
    metrics.one("ringlite_refusals_total", Kind::Counter, help, refusals);
    let help = "When the certificate of the node expires, in seconds since 1970.";
    let name = "ringlite_certificate_expiry_timestamp_seconds";
    let expires = metrics.begin(name, Kind::Gauge, help);
    if let Some(tls) = http.node.tls.clone() {
        let ends = executor::unblock(move || tls.ends()).await;
        let ends = ends.and_then(|ends| ends.duration_since(UNIX_EPOCH).ok());
        expires.put(&[], ends.unwrap_or_default().as_secs() as f64);
    }
}
