//! The frame store, as SQLite reads and writes it.

use super::*;

fn store() -> FrameStore {
    FrameStore::new(PageSize::MIN, Frames::empty())
}

fn frame_offset(frame: u64) -> u64 {
    32 + (frame - 1) * (24 + 512)
}

fn write(store: &FrameStore, offset: u64, bytes: &[u8]) -> Result<(), FrameFault> {
    match store.part(offset, bytes.len())? {
        Part::WalHeader => store.write_wal_header(bytes),
        Part::FrameHeader(index) => store.write_header(0, index, bytes).map(drop),
        Part::Page(index) => store.write_page(index, bytes).map(drop),
    }
}

fn read(store: &FrameStore, offset: u64, into: &mut [u8]) -> Result<(), FrameFault> {
    store.read(offset, into).map(drop)
}

fn page(store: &FrameStore, frame: u32) -> Page {
    let mut images = store.images(&store.newest(frame, frame).unwrap()).unwrap();
    match images.remove(0).1 {
        Image::InMemory(page) => page,
        _ => panic!("the image is not in memory"),
    }
}

fn write_frame(store: &FrameStore, frame: u64, number: u8) {
    let mut header = [0; 24];
    header[3] = number;
    write(store, frame_offset(frame), &header).unwrap();
    write(store, frame_offset(frame) + 24, &[number; 512]).unwrap();
}

#[test]
fn written_bytes_are_read_in_each_shape_that_sqlite_uses() {
    let store = store();
    write(&store, 0, &[9; 32]).unwrap();
    write_frame(&store, 1, 5);
    let mut eight = [0; 8];
    read(&store, 24, &mut eight).unwrap();
    assert_eq!(eight, [9; 8]);
    read(&store, frame_offset(1) + 16, &mut eight).unwrap();
    assert_eq!(eight, [0; 8]);
    let mut whole = [0; 24 + 512];
    read(&store, frame_offset(1), &mut whole).unwrap();
    assert_eq!((whole[3], whole[24], whole[535]), (5, 5, 5));
    let mut page = [0; 512];
    read(&store, frame_offset(1) + 24, &mut page).unwrap();
    assert_eq!(page, [5; 512]);
}

#[test]
fn other_shapes_are_rejected() {
    let store = store();
    assert_eq!(write(&store, 4, &[0; 8]), Err(FrameFault::Shape));
    assert_eq!(
        write(&store, frame_offset(2), &[0; 24]),
        Err(FrameFault::Shape)
    );
    assert_eq!(
        write(&store, frame_offset(1) + 24, &[0; 512]),
        Err(FrameFault::Missing)
    );
    assert_eq!(
        read(&store, frame_offset(1), &mut [0; 24]),
        Err(FrameFault::Missing)
    );
    write_frame(&store, 1, 1);
    assert_eq!(
        write(&store, frame_offset(1) + 30, &[0; 4]),
        Err(FrameFault::Shape)
    );
    assert_eq!(
        read(&store, frame_offset(1) + 30, &mut [0; 512]),
        Err(FrameFault::Shape)
    );
    assert_eq!(read(&store, 30, &mut [0; 8]), Err(FrameFault::Shape));
}

#[test]
fn a_captured_page_survives_a_second_write_and_a_truncation() {
    let store = store();
    write_frame(&store, 1, 1);
    let taken = page(&store, 1);
    write_frame(&store, 1, 2);
    store.end_at(0);
    assert_eq!(taken[..], [1; 512]);
    assert_eq!(store.resident_bytes(), 0);
}

#[test]
fn truncation_at_chunk_boundaries_keeps_the_right_frames() {
    for length in [0, 1, 1023, 1024, 1025, 2047, 2048, 2049] {
        let store = store();
        for frame in 1..=2050 {
            write_frame(&store, frame, frame as u8);
        }
        store.end_at(length);
        assert!(store.newest(1, length).is_ok());
        assert_eq!(store.newest(1, length + 1), Err(FrameFault::Missing));
        write_frame(&store, u64::from(length) + 1, 77);
        assert_eq!(page(&store, length + 1)[..], [77; 512]);
    }
}

#[test]
fn reading_a_dropped_image_fails() {
    let store = store();
    for (frame, number) in (1..).zip([5, 6, 5, 5]) {
        write_frame(&store, frame, number);
    }
    store.end_at(4);
    store.prune(3, 0);
    assert_eq!(store.resident_bytes(), 3 * 512);
    let image = read(&store, frame_offset(1) + 24, &mut [0; 512]);
    assert_eq!(image, Err(FrameFault::Dropped));
    let images = store.images(&store.newest(1, 2).unwrap());
    assert_eq!(images.err(), Some(FrameFault::Dropped));
    assert_eq!(page(&store, 3)[..], [5; 512]);
    let newest = store.newest_image(PageNumber(5), 1);
    assert!(matches!(newest, Ok(Image::InMemory(_))));
}

#[test]
fn nothing_is_read_or_written_after_poison() {
    let store = store();
    write_frame(&store, 1, 1);
    assert_eq!(store.poison_and_take().length, 1);
    assert_eq!(read(&store, 0, &mut [0; 8]), Err(FrameFault::Poisoned));
    assert_eq!(write(&store, 0, &[0; 32]), Err(FrameFault::Poisoned));
    assert_eq!(store.newest(1, 1), Err(FrameFault::Poisoned));
}
