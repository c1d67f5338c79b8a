//! Key files, and objects that cannot be decrypted.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::path::Path;
use std::process::Command;

use ringlite_object_store::{Store, generate_key};

use crate::{assert_fails, content, create, open, read};

fn with_keys(directory: &Path, text: &str) -> Store {
    let key_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key_file, text).unwrap();
    // The keys stay in use after the file is deleted.
    open(directory.to_str().unwrap(), Some(key_file.path()))
}

#[test]
fn a_changed_key_file_takes_effect_or_fails_the_calls() {
    let directory = tempfile::tempdir().unwrap();
    let (path, old, new) = (directory.path(), generate_key(), generate_key());
    let file = path.join("key file");
    fs::write(&file, &old).unwrap();
    let [writer, reader] = [(); 2].map(|()| open(path.to_str().unwrap(), Some(&file)));
    create(&writer, "old", b"1").unwrap();

    for (text, cause) in [("", "contains no key"), (&*new, "add that key again")] {
        fs::write(&file, text).unwrap();
        assert_fails(create(&writer, "new", b"2"), cause);
    }
    // Unlike a mode, this also keeps root from reading.
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    assert_fails(writer.swap("new", None, b"2"), "owner and mode");
    fs::remove_dir(&file).unwrap();

    fs::write(&file, new + &old).unwrap();
    create(&writer, "new", b"2").unwrap();
    assert_eq!([read(&reader, "old"), read(&reader, "new")], [b"1", b"2"]);
    assert_fails(with_keys(path, &old).read("new"), "no key in");
}

#[test]
fn key_files_are_read_as_editors_and_shells_save_them() {
    let directory = tempfile::tempdir().unwrap();
    let (path, key, other) = (directory.path(), generate_key(), generate_key());
    create(&with_keys(path, &key), "a", b"1").unwrap();
    let marked = format!("\u{feff}{key}");
    for bytes in [
        key.to_lowercase().into_bytes(),
        key.replace('\n', "\r").into_bytes(),
        format!("\u{feff}{other}{marked}\n\n").into_bytes(),
        format!("{}{key}", other.trim_end()).into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ] {
        let file = path.join("key file");
        fs::write(&file, bytes).unwrap();
        assert_eq!(read(&open(path.to_str().unwrap(), Some(&file)), "a"), b"1");
    }
}

#[test]
fn the_first_key_encrypts_and_all_decrypt() {
    let directory = tempfile::tempdir().unwrap();
    let (path, old, new) = (directory.path(), generate_key(), generate_key());
    create(&with_keys(path, &old), "old", b"1").unwrap();
    let both = with_keys(path, &format!("\u{feff}{new}\n{old}").replace('\n', "\r\n"));
    both.swap("new", None, b"2").unwrap();
    assert_eq!(read(&both, "old"), b"1");
    assert_eq!(read(&with_keys(path, &new), "new"), b"2");

    let plain = open(path.to_str().unwrap(), None);
    create(&plain, "plain", b"3").unwrap();
    assert_fails(with_keys(path, &old).read("new"), "no key in");
    assert_fails(plain.read("new"), "is encrypted; pass");
    assert_fails(plain.load("new"), "is encrypted; pass");
    assert_fails(both.read("plain"), "is not encrypted");
}

#[test]
fn invalid_key_files_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let (file, location) = (directory.path().join("key"), "/unused".parse().unwrap());
    let open = |file: &Path| Store::open(&location, Some(file), directory.path());
    assert_fails(open(&file), "check its path");
    assert_fails(open(Path::new("AGE-SECRET-KEY-1HIDDEN")), "in a file");
    for (text, message) in [
        ("# comment\n", "no key"),
        ("age1abc", "public key"),
        ("\nAGE-SECRET-KEY-1HIDDEN", "line 2"),
    ] {
        fs::write(&file, text).unwrap();
        assert_fails(open(&file), message);
    }
}

#[test]
fn corruption_and_truncation_are_detected() {
    let directory = tempfile::tempdir().unwrap();
    let store = with_keys(directory.path(), &generate_key());
    create(&store, "a", &content((64 << 10) + 10)).unwrap();
    let file = directory.path().join("a");
    let stored = fs::read(&file).unwrap();
    let mut flipped = stored.clone();
    flipped[10_000] ^= 1;
    // The last chunk has 10 bytes and a tag of 16.
    let without_last_chunk = &stored[..stored.len() - 26];
    for bytes in [&flipped, without_last_chunk, &stored[..stored.len() - 1]] {
        fs::write(&file, bytes).unwrap();
        let result = store.read("a").unwrap().read_to_end(&mut Vec::new());
        assert_eq!(result.unwrap_err().kind(), ErrorKind::InvalidData);
        assert_fails(store.load("a"), "Corrupt");
    }
    for length in [0, 5, 60] {
        fs::write(&file, &stored[..length]).unwrap();
        assert_fails(store.read("a"), "Corrupt");
    }
}

#[test]
fn the_age_tool_reads_objects_and_makes_keys() {
    let Ok(generated) = Command::new("age-keygen").output() else {
        panic!(
            "this test needs the program age; `tests/run` installs what it can, and omits the \
             tests that cannot run"
        );
    };
    for key in [String::from_utf8(generated.stdout).unwrap(), generate_key()] {
        let directory = tempfile::tempdir().unwrap();
        let (store, bytes) = (with_keys(directory.path(), &key), content(70_000));
        fs::write(directory.path().join("key file"), &key).unwrap();
        create(&store, "created", &bytes).unwrap();
        store.swap("swapped", None, &bytes).unwrap();
        for name in ["created", "swapped"] {
            let mut age = Command::new("age");
            age.args(["-d", "-i", "key file", name]);
            assert!(age.current_dir(directory.path()).output().unwrap().stdout == bytes);
        }
    }
}
