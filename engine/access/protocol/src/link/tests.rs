//! Two ends of a link, with the test as the network.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_lite::future::{block_on, poll_once};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_types::{
    Batch, Column, ColumnKind, Error, Principal, Reply, RowBatch, RowLimit, SessionReport, Source,
    StatementId, TransactionState, Value, Work,
};

use super::messages::{
    Header, HttpRequest, HttpResponse, Kind, Open, Run, RunStatus, decode_reply,
};
use super::state::{WINDOW_BYTES_INITIAL, WINDOW_BYTES_MAX};
use super::*;
use crate::{Dialect, Response};

struct Pair {
    follower: Link,
    leader: Link,
    /// The leader's ends, in the order of their arrival.
    accepted: Vec<Call>,
}

impl Pair {
    fn new() -> Self {
        Self {
            follower: Link::new(Side::Follower),
            leader: Link::new(Side::Leader),
            accepted: Vec::new(),
        }
    }

    fn call(&self, request: Vec<u8>, lane: Option<u64>) -> Call {
        let options = CallOptions {
            lane,
            ..CallOptions::default()
        };
        self.follower.call([request.into()], options).unwrap()
    }

    /// Delivers one write in each direction. Returns whether there was any.
    fn step(&mut self) -> bool {
        let mut has_moved = false;
        for (from, to) in [
            (&self.follower, &self.leader),
            (&self.leader, &self.follower),
        ] {
            if let Some(Some(bytes)) = block_on(poll_once(from.output(Vec::new()))) {
                assert_eq!(to.receive(&bytes, &mut self.accepted), Ok(bytes.len()));
                has_moved = true;
            }
        }
        has_moved
    }

    fn settle(&mut self) {
        while self.step() {}
    }
}

/// Appends the chunks that have arrived. Returns whether the message is complete.
fn read(call: &Call, message: &mut Vec<u8>) -> Result<bool, Broken> {
    while let Some(next) = block_on(poll_once(call.next_chunk())) {
        match next? {
            Some(chunk) => message.extend_from_slice(&chunk),
            None => return Ok(true),
        }
    }
    Ok(false)
}

fn is_cancelled(call: &Call) -> bool {
    block_on(poll_once(call.cancelled())).is_some()
}

#[test]
fn a_consumer_that_stalls_holds_one_window_and_delays_no_other_call() {
    let mut pair = Pair::new();
    let (stalled, small) = (pair.call(vec![1], None), pair.call(vec![2], None));
    pair.settle();
    pair.accepted[0].send(vec![7; 10 << 20].into(), true);
    pair.accepted[1].send(vec![8].into(), true);
    pair.step();
    assert_eq!(read(&small, &mut Vec::new()), Ok(true));
    pair.settle();
    let mut received = Vec::new();
    assert_eq!(read(&stalled, &mut received), Ok(false));
    assert_eq!(received.len(), WINDOW_BYTES_INITIAL);
    let mut window = 0;
    for _ in 0..8 {
        pair.settle();
        let before = received.len();
        read(&stalled, &mut received).unwrap();
        window = window.max(received.len() - before);
    }
    assert!((4 * WINDOW_BYTES_INITIAL..=WINDOW_BYTES_MAX).contains(&window));
}

#[test]
fn an_expected_large_response_needs_no_round_trip_for_credit() {
    for (expects_large_response, arrived) in [(false, WINDOW_BYTES_INITIAL), (true, 1 << 20)] {
        let mut pair = Pair::new();
        let options = CallOptions {
            expects_large_response,
            ..CallOptions::default()
        };
        let call = pair.follower.call([vec![1].into()], options).unwrap();
        pair.settle();
        pair.accepted[0].send(vec![7; 1 << 20].into(), true);
        pair.settle();
        let mut received = Vec::new();
        read(&call, &mut received).unwrap();
        assert_eq!(received.len(), arrived);
    }
}

#[test]
fn a_large_request_delays_only_its_own_lane() {
    let mut pair = Pair::new();
    let _calls =
        [(1 << 20, 1), (10, 1), (20, 2)].map(|(bytes, lane)| pair.call(vec![0; bytes], Some(lane)));
    pair.settle();
    let first_bytes = |call: &Call| call.peek(<[u8]>::len);
    assert_eq!(pair.accepted.len(), 2);
    assert_eq!(first_bytes(&pair.accepted[1]), Some(20));
    while !read(&pair.accepted[0], &mut Vec::new()).unwrap() {
        pair.settle();
    }
    assert_eq!(first_bytes(&pair.accepted[2]), Some(10));
}

#[test]
fn a_request_that_is_rejected_early_frees_its_lane() {
    let mut pair = Pair::new();
    let _calls = [1 << 20, 10].map(|bytes| pair.call(vec![0; bytes], Some(1)));
    pair.settle();
    pair.accepted.remove(0).send(vec![1].into(), true);
    pair.settle();
    assert_eq!(pair.accepted[0].peek(<[u8]>::len), Some(10));
}

#[test]
fn dropping_a_call_cancels_it_unless_it_is_observed() {
    let mut pair = Pair::new();
    let seen = Arc::new(Mutex::new(None));
    let observed = Arc::clone(&seen);
    let options = CallOptions {
        observer: Some(Box::new(move |chunk, has_left| {
            *observed.lock().unwrap() = Some((chunk.to_vec(), has_left));
        })),
        outlives_caller: true,
        ..CallOptions::default()
    };
    drop(pair.call(vec![1], None));
    drop(pair.follower.call([vec![2].into()], options));
    pair.settle();
    assert!(is_cancelled(&pair.accepted[0]) && !is_cancelled(&pair.accepted[1]));
    pair.accepted[1].send(vec![3].into(), false);
    pair.settle();
    assert_eq!(*seen.lock().unwrap(), Some((vec![3], true)));
    assert!(is_cancelled(&pair.accepted[1]), "the rest is not needed");
}

#[test]
fn only_a_request_that_was_written_whole_is_lost() {
    let mut pair = Pair::new();
    let (whole, partial) = (pair.call(vec![1], None), pair.call(vec![0; 1 << 20], None));
    pair.settle();
    let queued = pair.call(vec![1], None);
    pair.follower.close();
    let ends = [whole, partial, queued].map(|call| read(&call, &mut Vec::new()));
    assert_eq!(
        ends,
        [Broken::Lost, Broken::Unsent, Broken::Unsent].map(Err)
    );
}

#[test]
fn a_draining_link_ends_after_its_last_call() {
    let mut pair = Pair::new();
    let retryable = pair.call(vec![1], None);
    let options = CallOptions {
        patience: Patience::Unrepeatable,
        ..CallOptions::default()
    };
    let unrepeatable = pair.follower.call([vec![2].into()], options).unwrap();
    pair.leader.drain();
    pair.settle();
    let rejected = pair.follower.call([Bytes::new()], CallOptions::default());
    assert_eq!(rejected.err(), Some(Broken::Unsent));
    pair.follower.fail_calls(Patience::Retryable);
    assert_eq!(read(&retryable, &mut Vec::new()), Err(Broken::Lost));
    pair.accepted[1].send(vec![3].into(), true);
    pair.settle();
    assert_eq!(read(&unrepeatable, &mut Vec::new()), Ok(true));
    let has_ended = || block_on(poll_once(pair.follower.output(Vec::new()))) == Some(None);
    assert!(!has_ended());
    drop((retryable, unrepeatable));
    assert!(has_ended());
}

/// If this fails, the protocol has changed.
#[test]
fn golden_bytes() {
    let pair = Pair::new();
    let (kind, session, serial) = (Kind::Run, 2, 3);
    let mut request = Header {
        kind,
        session,
        serial,
    }
    .encode();
    let work = Work::execute("x", vec![Value::Integer(5)]);
    Run::encode((4, None, None, Some(&work)), false, &mut request).unwrap();
    let _call = pair.call(request, None);
    let bytes = block_on(pair.follower.output(Vec::new())).unwrap();
    let words = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    let frame = [0x0301_0000_0070, 0];
    let run = [1, 2, 3, 4, 0, 0, 1, 0, u64::MAX, 1, 0x78, 0, 0x0101, 5];
    assert_eq!(words, [&frame[..], &run].concat());
}

#[test]
fn batches_of_rows_are_joined_unless_an_error_follows() {
    let batch = |number, complete| RowBatch {
        columns: Arc::new([Column {
            name: "a".into(),
            kind: ColumnKind::Plain,
            declared_type: None,
        }]),
        rows: (0..number)
            .map(|_| vec![Value::Text("\0".into())])
            .collect(),
        complete,
    };
    let decoded = |last| {
        let mut bytes = Vec::new();
        for reply in [Ok(Reply::Rows(batch(2, false))), last] {
            let response = Response::of_reply(reply);
            response.encode_in(Dialect::Extended, &mut bytes).unwrap();
        }
        decode_reply(&bytes, false).unwrap()
    };
    let rows = |number| Ok(Reply::Rows(batch(number, true)));
    assert_eq!(decoded(rows(1)), rows(3));
    assert_eq!(
        decoded(Err(Error::interrupted())),
        Err(Error::interrupted())
    );
}

#[test]
fn a_name_ends_with_a_declared_type_only_if_the_session_has_requested_it() {
    for (declared_type, sent) in [(Some("INT"), "a\x1fb\x1fINT\0"), (None, "a\x1fb\0")] {
        let reply = Ok(Reply::Rows(RowBatch {
            columns: Arc::new([Column {
                name: "a\x1fb".into(),
                kind: ColumnKind::Plain,
                declared_type: declared_type.map(String::from),
            }]),
            rows: Vec::new(),
            complete: true,
        }));
        let (response, mut bytes) = (Response::of_reply(reply.clone()), Vec::new());
        response.encode_in(Dialect::Extended, &mut bytes).unwrap();
        assert!(bytes[16..].starts_with(sent.as_bytes()));
        assert_eq!(decode_reply(&bytes, declared_type.is_some()), Some(reply));
    }
}

fn work() -> impl Strategy<Value = Option<Work>> {
    let value = prop_oneof![
        ".*".prop_map(Value::Text),
        any::<i64>().prop_map(Value::Integer)
    ];
    let values = prop::collection::vec(value, 0..300);
    (0..10, "[^\0]*", values, any::<u32>()).prop_map(|(kind, sql, parameters, number)| {
        let (statement, bytes) = (StatementId(number), number as usize);
        Some(match kind {
            0 => return None,
            1 => Work::execute(&sql, parameters),
            2 => Work::query(&sql, parameters),
            3 => Work::Query {
                source: Source::Prepared {
                    statement,
                    parameters,
                },
                limit: RowLimit::Batches { bytes },
            },
            4 => Work::Continue,
            5 => Work::Interrupt,
            6 => Work::Finalize(statement),
            7 | 8 => {
                let statement = ringlite_types::BatchStatement {
                    sql: sql.into(),
                    parameters,
                    ..Default::default()
                };
                let new = [Batch::atomic, Batch::series][kind as usize - 7];
                Work::Batch(new(vec![statement; bytes % 3].into()))
            }
            _ => Work::Prepare {
                sql: sql.into(),
                allow_tail: number % 2 == 0,
            },
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(64)
    })]

    #[test]
    fn messages_of_any_size_arrive_whole_and_in_their_lanes_order(
        calls in prop::collection::vec((1..200_000_usize, 0..3_u64), 1..12),
    ) {
        let mut pair = Pair::new();
        let request = |number: usize| vec![number as u8; calls[number].0];
        let send = |at| pair.call(request(at), Some(calls[at].1));
        let sent = Vec::from_iter((0..calls.len()).map(send));
        let (mut requests, mut responses) = (vec![vec![]; calls.len()], vec![vec![]; calls.len()]);
        let mut completed = Vec::new();
        while pair.step() {
            for (call, received) in pair.accepted.iter().zip(&mut requests) {
                if read(call, received).unwrap() && !completed.contains(&usize::from(received[0])) {
                    completed.push(usize::from(received[0]));
                    call.send(received.clone().into(), true);
                }
            }
            for (call, received) in sent.iter().zip(&mut responses) {
                read(call, received).unwrap();
            }
        }
        prop_assert!(responses.into_iter().eq((0..calls.len()).map(request)));
        for lane in 0..3 {
            prop_assert!(completed.iter().filter(|at| calls[**at].1 == lane).is_sorted());
        }
    }

    #[test]
    fn messages_round_trip(work in work(), text in ".*", number: u64, flag: bool, cut: usize) {
        let open = flag.then(|| Open {
            principal: Principal::Node,
            database: text.clone(),
            flags: number,
            setup: vec![text.clone(), String::new()],
        });
        let mut bytes = Vec::new();
        Run::encode((number, open.as_ref(), None, work.as_ref()), flag, &mut bytes).unwrap();
        let run = Run { term: number, open, tag: None, work, in_transaction: flag };
        prop_assert_eq!(Run::decode(&bytes), Ok(run));
        receive_anything(&bytes[..cut % bytes.len()]);
        let status = RunStatus {
            transaction: flag.then_some(TransactionState::Begun),
            has_state: flag,
            has_open_failed: !flag,
            has_ended: number % 2 == 0,
            index: number,
            report: flag.then_some(SessionReport { serial: number >> 8, ..Default::default() }),
        };
        prop_assert_eq!(RunStatus::decode(&status.encode()), Some(status));
        let headers = vec![(text.clone(), text.clone().into_bytes())];
        let body_bytes = flag.then_some(1);
        let response = HttpResponse { status: 200, body_bytes, headers: headers.clone() };
        let bytes = response.encode();
        prop_assert_eq!(HttpResponse::decode(&bytes), Ok((response, bytes.len())));
        let request = HttpRequest { method: "GET".into(), target: text, headers };
        let bytes = request.encode();
        prop_assert_eq!(HttpRequest::decode(&bytes), Ok((request, bytes.len())));
    }

    #[test]
    fn no_frames_panic(
        frames in prop::collection::vec((0..40_u8, 0..6_u8, 0..8_u8, 0..2_u8), 0..8),
    ) {
        let frame = |(length, kind, flags, call): (u8, u8, u8, u8)| {
            let chunk = vec![1; if kind == 1 { length.into() } else { 0 }];
            [vec![length, 0, 0, 0, kind, flags, 0, 0, call, 0, 0, 0, 0, 0, 0, 0], chunk].concat()
        };
        receive_anything(&frames.into_iter().flat_map(frame).collect::<Vec<_>>());
    }
}
