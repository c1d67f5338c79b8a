//! Large work that meets a fault: all of it is done or nothing, on every node.
//!
//! With `ANY_POINTS` each fault meets each kind of work at so many moments,
//! which are spread over the time that the work takes; without it, one kind while that is sent.

use std::fs::File;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process;
use ringlite_tests::small_disk::SmallDisk;

use super::work::{Kind, Work};
use super::{bytes, directory, settle, status_of, three};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    LeaderKilled,
    FollowerKilled,
    DiskFull,
    MemberJoins,
}

/// When a fault comes.
#[derive(Clone, Copy, Debug)]
enum Moment {
    After(Duration),
    /// When some pieces are in the log.
    WhileSent,
}

/// File systems of a given size for the three nodes.
struct SmallDisks(Vec<SmallDisk>);

impl SmallDisks {
    fn mount(directory: &Path, bytes: usize) -> Self {
        let mount = |node| SmallDisk::for_node(directory, node, bytes);
        Self((0..3).map(mount).collect())
    }

    /// Takes all of a node's disk but a part of its reserve, until the file is dropped.
    fn fill(&self, node: usize) -> File {
        let disk = rustix::fs::statvfs(self.0[node].path()).unwrap();
        self.0[node].fill((disk.f_blocks * disk.f_frsize / 25).min(200 << 20))
    }
}

/// Does the work, with the fault in the middle of it. Returns what its client was told.
fn disturb(
    (nodes, disks): (&mut Nodes, Option<&SmallDisks>),
    work: &Work,
    (fault, moment, round): (Fault, Moment, usize),
) -> Result<(), String> {
    let (addresses, leader) = (nodes.addresses(), nodes.leader().address().to_owned());
    let at = nodes.at(&leader);
    let follower = (at + 1 + round / 2 % 2) % 3;
    thread::scope(|scope| {
        let running = scope.spawn(|| work.run(&addresses));
        let is_sent = || status_of(&leader).unwrap()["long_work"][0]["sent_bytes"].as_u64();
        match moment {
            Moment::After(time) => thread::sleep(time),
            Moment::WhileSent => {
                while is_sent() < Some(2 << 20) && !running.is_finished() {
                    thread::sleep(Duration::from_millis(5));
                }
            }
        }
        let victim = match fault {
            Fault::LeaderKilled => at,
            Fault::DiskFull if round % 2 == 1 => at,
            _ => follower,
        };
        match (fault, disks) {
            (Fault::DiskFull, Some(disks)) => {
                let _filled = disks.fill(victim);
                return running.join().unwrap();
            }
            (Fault::MemberJoins, _) => drop(nodes.join()),
            _ => {
                nodes.kill(victim);
                nodes.restart(victim);
            }
        }
        running.join().unwrap()
    })
}

/// So many moments, over the time that a kind of work takes when nothing disturbs it.
fn spread(nodes: &Nodes, kind: Kind, points: usize) -> Vec<Moment> {
    let work = Work::prepare(kind, bytes(), &nodes.addresses(), "undisturbed");
    settle(nodes);
    let began = Instant::now();
    work.run(&nodes.addresses()).unwrap();
    let step = began.elapsed() / points as u32;
    nodes.leader().drop_database("undisturbed").unwrap();
    let moment = |point| Moment::After(step * point - step / 4);
    (1..=points as u32).map(moment).collect()
}

/// One kind of work meets one fault at each of the moments; `None`: spread over its time.
fn meet(kind: Kind, fault: Fault, points: Option<usize>) {
    let directory = directory();
    let disk_bytes = 16 * bytes() + (600 << 20);
    let disks = (fault == Fault::DiskFull).then(|| SmallDisks::mount(directory.path(), disk_bytes));
    let mut nodes = three(directory.path(), &[]);
    let moments = points.map_or(vec![Moment::WhileSent], |points| {
        spread(&nodes, kind, points)
    });
    let (mut done, mut left) = (0, None);
    for (round, moment) in moments.iter().enumerate() {
        let name = format!("large-{round}");
        let work = left.take().unwrap_or_else(|| {
            let work = Work::prepare(kind, bytes(), &nodes.addresses(), &name);
            settle(&nodes);
            work
        });
        let told = disturb((&mut nodes, disks.as_ref()), &work, (fault, *moment, round));
        if fault == Fault::MemberJoins {
            nodes.wait_for_roles([3, 1, 0]);
        }
        let (state, [before, after]) = (work.state(&nodes.addresses()), work.states());
        assert!(
            state == after || told.is_err() && state == before,
            "{state:?}: {told:?}"
        );
        nodes.assert_identical(&work.database);
        match fault {
            Fault::FollowerKilled | Fault::MemberJoins => told.unwrap(),
            Fault::DiskFull => {
                let names_cause = |told: &String| told.contains("disk") || told.contains("leader");
                assert!(told.as_ref().err().is_none_or(names_cause), "{told:?}");
            }
            Fault::LeaderKilled => {}
        }
        if fault == Fault::MemberJoins {
            let last = nodes.all_addresses().len() - 1;
            nodes
                .cluster(&["remove", &nodes.all_addresses()[last]])
                .succeeded();
            nodes.kill(last);
            std::fs::remove_dir_all(directory.path().join(format!("node-{last}"))).unwrap();
        }
        if state == after {
            nodes.leader().drop_database(&work.database).unwrap();
        } else {
            left = Some(work);
        }
        done += usize::from(state == after);
    }
    // What has come to nothing can be done again.
    if let Some(work) = left {
        wait_until("room", || work.run(&nodes.addresses()));
        assert_eq!(work.state(&nodes.addresses()), work.states()[1]);
        nodes.assert_identical(&work.database);
    }
    let peak = (0..3)
        .map(|node| process::peak_bytes(nodes.process_of(node)))
        .max();
    println!(
        "{kind:?}, {fault:?}: done {done} times of {}, else nothing; at most {} MiB resident",
        moments.len(),
        peak.unwrap() >> 20
    );
    assert!(peak < Some(super::RESIDENT_BYTES_MAX));
}

fn work_is_atomic(fault: Fault) {
    let points = Some(process::size("ANY_POINTS", 0)).filter(|points| *points > 0);
    for kind in Kind::wanted().filter(|kind| points.is_some() || *kind == Kind::Index) {
        meet(kind, fault, points);
    }
}

#[test]
fn work_is_atomic_when_the_leader_is_killed() {
    work_is_atomic(Fault::LeaderKilled);
}

#[test]
fn work_is_atomic_when_a_follower_is_killed() {
    work_is_atomic(Fault::FollowerKilled);
}

#[test]
fn work_is_atomic_when_the_disk_is_full() {
    work_is_atomic(Fault::DiskFull);
}

#[test]
fn work_is_atomic_when_a_member_joins() {
    work_is_atomic(Fault::MemberJoins);
}
