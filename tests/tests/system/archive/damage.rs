//! Missing, truncated and altered objects.

use super::*;

const ROWS: &str = "SELECT count(*) FROM t";

/// The ways to damage a file; `None` removes it.
fn damages(bytes: &[u8], other: &[u8]) -> Vec<Option<Vec<u8>>> {
    let flipped = |at: usize| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 0x10;
        bytes
    };
    let (half, last) = (bytes.len() / 2, bytes.len() - 1);
    let truncated = [0, half, last].map(|length| bytes[..length].to_vec());
    let altered = [flipped(14), flipped(half), flipped(last), other.to_vec()];
    let contents = truncated.into_iter().chain(altered).map(Some);
    contents.chain([None]).collect()
}

/// Damages each object in each way, and calls `check` with its name.
fn for_each_damage(site: &Site, mut check: impl FnMut(&str)) {
    let objects = files_in(Path::new(&site.url));
    for (index, object) in objects.iter().enumerate() {
        let bytes = std::fs::read(object).unwrap();
        let other = std::fs::read(&objects[(index + 1) % objects.len()]).unwrap();
        for damaged in damages(&bytes, &other) {
            match damaged {
                Some(damaged) => std::fs::write(object, damaged).unwrap(),
                None => std::fs::remove_file(object).unwrap(),
            }
            check(text(object));
        }
        std::fs::write(object, bytes).unwrap();
    }
}

/// Writes a table whose number of rows is 1 + the index of each returned moment.
fn write_rows(nodes: &Nodes, count: usize) -> Vec<Moment> {
    let first = write(nodes, "main.db", &format!("BEGIN; {}; COMMIT", fill(1)));
    let insert = || {
        write(
            nodes,
            "main.db",
            "INSERT INTO t (data) VALUES (randomblob(3900))",
        )
    };
    let later = std::iter::repeat_with(insert).take(count - 1);
    std::iter::once(first).chain(later).collect()
}

#[test]
fn any_damaged_object_is_named_with_the_last_good_moment() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    write_rows(&nodes, 4);
    nodes.stop(0);
    let mut good_moments = 0;
    for_each_damage(&site, |object| {
        let _ = std::fs::remove_file(site.path("restored.db"));
        let (verified, restored) = (site.archive("verify", &[]), site.restore("main.db", None));
        let refusal = restored.expect_err(object);
        assert!(refusal.contains(object), "{object}: {refusal}");
        assert!(verified.refusal().contains(object), "{verified:?}");
        assert!(!site.path("restored.db").exists());
        if let Some((_, moment)) = refusal.split_once("the last good moment of main.db is ") {
            site.restore("main.db", Some(Moment::parse(moment).unwrap()))
                .unwrap();
            good_moments += 1;
        }
    });
    assert!(good_moments >= 3 * 8, "{good_moments}");
    site.archive("verify", &[]).succeeded();
}

#[test]
fn damage_in_a_compacted_backup_is_found_and_never_gives_wrong_rows() {
    let site = Site::new();
    let options = [
        "--backup-coarse-interval",
        "2s",
        "--backup-full-interval",
        "3s",
    ];
    let mut nodes = site.start("nodes", 1, &options);
    let moments = write_rows(&nodes, 4);
    wait_until("a second full copy", || {
        let files = files_in(Path::new(&site.url));
        let copies = files.iter().filter(|it| text(it).contains("/ltx/9/"));
        let manifest = std::fs::read_to_string(Path::new(&site.url).join("shard-0.manifest"));
        let manifest: Value =
            serde_json::from_str(manifest.unwrap().lines().next().unwrap()).unwrap();
        let timeline = &manifest["timelines"][0];
        let is_settled =
            timeline["full_copies"].as_array().unwrap().last() == Some(&timeline["tip"]["moment"]);
        (is_settled && copies.count() > 1)
            .then_some(())
            .ok_or(manifest.to_string())
    });
    nodes.stop(0);
    for_each_damage(&site, |object| {
        let verified = site.archive("verify", &[]);
        assert!(
            verified.refusal().contains(object),
            "{object}: {verified:?}"
        );
        for index in [1, 3] {
            match site.restore("main.db", Some(moments[index])) {
                Ok(file) => assert_eq!(value_in(&file, ROWS), (index + 1).to_string()),
                Err(refusal) => assert!(refusal.contains(&site.url), "{object}: {refusal}"),
            }
        }
    });
}

#[test]
fn a_running_node_starts_a_new_timeline_after_damage_and_keeps_the_old_one() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    let moments = write_rows(&nodes, 3);
    nodes.stop(0);
    let mut files = files_in(Path::new(&site.url)).into_iter();
    let newest = files.rfind(|it| text(it).contains("/ltx/0/")).unwrap();
    std::fs::write(&newest, b"LTX1").unwrap();
    nodes.set_arguments(&site.options(&["--backup-coarse-interval", "1s"]));
    nodes.restart(0);
    site.assert_current(&nodes, "main.db");
    assert!(nodes.words(0).contains(text(&newest)), "{}", nodes.words(0));
    assert_eq!(site.ranges("main.db").len(), 2);
    assert_eq!(site.value("main.db", Some(moments[0]), ROWS), "1");
}

#[test]
fn an_encrypted_backup_shows_no_data_and_names_damaged_objects() {
    let site = Site::new();
    let (key, other_key, file) = (site.path("key"), site.path("other"), site.path("file.db"));
    for key in [&key, &other_key] {
        ringlite(&["archive", "keygen", text(key)]).succeeded();
    }
    assert!(
        ringlite(&["archive", "keygen", text(&key)])
            .refusal()
            .contains("exists")
    );
    let mut nodes = site.start("nodes", 1, &["--backup-key", text(&key)]);
    write(&nodes, "main.db", "CREATE TABLE confidential (a)");
    write(
        &nodes,
        "main.db",
        "INSERT INTO confidential VALUES ('hidden')",
    );
    nodes.stop(0);
    for object in files_in(Path::new(&site.url)) {
        let bytes = std::fs::read(object).unwrap();
        assert!(bytes.starts_with(b"age-encryption.org/v1\n"));
        assert!(!String::from_utf8_lossy(&bytes).contains("confidential"));
    }
    let restore =
        |key: &Path| site.archive("restore", &["main.db", text(&file), "--key", text(key)]);
    assert!(site.archive("list", &[]).refusal().contains("--key FILE"));
    assert!(restore(&other_key).refusal().contains("no key in"));
    for_each_damage(&site, |object| {
        assert!(restore(&key).refusal().contains(object), "{object}");
    });
    restore(&key).succeeded();
    assert_eq!(value_in(&file, "SELECT a FROM confidential"), "hidden");
}
