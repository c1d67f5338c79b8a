//! Payloads and their deltas: any bytes as a payload, a message and a delta, and any pages through
//! the codecs and back.

#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use ringlite_entries::payload;
use ringlite_entries::payload::{DatabaseChange, DigestStep, PageChange, Section, encode_pages};
use ringlite_raft::{LogIndex, Message, Term};
use ringlite_replica::deltas::{Delta, DeltaMessage, encode};
use ringlite_types::DatabaseId;
use ringlite_vfs::{ContentDigest, Page, PageNumber, PageSize};

fuzz_target!(|data: &[u8]| {
    let term = Term(1);
    let _ = ringlite_replica::Hold::decode(data);
    drop(ringlite_replica::MemberReport::decode(data));
    let _ = ringlite_replica::DigestReport::decode(data);
    if let Ok(message) = DeltaMessage::decode(term, &Bytes::copy_from_slice(data))
        && let Message::Application { body, .. } = message.encode(term)
    {
        assert_eq!(DeltaMessage::decode(term, &body), Ok(message));
    }

    // Page N of the input is the base of page N, and the new image of page N - 1.
    let images: Vec<Page> = data.chunks(PageSize::MIN.as_usize()).map(padded).collect();
    let base = |_, number: PageNumber| images.get(number.0 as usize);
    let _ = payload::is_mostly_patches(data);
    for section in payload::decode(data).unwrap_or_default() {
        let changes = section
            .change()
            .into_iter()
            .flat_map(|it| it.page_changes());
        let page = changes.map(|(_, change)| Some(change));
        let merged = page
            .reduce(|earlier, later| earlier?.then(later?))
            .flatten();
        drop(merged.and_then(|change| PageChange::Whole(padded(&[])).then(change)));
    }
    if let Ok(delta) = Delta::parse(data) {
        let _ = delta.expand(base);
    }
    let pages = (0..).map(PageNumber).zip(images.iter().skip(1).cloned());
    let mut change = DatabaseChange {
        database: DatabaseId(LogIndex(1)),
        patches: Vec::new(),
        page_count: 1,
        pages: Vec::new(),
        digests: (data.len() % 2 == 1).then_some(DigestStep {
            before: ContentDigest(1),
            after: ContentDigest(data.len() as u64),
        }),
    };
    for (number, page) in pages.take(1_000) {
        let own = change.digests.and_then(|_| images.get(number.0 as usize));
        change.push(number, PageChange::of(own, page));
    }
    let sections = [Section::Pages(change)];
    let payload = encode_pages(&sections);
    assert_eq!(payload::decode(&payload).as_deref(), Ok(&sections[..]));
    if let Some(delta) = encode(&payload, &sections, base) {
        let expanded = Delta::parse(&delta).and_then(|delta| delta.expand(base));
        assert_eq!(expanded, Ok((payload, sections.to_vec())));
    }
});

fn padded(bytes: &[u8]) -> Page {
    Page::build(PageSize::MIN, |page| {
        page[..bytes.len()].copy_from_slice(bytes);
    })
}
