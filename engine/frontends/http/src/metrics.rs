//! `GET /metrics`: the metrics of the node, for Prometheus.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use ringlite_node::shard::handles::{FollowerReadCounts, ShardHandle, Writers};
use ringlite_node::startup::NodeHandle;
use ringlite_protocol::DatabaseEntry;
use ringlite_protocol::status::{BackupStatus, ShardStatus, WebhookStatus};
use ringlite_replica::deltas::DeltaCounts;
use ringlite_types::Account;
use ringlite_types::statistics::Stage;
use ringlite_users::Permissions;

use super::Http;
use super::exposition::{Kind, Metrics};

/// A per-shard metric: its name, type, help text and getter.
type ShardMetric = (&'static str, Kind, &'static str, fn(&ShardStatus) -> f64);

/// The metrics of the node, and those of its HTTP server.
pub(super) async fn read(http: &Http, account: Account) -> Metrics {
    let mut metrics = of_node(&http.node, account).await;
    let help = "HTTP responses by status code.";
    let responses = metrics.begin("ringlite_http_answers_total", Kind::Counter, help);
    for (status, count) in http.shared.status_counts.totals() {
        responses.put(&[("status", &status.to_string())], count as f64);
    }
    metrics
}

/// The metrics that need no HTTP server. It runs on any executor.
pub(super) async fn of_node(node: &NodeHandle, account: Account) -> Metrics {
    let mut metrics = Metrics::default();
    let measured = node.measurements().await;
    put_shards(&mut metrics, &measured.shards);
    put_members(&mut metrics, measured.shards.first());
    put_stages(&mut metrics, &measured.shards);
    put_slow_commits(&mut metrics, &measured.shards);
    let help = "Longest event-loop stall of a shard in the last few minutes.";
    let stalls = metrics.begin("ringlite_core_held_seconds", Kind::Gauge, help);
    for (shard, status) in measured.shards.iter().enumerate() {
        let ms = status.core_held.as_ref().map_or(0, |stall| stall.ms);
        stalls.put(&[("shard", &shard_label(shard))], ms as f64 / 1e3);
    }
    put_deltas(&mut metrics, &measured.deltas);
    put_follower_reads(&mut metrics, node.shards.all().unwrap_or_default());
    put_writers(&mut metrics, node.shards.all().unwrap_or_default());
    put_databases(&mut metrics, node, account, &measured.databases);
    if let Some(backup) = node.shards.backup(account) {
        put_backup(&mut metrics, &backup);
    }
    if let Some(webhook) = node.shards.webhook(account) {
        put_webhook(&mut metrics, &webhook);
    }
    let help = "Number of problems that need attention; the node's status describes them.";
    let warnings = node.shards.warnings().len() as f64;
    metrics.one("ringlite_warnings", Kind::Gauge, help, warnings);
    put_process(&mut metrics, node).await;
    put_security(&mut metrics, node).await;
    metrics
}

fn put_deltas(metrics: &mut Metrics, shards: &[DeltaCounts]) {
    let mut put = |name, help, count: fn(&DeltaCounts) -> u64| {
        let counter = metrics.begin(name, Kind::Counter, help);
        for (shard, counts) in shards.iter().enumerate() {
            counter.put(&[("shard", &shard_label(shard))], count(counts) as f64);
        }
    };
    let help = "Log entries that this node rebuilt from page deltas.";
    put("ringlite_deltas_expanded_total", help, |it| it.expanded);
    let help = "Page deltas that waited for a read from this node's disk.";
    put("ringlite_deltas_cold_total", help, |it| it.cold);
    let help = "Page deltas that the leader had to resend as whole pages.";
    put("ringlite_deltas_failed_total", help, |it| it.failed);
}

fn put_follower_reads(metrics: &mut Metrics, shards: &[ShardHandle]) {
    let mut put = |name, help, count: fn(&FollowerReadCounts) -> &AtomicU64| {
        let counter = metrics.begin(name, Kind::Counter, help);
        for (shard, handle) in shards.iter().enumerate() {
            let count = count(&handle.follower_reads).load(Ordering::Relaxed);
            counter.put(&[("shard", &shard_label(shard))], count as f64);
        }
    };
    let help = "Reads for which this follower caught up with the leader.";
    put("ringlite_follower_reads_total", help, |it| &it.released);
    let help = "Reads for which it could not, because it lagged or had no leader.";
    put("ringlite_follower_reads_forwarded_total", help, |it| {
        &it.forwarded
    });
}

fn put_writers(metrics: &mut Metrics, shards: &[ShardHandle]) {
    let mut put = |name, kind, help, count: fn(&Writers) -> &AtomicU64| {
        let series = metrics.begin(name, kind, help);
        for (shard, handle) in shards.iter().enumerate() {
            let count = count(&handle.writers).load(Ordering::Relaxed);
            series.put(&[("shard", &shard_label(shard))], count as f64);
        }
    };
    let help = "Requests that wait for a database's write lock.";
    put("ringlite_waiting_writers", Kind::Gauge, help, |it| {
        &it.waiting
    });
    let help = "Requests that have failed, because they waited too long for a write lock.";
    put(
        "ringlite_write_lock_timeouts_total",
        Kind::Counter,
        help,
        |it| &it.timeouts,
    );
}

fn put_backup(metrics: &mut Metrics, backup: &BackupStatus) {
    let help = "Time since the continuous backup was last complete, reported by its writer.";
    let age = metrics.begin("ringlite_backup_age_seconds", Kind::Gauge, help);
    if let Some(seconds) = backup.age_seconds {
        age.put(&[], seconds);
    }
    let help = "Whether this node's last attempt to write or maintain the backup has failed.";
    let is_failing = number(backup.error.is_some());
    metrics.one("ringlite_backup_failing", Kind::Gauge, help, is_failing);
    let (name, help) = (
        "ringlite_backup_requests_total",
        "Requests to the backup's store.",
    );
    metrics.one(name, Kind::Counter, help, backup.requests as f64);
    let (name, help) = (
        "ringlite_backup_uploaded_bytes_total",
        "Bytes written to that store.",
    );
    metrics.one(name, Kind::Counter, help, backup.uploaded_bytes as f64);
}

fn put_webhook(metrics: &mut Metrics, webhook: &WebhookStatus) {
    let help = "Time that the oldest change has waited for the webhook.";
    let seconds = webhook.lag_seconds;
    metrics.one("ringlite_webhook_lag_seconds", Kind::Gauge, help, seconds);
    let help = "Batches of changes that the webhook has yet to deliver.";
    let batches = webhook.lag_batches as f64;
    metrics.one("ringlite_webhook_lag_batches", Kind::Gauge, help, batches);
    let help = "Whether the last attempt of this node's webhook has failed.";
    let is_failing = number(webhook.error.is_some());
    metrics.one("ringlite_webhook_failing", Kind::Gauge, help, is_failing);
    let help = "Changes that the webhook has lost, at least. All nodes report the same count.";
    let name = "ringlite_webhook_lost_changes_total";
    metrics.one(name, Kind::Counter, help, webhook.lost_changes as f64);
}

/// Databases in which the account has no permission are added up, without their names.
fn put_databases(
    metrics: &mut Metrics,
    node: &NodeHandle,
    account: Account,
    all: &[DatabaseEntry],
) {
    let help = "The size of a database; (hidden) is the sum of those that the user may not see.";
    let sizes = metrics.begin("ringlite_database_bytes", Kind::Gauge, help);
    let mut hidden_bytes = None;
    for database in all {
        let bytes = (database.page_size * database.page_count) as f64;
        match node
            .shards
            .users()
            .permissions(account, Some(&database.name))
        {
            Permissions::NONE => *hidden_bytes.get_or_insert(0.0) += bytes,
            _ => sizes.put(&[("database", &database.name)], bytes),
        }
    }
    if let Some(bytes) = hidden_bytes {
        sizes.put(&[("database", "(hidden)")], bytes);
    }
}

/// The label of a shard.
fn shard_label(shard: usize) -> String {
    shard.to_string()
}

fn number(is: bool) -> f64 {
    f64::from(u8::from(is))
}

fn put_shards(metrics: &mut Metrics, shards: &[ShardStatus]) {
    let all: [ShardMetric; 7] = [
        (
            "ringlite_has_leader",
            Kind::Gauge,
            "Whether this node knows a serving leader.",
            |at| number(at.leader.is_some()),
        ),
        (
            "ringlite_leads",
            Kind::Gauge,
            "Whether this node is the leader.",
            |at| number(at.is_serving_leader()),
        ),
        (
            "ringlite_elections_total",
            Kind::Counter,
            "Elections since bootstrap: the Raft term.",
            |at| at.term as f64,
        ),
        (
            "ringlite_commit_index",
            Kind::Counter,
            "The index of the newest committed entry.",
            |at| at.commit_index as f64,
        ),
        (
            "ringlite_applied_index",
            Kind::Counter,
            "The index of the newest applied entry.",
            |at| at.applied_index as f64,
        ),
        (
            "ringlite_damaged",
            Kind::Gauge,
            "Whether the log is corrupt and is being repaired.",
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
            metric.put(&[("shard", &shard_label(shard))], value(status));
        }
    }
    let led = shards
        .iter()
        .enumerate()
        .filter(|(_, at)| at.is_serving_leader());
    let led = led.map(|(shard, at)| (shard_label(shard), at.voters(|voter| !voter.is_silent())));
    let led: Vec<_> = led.collect();
    let help = "Number of voters, reported by the leader.";
    let voters = metrics.begin("ringlite_voters", Kind::Gauge, help);
    for (shard, count) in &led {
        voters.put(&[("shard", shard)], count.total as f64);
    }
    let help = "How many more voters may fail, reported by the leader.";
    let tolerated = metrics.begin("ringlite_losses_survived", Kind::Gauge, help);
    for (shard, count) in &led {
        tolerated.put(&[("shard", shard)], count.failures_tolerated() as f64);
    }
}

/// The leader's view of the other members.
fn put_members(metrics: &mut Metrics, status: Option<&ShardStatus>) {
    let members = status.map(|status| &status.members[..]).unwrap_or_default();
    let last = status.map_or(0, |status| status.last_index);
    let known = members.iter().filter_map(|at| {
        let silent = at.silent_ms? as f64 / 1_000.0;
        let lag = last.saturating_sub(at.matched_index.unwrap_or(0));
        Some((at.id.to_string(), silent, lag as f64))
    });
    let known: Vec<_> = known.collect();
    let help = "Time since the leader's last message from a member.";
    let metric = metrics.begin("ringlite_member_silent_seconds", Kind::Gauge, help);
    for (id, silent, _) in &known {
        metric.put(&[("member", id)], *silent);
    }
    let help = "Log entries by which a member lags behind the leader.";
    let metric = metrics.begin("ringlite_member_lag_entries", Kind::Gauge, help);
    for (id, _, lag) in &known {
        metric.put(&[("member", id)], *lag);
    }
}

/// The number of commits, and the latency of each commit stage.
fn put_stages(metrics: &mut Metrics, shards: &[ShardStatus]) {
    let help = "Commits that this node has acknowledged, except for long-running statements.";
    let commits = metrics.begin("ringlite_commits_total", Kind::Counter, help);
    for (shard, status) in shards.iter().enumerate() {
        let mut stages = status.stages.iter().flatten();
        let total = stages.find(|times| times.stage == Stage::Total);
        let count = total.map_or(0, |times| times.count);
        commits.put(&[("shard", &shard_label(shard))], count as f64);
    }
    let help = "Latency of each commit stage since the node started.";
    let metric = metrics.begin("ringlite_commit_stage_seconds", Kind::Summary, help);
    for (shard, status) in shards.iter().enumerate() {
        let shard = shard_label(shard);
        for times in status.stages.iter().flatten() {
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

/// The number of the slowest commits, and their time by cause.
fn put_slow_commits(metrics: &mut Metrics, shards: &[ShardStatus]) {
    let all = || {
        let numbered = shards.iter().enumerate();
        numbered.filter_map(|(shard, it)| Some((shard_label(shard), it.slow_commits.as_ref()?)))
    };
    let help = "Commits that were among the slowest 1% of their 10 seconds.";
    let commits = metrics.begin("ringlite_slow_commits_total", Kind::Counter, help);
    for (shard, slow) in all() {
        commits.put(&[("shard", &shard)], slow.count as f64);
    }
    let help = "Time that the slowest 1% of the commits have spent, by cause.";
    let seconds = metrics.begin("ringlite_slow_commit_seconds_total", Kind::Counter, help);
    for (shard, slow) in all() {
        for (cause, time_us) in &slow.causes_us {
            seconds.put(
                &[("shard", &shard), ("cause", cause)],
                *time_us as f64 / 1e6,
            );
        }
    }
}

async fn put_process(metrics: &mut Metrics, node: &NodeHandle) {
    let data = node.data.clone();
    let measure = move || (ringlite_log::disk_use(&data), memory());
    let (disk, memory) = node.cores.unblock(measure).await;
    let help = "Disk space used by the Raft log.";
    metrics.one(
        "ringlite_log_bytes",
        Kind::Gauge,
        help,
        disk.log_bytes as f64,
    );
    let help = "Free disk space.";
    let free = disk.free_bytes as f64;
    metrics.one("ringlite_disk_free_bytes", Kind::Gauge, help, free);
    let help = "Resident memory of the process.";
    metrics.one("ringlite_memory_bytes", Kind::Gauge, help, memory as f64);
    let help = "Memory that grows with the node's input, by its use.";
    let consumers = metrics.begin("ringlite_memory_used_bytes", Kind::Gauge, help);
    for consumer in ringlite_sql::memory::Consumer::ALL {
        consumers.put(&[("consumer", consumer.name())], consumer.bytes() as f64);
    }
    let help = "Client connections, over the dqlite protocol and HTTP.";
    let clients = node.admission.clients() as f64;
    metrics.one("ringlite_clients", Kind::Gauge, help, clients);
}

/// Resident memory in bytes.
fn memory() -> u64 {
    let memory = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = memory.split(' ').skip(1);
    let pages = pages.next().and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

/// Authentication and certificate expiry.
async fn put_security(metrics: &mut Metrics, node: &NodeHandle) {
    let users = node.shards.users();
    let help = "Whether the cluster requires authentication.";
    let has_users = number(users.has_any());
    metrics.one("ringlite_has_users", Kind::Gauge, help, has_users);
    let help = "Connections and requests denied since the node started.";
    let refusals = users.denials() as f64;
    metrics.one("ringlite_refusals_total", Kind::Counter, help, refusals);
    let help = "When the certificate of the node expires, in seconds since 1970.";
    let name = "ringlite_certificate_expiry_timestamp_seconds";
    let expires = metrics.begin(name, Kind::Gauge, help);
    if let Some(tls) = node.transport.tls().cloned() {
        let ends = node.cores.unblock(move || tls.ends()).await;
        let ends = ends.and_then(|ends| ends.duration_since(UNIX_EPOCH).ok());
        expires.put(&[], ends.unwrap_or_default().as_secs() as f64);
    }
}
