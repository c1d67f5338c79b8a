use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_types::Value;

use super::*;

const COUNTS: Executed = Executed {
    last_insert_rowid: 3,
    changes: 2,
};

fn columns() -> Arc<[Column]> {
    Arc::new([Column {
        name: "a".into(),
        kind: ColumnKind::Boolean,
        declared_type: None,
    }])
}

fn inserted(last_insert_rowid: i64, changes: u64) -> StatementResult {
    StatementResult::Executed(Executed {
        last_insert_rowid,
        changes,
    })
}

fn packed(values: &[Value]) -> StatementResult {
    let mut rows = PackedRows::new(columns(), vec!["INT".into()]);
    values.iter().for_each(|value| rows.push(0, value.into()));
    StatementResult::Rows(Box::new(rows))
}

fn timed(results: impl IntoIterator<Item = StatementResult>) -> Results {
    results.into_iter().map(|result| (result, 0)).collect()
}

fn replayed(results: &Results) -> (usize, Results) {
    let bytes = BatchEncoder::default().finished(COUNTS, results);
    match decode(&bytes, results.len()) {
        Some((COUNTS, Progress::Batch(results))) => (bytes.len(), results),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_declared_type_is_stored_at_the_end_of_its_name() {
    let result = RowBatch {
        columns: Arc::new([Column {
            declared_type: Some("B".into()),
            ..columns()[0].clone()
        }]),
        rows: Vec::new(),
        complete: true,
    };
    let bytes = [17, 6, 1, 26, b'a', 0x1f, b'B', 0, 5];
    assert_eq!(rows(COUNTS, &result), bytes);
    let Some((_, Progress::Rows(stored))) = decode(&bytes, 0) else {
        panic!("it has no rows");
    };
    let columns = ringlite_types::split_declared_types(&stored.columns);
    assert_eq!(columns, result.columns);
}

/// A change of these bytes is a new format.
#[test]
fn progress_is_laid_out_as_documented() {
    assert_eq!(executed(COUNTS), [16, 6]);
    let result = RowBatch {
        columns: columns(),
        rows: vec![vec![Value::Integer(-1)], vec![Value::Text("x".into())]],
        complete: true,
    };
    let bytes = [17, 6, 1, 10, b'a', 0, 1, 1, 11, b'x', 5];
    assert_eq!(rows(COUNTS, &result), bytes);
    assert_eq!(decode(&bytes, 0), Some((COUNTS, Progress::Rows(result))));
    assert_eq!(failed(COUNTS, &Error::misuse(1, "e")), [18, 6, 2, 9, b'e']);
    assert_eq!(lost(COUNTS), [19, 6]);
    let point = ResumePoint {
        from: 9,
        parameters_used: 1,
        total_changes: 4,
    };
    assert_eq!(script(COUNTS, point), [20, 6, 9, 1, 8]);
    let finished = |results| BatchEncoder::default().finished(COUNTS, &results);
    assert_eq!(finished(timed([inserted(3, 2)])), [21, 6]);
    let results = timed([1, 2, 3].map(|rowid| inserted(rowid, 1)));
    assert_eq!(finished(results.clone()), [22, 6, 8, 2, 20]);
    let progress = BatchProgress {
        answers: results,
        from: 9,
        executed: COUNTS,
        ..BatchProgress::default()
    };
    let partial = BatchEncoder::default().partial(COUNTS, 4, &progress, progress.from);
    assert_eq!(partial, [23, 6, 9, 0, 8, 2, 6, 8, 2, 20]);
}

#[test]
fn a_response_has_the_rowid_of_each_result_with_rows() {
    let StatementResult::Rows(mut rows) = packed(&[]) else {
        panic!("it has no rows");
    };
    rows.last_insert_rowid = 3;
    let bytes = [6, 0, 9, 6, 1, 10, b'a', 24, b'I', b'N', b'T', 5];
    assert_eq!(response([&StatementResult::Rows(rows)]), bytes);
}

#[test]
fn rows_beyond_the_limit_are_lost_and_counters_survive() {
    let rows = || packed(&[Value::Blob(vec![1; ROWS_BYTES_MAX * 2 / 3])]);
    let (_, results) = replayed(&timed([rows(), rows(), inserted(7, 1)]));
    let lost = StatementResult::Failed(Error::ResultLost);
    assert_eq!(results, timed([rows(), lost, inserted(7, 1)]));
}

#[test]
fn the_progress_of_a_huge_batch_is_bounded() {
    let appends = timed((1..100_000).map(|rowid| inserted(rowid, 1)));
    assert_eq!(replayed(&appends), (7, appends));

    let mut scattered = timed((0..20_000).map(|at| inserted(at * at, 1)));
    let last = |results| {
        let (bytes, mut results) = replayed(results);
        assert!(
            bytes < ROWS_BYTES_MAX + OTHER_RESULTS_BYTES_MAX + 32
                && results[9].0 == inserted(81, 1)
        );
        results.pop().unwrap().0
    };
    let all_committed = scattered.clone();
    assert_eq!(
        last(&all_committed),
        StatementResult::Failed(Error::ResultLost)
    );
    scattered[19_000].0 = StatementResult::Failed(Error::misuse(1, "e"));
    assert_eq!(
        last(&scattered),
        StatementResult::Failed(Error::OutcomeUnknown)
    );
}

fn result() -> impl Strategy<Value = StatementResult> {
    let value = prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::Integer),
        any::<f64>().prop_map(Value::Real),
        ".{0,5}".prop_map(Value::Text),
        prop::collection::vec(any::<u8>(), 0..5).prop_map(Value::Blob),
    ];
    let error = |(code, message)| StatementResult::Failed(Error::Sqlite { code, message });
    prop_oneof![
        3 => (0_i64..3, 0_u64..2).prop_map(|(rowid, changes)| inserted(rowid, changes)),
        1 => any::<(i64, u32)>().prop_map(|(rowid, changes)| inserted(rowid, changes.into())),
        1 => prop::collection::vec(value, 0..4).prop_map(|values| packed(&values)),
        1 => (any::<i32>(), ".{0,9}").prop_map(error),
        1 => Just(StatementResult::Failed(Error::ResultLost)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(6), ..ProptestConfig::default() })]

    #[test]
    fn each_prefix_of_a_batch_is_restored(results in prop::collection::vec(result(), 0..20)) {
        let (mut encoder, mut progress) = (BatchEncoder::default(), BatchProgress::default());
        for result in results {
            progress.answers.push((result, 0));
            let bytes = encoder.partial(COUNTS, 0, &progress, progress.from);
            let Some((COUNTS, Progress::PartialBatch(_, _, restored))) = decode(&bytes, 20) else {
                panic!("{bytes:?}");
            };
            prop_assert_eq!(&restored, &progress.answers);
            prop_assert_eq!(decode(&bytes, restored.len() - 1), None);
        }
    }

    #[test]
    fn a_response_is_restored(mut results in prop::collection::vec(result(), 0..20), rowid: i64) {
        if let Some(StatementResult::Rows(rows)) = results.first_mut() {
            rows.last_insert_rowid = rowid;
        }
        let restored = decode(&response(&results), 20).map(|(_, progress)| progress);
        prop_assert_eq!(restored, Some(Progress::Batch(timed(results))));
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in prop::collection::vec(prop_oneof![0_u8..24, any::<u8>()], 0..40),
    ) {
        fuzz(&bytes);
    }
}

#[test]
fn the_user_precedes_the_progress() {
    let counts = Executed::default();
    assert_eq!(of_user(Some(7), executed(counts)), [3, 14, 0, 0]);
    for progress in [executed(counts), lost(counts)] {
        for user in [None, Some(7)] {
            let bytes = of_user(user, progress.clone());
            assert_eq!(split_user(&bytes), (user, &progress[..]));
        }
    }
    assert!(of_user(Some(7), Vec::new()).is_empty());
}
