//! Power loss while checkpoints write patched pages. A sole voter logs no patches, so the recorded
//! disk belongs to the second of two voters. Each of its images then continues alone, so that no
//! other node can repair a page.
//!
//! `PATCH_IMAGES` sets the number of images (6 by default).

use std::path::Path;

use fastrand::Rng;
use ringlite::Value;
use ringlite_protocol::Role;
use ringlite_tests::disk::{Disk, Image, Position, Recording};
use ringlite_tests::nodes::Nodes;
use ringlite_tests::{process, scene};

use super::{DISK_BYTES, PROGRAM, keep};

const STEPS: usize = 240;
/// A log write is one write before its flush, and a checkpoint has more.
const CHECKPOINT_WRITES_MIN: usize = 3;

/// The file shrinks at each deletion, and later inserts grow it again.
const SCHEMA: &str = "PRAGMA auto_vacuum = FULL;
    CREATE TABLE steps (n, rows); INSERT INTO steps VALUES (0, 2000);
    CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, b); CREATE INDEX i ON t (b);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000)
    INSERT INTO t SELECT i, hex(randomblob(20)), random() FROM n";
const INSERT: &str = "INSERT INTO t (a, b) VALUES (hex(randomblob(20)), random()),
    (hex(randomblob(20)), random())";
const DELETE: &str = "DELETE FROM t WHERE id > (SELECT max(id) - 150 FROM t)";

struct Member {
    nodes: Nodes,
    number: usize,
    disk: Disk,
}

impl Member {
    /// Also returns the disk's recording, and its position at the acknowledgement of each step.
    fn record(directory: &Path) -> (Self, Recording, Vec<Position>) {
        let mut nodes = Nodes::start(PROGRAM, directory, &["--wal-size", "128KiB"]);
        let disk = Disk::new(DISK_BYTES);
        disk.format();
        disk.device.record();
        let mounted = disk.mount().unwrap();
        let number = nodes.add(str::to_owned);
        nodes.nodes[number].data = mounted.path().join("data");
        nodes.join_as(number);
        nodes.wait_for_roles([1, 1, 0]);
        for member in nodes.members() {
            let id = member["id"].as_u64().unwrap();
            nodes.leader().assign_role(id, Role::Voter).unwrap();
        }
        nodes.wait_for_roles([2, 0, 0]);
        let execute = |sql: &str| {
            scene::persist(&nodes.addresses(), "d", |client| client.execute(sql, &[]));
        };
        execute(SCHEMA);
        nodes.assert_identical("d");
        let step = |step| {
            let change = if step % 80 == 40 { DELETE } else { INSERT };
            execute(&format!(
                "BEGIN; {change};
                 UPDATE steps SET n = {step}, rows = (SELECT count(*) FROM t); COMMIT"
            ));
            disk.device.position()
        };
        let acknowledged = (1..=STEPS).map(step).collect();
        (0..2).for_each(|node| nodes.kill(node));
        drop(mounted);
        let recording = disk.device.take_recording();
        let member = Self {
            nodes,
            number,
            disk,
        };
        (member, recording, acknowledged)
    }

    /// The number of steps in an image, all of whose pages must be intact.
    fn steps_in(&mut self, image: &Image) -> usize {
        self.disk.device.set_image(image.clone());
        let mounted = self.disk.mount().unwrap();
        self.nodes.recover(self.number);
        self.nodes.restart(self.number);
        let mut client = self.nodes.leader();
        client.open("d").unwrap();
        let checked = client.query("PRAGMA integrity_check", &[]).unwrap();
        assert_eq!(checked.rows, [[Value::Text("ok".into())]]);
        let whole = "SELECT n FROM steps WHERE rows = (SELECT count(*) FROM t)";
        let steps = scene::integer(&mut client, whole);
        self.nodes.kill(self.number);
        drop(mounted);
        steps as usize
    }
}

#[test]
fn the_only_survivor_repairs_its_torn_pages_from_patches() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut member, recording, acknowledged) = Member::record(directory.path());
    let is_checkpoint = |writes, end| writes >= CHECKPOINT_WRITES_MIN && end > acknowledged[0];
    let stretches = recording.stretches();
    let torn = Vec::from_iter(stretches.filter(|it| is_checkpoint(it.unsynced_writes(), it.end)));
    assert!(torn.len() >= 5, "{} checkpoints", torn.len());
    let mut chance = Rng::with_seed(process::size("POWER_SEED", 1) as u64);
    for number in 0..process::size("PATCH_IMAGES", 6) {
        let stretch = &torn[chance.usize(0..torn.len())];
        let image = stretch.random_image(&mut chance);
        let least = acknowledged.partition_point(|at| *at <= stretch.end);
        let check = std::panic::AssertUnwindSafe(|| {
            let steps = member.steps_in(&image);
            assert!(steps >= least, "{steps} of {least} acknowledged steps");
        });
        if let Err(panic) = std::panic::catch_unwind(check) {
            let kept = keep(&image, &format!("patches-{number}"));
            eprintln!("kept as {kept}: {}", member.nodes.words(member.number));
            std::panic::resume_unwind(panic);
        }
    }
}
