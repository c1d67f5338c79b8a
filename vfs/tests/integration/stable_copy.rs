//! A stable copy keeps its state while commits, checkpoints and truncations pass it.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_vfs::StableCopy;

use crate::common::{Node, assert_same_image, checkpoint, image};

const STATEMENTS: [&str; 5] = [
    "UPDATE t SET n = n + 1 WHERE rowid % 3 = 0",
    "INSERT INTO t SELECT n + 7, printf('%.3000c', 'x') FROM t LIMIT 9",
    "DELETE FROM t WHERE rowid % 2 = 1 AND rowid > 1",
    "VACUUM",
    "INSERT INTO t VALUES (0, zeroblob(50000)); DELETE FROM t WHERE length(pad) > 3000",
];

fn pages_from(copy: &StableCopy, first: u32) -> Vec<Vec<u8>> {
    let mut pages = Vec::new();
    copy.read(first..u32::MAX, &mut |_, page| pages.push(page.to_vec()))
        .unwrap();
    pages
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        ..Default::default()
    })]
    #[test]
    fn checkpoints_pass_it_and_its_pages_stay(
        rounds in prop::collection::vec(prop::collection::vec(0..STATEMENTS.len(), 1..5), 1..6),
    ) {
        let node = Node::new();
        let database = node.leader();
        let sql = database.connect().unwrap();
        let commit = |text: &str| {
            sql.execute_batch(text).unwrap();
            drop(database.take_capture());
            database.commit_point()
        };
        let at = commit(
            "CREATE TABLE t (n, pad); WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 40)
             INSERT INTO t SELECT i, printf('%.3000c', char(64 + i)) FROM s",
        );
        let (expected, mut copy) = (image(&database), database.stable_copy(&at).unwrap());
        for (discarded, round) in rounds.iter().enumerate() {
            round.iter().for_each(|it| _ = commit(STATEMENTS[*it]));
            let end = commit("UPDATE t SET n = n + 1 WHERE rowid = 1");
            prop_assert_eq!(checkpoint(&database, &[end]), None);
            copy.discard_before(discarded as u32 + 1);
            copy.unblock_up_to(&end).unwrap();
            prop_assert_eq!(checkpoint(&database, &[end]), Some(end));
            assert_same_image(&pages_from(&copy, discarded as u32 + 1), &expected[discarded..]);
        }
    }
}
