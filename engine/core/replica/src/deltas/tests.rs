use std::collections::VecDeque;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_raft::{Entry, EntryId, EntryKind, LogIndex, Message, Term};

use super::*;

const DELTA: &[u8] = b"\xe8\x06\x91\x53\xb2\xb7\xc2\x8b\x2e\xf0\x01\x07\xac\x02\x12\x02\x05\x8c\
    \x03\x14\x5c\x69\x3e\x00\x00\x3d\x08\x68\x69\xa2\x01\x03\x01\xd3\x06\x02\xdf\x09";

fn example_append() -> DeltaMessage {
    let entry = |index, kind, payload| Entry {
        term: Term(3),
        index: LogIndex(index),
        kind,
        payload,
    };
    let delta = Bytes::from_static(DELTA);
    DeltaMessage::Append(DeltaAppend {
        term: Term(3),
        prev: EntryId {
            term: Term(2),
            index: LogIndex(300),
        },
        commit: LogIndex(299),
        matched_by_all: LogIndex(100),
        entries: VecDeque::from([
            (entry(301, EntryKind::Noop, Bytes::new()), false),
            (entry(302, EntryKind::Data, delta), true),
        ]),
    })
}

fn body_of(message: &DeltaMessage) -> Bytes {
    match message.encode(Term(3)) {
        Message::Application { body, .. } => body,
        other => panic!("{other:?}"),
    }
}

#[test]
fn messages_have_the_documented_bytes() {
    let request = DeltaMessage::WholePages {
        up_to: LogIndex(305),
        resend_from: Some(LogIndex(302)),
    };
    let append = "01ab0264ac0202010300820326e8069153b2b7c28b2ef00107ac021202058c03\
                  145c693e00003d086869a2010301d30602df09";
    let golden = [(example_append(), append), (request, "02b102ae02")];
    for (message, digits) in golden {
        let body = body_of(&message);
        assert_eq!(format!("{body:x}"), digits);
        assert_eq!(DeltaMessage::decode(Term(3), &body), Ok(message));
    }
    assert_eq!(commit_of(&body_of(&example_append())), Some(LogIndex(299)));
}

#[test]
fn the_expanded_size_of_an_append_is_bounded() {
    let DeltaMessage::Append(mut append) = example_append() else {
        unreachable!();
    };
    let mut delta = Vec::new();
    ringlite_types::varint::put_number(&mut delta, 2 << 20);
    append.entries[1].0.payload = delta.into();
    let entry = append.entries[1].clone();
    for (count, is_valid) in [(1, true), (33, false)] {
        append.entries = vec![entry.clone(); count].into();
        let body = body_of(&DeltaMessage::Append(append.clone()));
        assert_eq!(DeltaMessage::decode(Term(3), &body).is_ok(), is_valid);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_changed_message_is_rejected_or_survives_encoding(at: prop::sample::Index, byte: u8) {
        let mut body = body_of(&example_append()).to_vec();
        *at.get_mut(&mut body) = byte;
        if let Ok(message) = DeltaMessage::decode(Term(3), &body.into()) {
            prop_assert_eq!(DeltaMessage::decode(Term(3), &body_of(&message)), Ok(message));
        }
    }
}
