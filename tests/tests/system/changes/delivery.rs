//! Streams to browsers, of very large rows, from a frozen node, and to users who lose their
//! permission.

use ringlite::shard_of;
use rustix::process::Signal;

use super::*;

#[test]
fn only_an_event_source_gets_no_503_from_a_node_without_a_leader() {
    const ORIGIN: &str = "https://app.example";
    let (_directory, mut nodes) = start(3, &["--http-allow-origin", ORIGIN]);
    write(&nodes, CAPTURED_TABLE);
    let address = &nodes.addresses()[2];
    // The node may replay the write, which a watch of an earlier position would report.
    let mut watch = Events::request(&nodes.addresses()[0], "/db/watch", "").unwrap();
    let watch: Value = serde_json::from_str(&watch.text()).unwrap();
    let unreached = format!(
        "/db/watch?after={}000&",
        watch["position"].as_str().unwrap()
    );
    (0..3).for_each(|node| nodes.kill(node));
    nodes.restart(2);
    let response = |method: &str, path: &str, accept: &str| {
        let mut stream = wait_until("the node listens", || {
            TcpStream::connect(address).map_err(|error| error.to_string())
        });
        let headers = format!("Origin: {ORIGIN}\r\nAccept: {accept}\r\n");
        let request = format!("{method} {path}timeout=50ms HTTP/1.0\r\n{headers}\r\n");
        // A node that is still starting resets the connection.
        let sent = stream.write_all(request.as_bytes());
        let response = sent.and_then(|()| std::io::read_to_string(stream));
        response.map_or_else(|error| error.to_string(), |text| text.to_lowercase())
    };
    let preflight = wait_until("the node serves HTTP", || {
        let preflight = response("OPTIONS", "/db/changes?", "*/*");
        if preflight.starts_with("http/1.0 200") {
            Ok(preflight)
        } else {
            Err(preflight)
        }
    });
    assert!(preflight.contains("last-event-id"), "{preflight}");
    let retry = response("GET", "/db/changes?", "text/event-stream");
    for expected in [
        "http/1.0 200",
        "content-type: text/event-stream",
        "access-control-allow-origin: https://app.example",
        "x-ringlite-position",
        "\r\n\r\nretry: 1000\n: ",
    ] {
        assert!(retry.contains(expected), "{retry}");
    }
    for (path, accept) in [("/db/changes?", "*/*"), (&unreached, "text/event-stream")] {
        let other = response("GET", path, accept);
        assert!(other.starts_with("http/1.0 503"), "{other}");
    }
}

/// The connection stays open, so only the node's silence shows that it has failed.
#[test]
fn the_command_leaves_a_frozen_node_after_a_copy() {
    let (_directory, nodes) = start(3, &[]);
    write(&nodes, CAPTURED_TABLE);
    let followers = nodes.addresses()[1..].join(",");
    let mut command = Command::new(PROGRAM);
    command.args(["watch", &followers, "--from", "copy"]);
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (sender, batches) = flume::unbounded();
    std::thread::spawn(move || lines.try_for_each(|line| sender.send(line.unwrap())));

    let copy = batches.recv_timeout(TIMEOUT);
    nodes.signal(1, Signal::STOP);
    write(&nodes, "INSERT INTO t VALUES (1, 'later')");
    let next = batches.recv_timeout(TIMEOUT);
    nodes.signal(1, Signal::CONT);
    drop((child.kill(), child.wait()));
    assert!(copy.unwrap().contains("CREATE TABLE"));
    assert!(next.unwrap().contains("later"));
}

/// JSON needs six bytes for a NUL. Up to 16 MiB, all consumers fit the memory budget at once.
#[test]
fn a_large_row_is_streamed_without_its_json_in_memory() {
    let bytes = process::size("ROW_MEBIBYTES", 2) << 20;
    let (_directory, nodes) = start(1, &[]);
    write(&nodes, CAPTURED_TABLE);
    let address = &nodes.addresses()[0];
    let live = Events::open(address, "", "").0;
    let value = format!("CAST(zeroblob({bytes}) AS TEXT)");
    write(&nodes, &format!("INSERT INTO t VALUES (1, {value})"));
    let before = process::anonymous_bytes(nodes.process_of(0));
    let open = |query| {
        let mut events = Events::open(address, query, "").0;
        // The node is within the event then.
        events.body.fill_buf().unwrap();
        events
    };
    let mut all = Vec::from_iter((0..12).map(|_| open("from=oldest")));
    let grown = process::anonymous_bytes(nodes.process_of(0)).saturating_sub(before);
    assert!(grown < 12 * 4 * bytes as u64, "{grown}");
    all.truncate(1);
    write(&nodes, "INSERT INTO t VALUES (2, 'later')");
    for events in all.into_iter().chain([live, open("from=copy")]) {
        let changes = events.flat_map(|event| event.data["changes"].as_array().unwrap().clone());
        let lengths = changes.filter_map(|change| change["new"]["a"].as_str().map(str::len));
        assert_eq!(Vec::from_iter(lengths.take(2)), [bytes, 5]);
    }
}

fn password_file(directory: &TempDir, password: &str) -> String {
    let file = directory.path().join(password);
    std::fs::write(&file, password).unwrap();
    file.display().to_string()
}

/// The follower is paused, so that its shards race when it continues.
#[test]
fn a_stream_in_another_shard_than_the_users_follows_their_changes() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let who = ["--host", "127.0.0.1", "--client", "root"];
    certificates::make(PROGRAM, directory.path(), &who);
    let options = |name| certificates::options(directory.path(), name);
    let mut own = options("127.0.0.1");
    own.extend(["--shards", "2", "--election-timeout", "5s"].map(String::from));
    let own = Vec::from_iter(own.iter().map(String::as_str));
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &own);
    (0..2).for_each(|_| _ = nodes.join());
    nodes.wait_for_roles([3, 0, 0]);
    let [leader, _, follower] = &nodes.addresses()[..] else {
        unreachable!()
    };
    let mut names = (0..).map(|number| format!("{number}.db"));
    let database = &names
        .find(|it| shard_of(it, 2) != shard_of("ringlite.users", 2))
        .unwrap();
    let as_root = |arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args(arguments).args(options("client-root"));
        process::run(&mut command, b"", TIMEOUT).succeeded()
    };
    let sql = |sql| as_root(&["shell", leader, "--db", database, sql]);
    let [first, second] = ["first", "second"].map(|it| password_file(&directory, it));
    as_root(&["user", "add", leader, "root"]);
    sql(CAPTURED_TABLE);
    for change in [
        &["revoke", leader, "a", "read"][..],
        &["remove", leader, "b"],
        &["password", leader, "c", "--password-from", &second],
    ] {
        let user = change[2];
        as_root(&[
            "user",
            "add",
            leader,
            user,
            "--grant",
            "read",
            "--password-from",
            &first,
        ]);
        let (mut child, mut lines) = wait_until("the follower knows the user", || {
            let mut watch = Command::new(PROGRAM);
            watch.args(["watch", follower, "--db", database, "--from", "copy"]);
            watch.args(["--user", user, "--password-file", &first]);
            watch
                .args(&options("client-root")[..2])
                .stderr(Stdio::null());
            let mut child = watch.stdout(Stdio::piped()).spawn().unwrap();
            let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
            match lines.next() {
                Some(_) => Ok((child, lines)),
                None => Err(format!("{:?}", child.wait())),
            }
        });
        // This arrives on the connection that the command opens after the copy.
        sql("INSERT INTO t (a) VALUES ('public')");
        assert!(lines.next().unwrap().unwrap().contains("public"));
        nodes.signal(2, Signal::STOP);
        as_root(&[&["user"], change].concat());
        sql("INSERT INTO t (a) VALUES ('secret')");
        nodes.signal(2, Signal::CONT);
        let received = lines.next();
        drop((child.kill(), child.wait()));
        assert!(received.is_none(), "{change:?}: {received:?}");
    }
}
