//! Only one surviving voter has acknowledged some patches, and its bases for them are corrupt. The
//! third voter has intact bases, and must get the patches from it.

use std::path::Path;

use ringlite_raft::RECORD_ALIGN;
use ringlite_vfs::PageSize;

use super::clock::TICK;
use super::cluster::Cluster;
use super::random::Random;
use super::tally::Kind;

const DATABASE: &str = "db0";
/// With a shorter log window, patches may be compacted before a checkpoint finds the corruption.
const LOG_WINDOW_BYTES_MIN: u64 = 60_000;

impl Cluster {
    pub(super) fn check_corrupt_bases(&mut self) {
        let has_three = self.nodes.len() == 3 && self.nodes.iter().all(|it| it.process.is_some());
        let window_bytes = self.settings.log_window_bytes;
        if !(self.mistakes.has_repairs && has_three && window_bytes >= LOG_WINDOW_BYTES_MIN) {
            return;
        }
        self.await_repairs();
        self.await_checkpoints();
        let lost = self.leader().unwrap_or(0);
        let (corrupt, lagging) = ((lost + 1) % 3, (lost + 2) % 3);
        self.crash(lagging, false);
        self.crash(corrupt, false);
        self.oracle.files_rot = true;
        let path = self.nodes[corrupt].disk.files.directory.join(DATABASE);
        flip_a_bit_in_each_page(&path, &mut self.random);
        self.start(corrupt);

        self.withheld_source = Some(lost);
        self.write_row();
        self.await_checkpoints();
        // Once the corruption is known, the log outgrows its window for the lagging voter.
        if window_bytes == LOG_WINDOW_BYTES_MIN && self.has_unverified_pages(corrupt) {
            for _ in 0..2 * window_bytes / RECORD_ALIGN as u64 {
                self.write_row();
            }
            self.await_checkpoints();
        }
        self.crash(lost, false);
        self.start(lagging);
        self.write_row();
        self.settle("the repair of corrupt bases", |cluster| {
            cluster.is_readable(corrupt) && cluster.is_readable(lagging)
        });
        self.tally.count(Kind::BasesLost);

        self.withheld_source = None;
        self.start(lost);
        self.await_repairs();
        self.oracle.files_rot = false;
    }

    /// Steps until idle databases are checkpointed.
    fn await_checkpoints(&mut self) {
        for _ in 0..(self.settings.checkpoint_ticks_max + 30) * TICK {
            self.step();
        }
    }

    fn has_unverified_pages(&mut self, at: usize) -> bool {
        let databases = self.nodes[at].running().databases.sql.open_databases();
        databases.iter().any(|it| it.has_unverified_pages())
    }

    /// Reads all pages. A corrupt one is reported, which starts its repair.
    fn is_readable(&mut self, at: usize) -> bool {
        let process = self.nodes[at].running();
        let Some(status) = process.replica().database(DATABASE) else {
            return false;
        };
        let database = process.databases.sql.database(status.id);
        database.is_ok_and(|it| {
            it.damage().is_none()
                && (it.read_pages_at(&status.commit_point, &mut |_, _| ())).is_ok()
        })
    }
}

/// The first page stays intact, so that connections can be opened.
fn flip_a_bit_in_each_page(path: &Path, random: &mut Random) {
    let mut file = std::fs::read(path).expect("a file");
    for page in file.chunks_mut(PageSize::DEFAULT.as_usize()).skip(1) {
        page[random.below(page.len() as u64) as usize] ^= 1 << random.below(8);
    }
    std::fs::write(path, file).expect("a file");
}
