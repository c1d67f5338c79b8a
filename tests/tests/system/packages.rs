//! The packages, installed into an empty root, and the contents of the container image.
//! `tests/deployments` runs them under systemd and podman.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ringlite_tests::machine;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
/// Stands in for the binary where its contents do not matter, because compressing that takes long.
const SMALL_PROGRAM: &str = "/bin/true";
const LIMIT: Duration = Duration::from_secs(120);

/// Runs a program that must succeed, and returns its output.
fn run(command: &mut Command) -> String {
    let finished = process::run(command, b"", LIMIT);
    assert_eq!(finished.code, Some(0), "{command:?}: {finished:?}");
    finished.stdout
}

fn packages() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/packages")
}

/// Packages a binary with a script, and returns the path of the package.
fn package(script: &str, binary: &str, into: &Path) -> String {
    let mut command = Command::new(packages().join(script));
    command.arg(binary).arg(into).env("NATIVE", PROGRAM);
    let package = run(command.env("DPKG_DEB_COMPRESSOR_TYPE", "none"));
    package.trim_end().to_owned()
}

/// The notices name linked crates with their licence texts, and no build or test dependencies.
fn assert_has_notices(prefix: &Path) {
    let notices = prefix.join("share/doc/ringlite/THIRD-PARTY-NOTICES");
    let notices = std::fs::read_to_string(notices).unwrap();
    for text in ["==== rustls ", "==== glommio ", "Microsoft Corporation"] {
        assert!(notices.contains(text), "no {text}");
    }
    for text in ["==== proptest ", "==== cc ", "==== serde_derive "] {
        assert!(!notices.contains(text), "{text}");
    }
}

#[test]
fn for_any_linux() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    package("tar.sh", SMALL_PROGRAM, directory.path());
    let guide =
        std::fs::read_to_string(packages().join("../../docs/guides/operations.md")).unwrap();
    let documented = guide.lines().find(|line| line.starts_with("tar "));
    let unpacks = documented.unwrap().replace("/usr/local", ".");
    let mut shell = Command::new("sh");
    run(shell.args(["-c", &unpacks]).current_dir(directory.path()));
    assert_has_notices(directory.path());
    run(&mut Command::new(directory.path().join("bin/ringlite")));
    for file in [
        "lib/systemd/system/ringlite.service",
        "share/man/man1/ringlite-serve.1.gz",
        "share/bash-completion/completions/ringlite",
        "share/doc/ringlite/copyright",
    ] {
        assert!(directory.path().join(file).is_file(), "no {file}");
    }
}

#[test]
fn the_processor_is_named_from_the_elf_header() {
    const MACHINE_OFFSET: usize = 18;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = directory.path().join("binary");
    let mut binary = std::fs::read(SMALL_PROGRAM).unwrap();
    for (machine, expected) in [
        (62u16, "x86_64 amd64 x86_64-unknown-linux-gnu"),
        (183, "aarch64 arm64 aarch64-unknown-linux-gnu"),
        (21, "ppc64le ppc64el powerpc64le-unknown-linux-gnu"),
        (243, "riscv64 riscv64 riscv64gc-unknown-linux-gnu"),
        (22, "s390x s390x s390x-unknown-linux-gnu"),
        // MIPS is not supported, so it gets no name.
        (8, ""),
    ] {
        binary[MACHINE_OFFSET..][..2].copy_from_slice(&machine.to_le_bytes());
        std::fs::write(&path, &binary).unwrap();
        let names = ["machine", "debian", "target"].map(|fact| {
            let mut command = Command::new(packages().join("elf.sh"));
            process::run(command.arg(fact).arg(&path), b"", LIMIT).stdout
        });
        assert_eq!(names.concat().replace('\n', " ").trim_end(), expected);
    }
}

#[test]
fn for_debian() {
    machine::require_programs(&["dpkg", "dpkg-deb"]);
    machine::require_namespaces();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let package = package("deb.sh", PROGRAM, directory.path());
    let root = directory.path().join("root");
    for part in ["etc", "var/lib/dpkg/info", "var/lib/dpkg/updates"] {
        std::fs::create_dir_all(root.join(part)).unwrap();
    }
    for file in [
        "etc/group",
        "etc/passwd",
        "etc/shadow",
        "var/lib/dpkg/status",
    ] {
        std::fs::write(root.join(file), "").unwrap();
    }
    let mut dpkg = Command::new("dpkg");
    // There is no C library, and no shell for its scripts.
    dpkg.args(["--force-depends", "--force-script-chrootless"]);
    dpkg.arg(format!("--root={}", root.display()));
    run(dpkg.args(["--install", &package]));

    assert_has_notices(&root.join("usr"));
    let read = |path: &str| std::fs::read_to_string(Path::join(&root, path)).unwrap();
    assert!(read("etc/passwd").contains("ringlite:"));
    let options = root.join("etc/default/ringlite").metadata().unwrap();
    assert_eq!(options.permissions().mode() & 0o077, 0);
    let unit = read("usr/lib/systemd/system/ringlite.service");
    let starts = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart="));
    assert_eq!(
        starts,
        Some("/usr/bin/ringlite serve /var/lib/ringlite $OPTIONS")
    );
    assert!(unit.contains("\nReadWritePaths=-/mnt "));
    assert!(read("var/lib/dpkg/status").contains(", ca-certificates"));
    // Starts the node as the unit does, in a network namespace where the port is free.
    let script = "ip link set lo up && . ./etc/default/ringlite
        usr/bin/ringlite serve var/lib/ringlite $OPTIONS & node=$!
        until echo 'SELECT 6 * 7 AS n;' | usr/bin/ringlite shell 127.0.0.1:9001; do
          kill -0 $node || exit 1
          sleep 0.1
        done
        kill $node; wait $node";
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "sh", "-c", script]);
    assert!(run(unshare.current_dir(&root)).contains("42"));
}

/// Imitates a container engine that runs the last stage of the Containerfile: a read-only root, an
/// unprivileged user, no io_uring, one core and little lockable memory. This system's `/usr` stands
/// in for the base image.
const CONTAINER: &str = r#"
    mount -t tmpfs tmpfs "$ROOT" && cd "$ROOT"
    mkdir usr proc dev etc data
    mount --bind /usr usr && mount -t tmpfs tmpfs usr/local && mkdir usr/local/bin
    ln -s usr/bin usr/lib usr/lib64 usr/sbin .
    mount -t proc proc proc && mount --rbind /dev dev && mount --bind "$VOLUME" data
    ip link set lo up && echo '127.0.0.1 localhost' >etc/hosts
    cp "$PROGRAM" ".$COPY"
    chroot . sh -ec "$RUN"
    mount -o remount,ro .
    inside="$CONFINED $PROFILE chroot --userspec=$USER . env -i PATH=/usr/local/bin:/usr/bin $ENV
      taskset 1 prlimit --memlock=65536 setpriv --bounding-set=-all"
    $inside ringlite init /data
    eval $inside $ENTRYPOINT $CMD --insecure '&'
    node=$!
    until eval $inside $HEALTHCHECK >/dev/null; do
      kill -0 $node
      sleep 0.1
    done
    $inside ringlite shell 127.0.0.1:9001 'SELECT 6 * 7'
    kill $node
    wait $node"#;

/// Converts a command from a JSON array to shell syntax.
fn command(json: &str) -> String {
    let words: Vec<String> = serde_json::from_str(json).unwrap();
    let quoted = words.iter().map(|word| format!("'{word}' "));
    quoted.collect()
}

#[test]
fn in_a_container() {
    machine::require_other_users();
    machine::require_namespaces();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [root, volume] = ["root", "volume"].map(|name| directory.path().join(name));
    for directory in [&root, &volume] {
        std::fs::create_dir(directory).unwrap();
    }
    let file = std::fs::read_to_string(packages().join("Containerfile")).unwrap();
    let (_, image) = file.rsplit_once("\nFROM ").unwrap();
    let image = image.replace("\\\n", "");
    let argument_of = |instruction: &str| {
        let mut lines = image.lines();
        lines
            .find_map(|line| line.strip_prefix(instruction))
            .unwrap()
    };
    assert!(image.contains("ca-certificates.crt /etc/ssl/certs/\n"));
    let (_, checks) = argument_of("HEALTHCHECK ").split_once("CMD ").unwrap();
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--net", "--uts", "--pid", "--fork"]);
    unshare.args(["sh", "-ec", CONTAINER]);
    unshare.envs([
        ("ROOT", root.as_os_str()),
        ("VOLUME", volume.as_os_str()),
        ("PROGRAM", PROGRAM.as_ref()),
        ("CONFINED", env!("CARGO_BIN_EXE_confined").as_ref()),
    ]);
    let profile = "/testdata/without-io-uring.json";
    unshare.envs([
        (
            "PROFILE",
            &*format!("{}{profile}", env!("CARGO_MANIFEST_DIR")),
        ),
        ("COPY", argument_of("COPY ").rsplit(' ').next().unwrap()),
        ("RUN", argument_of("RUN ")),
        ("USER", argument_of("USER ")),
        ("ENV", argument_of("ENV ")),
        ("ENTRYPOINT", &command(argument_of("ENTRYPOINT "))),
        ("CMD", &command(argument_of("CMD "))),
        ("HEALTHCHECK", &command(checks)),
    ]);
    assert!(run(&mut unshare).contains("42"));
}

/// Cargo loads the manifests of all members, also of those that it does not build.
#[test]
fn the_containerfile_copies_every_workspace_member() {
    let file = std::fs::read_to_string(packages().join("Containerfile")).unwrap();
    let manifest = std::fs::read_to_string(packages().join("../../Cargo.toml")).unwrap();
    let (_, members) = manifest.split_once("members = [").unwrap();
    let (members, _) = members.split_once(']').unwrap();
    for member in members.split('"').skip(1).step_by(2) {
        let top = member.split('/').next().unwrap();
        assert!(file.contains(&format!("COPY {top} {top}\n")), "{member}");
    }
}

#[test]
fn the_kubernetes_manifest_names_this_version_and_a_probe_that_needs_a_leader() {
    let read = |name| std::fs::read_to_string(packages().join(name)).unwrap();
    let manifest = read("kubernetes.yaml");
    let image = concat!("ringlite:", env!("CARGO_PKG_VERSION"));
    assert!(manifest.contains(&format!("image: {image}\n")));
    assert!(read("Containerfile").contains(&format!("--tag {image} ")));

    let mut lines = manifest.lines();
    let path = lines.find_map(|line| line.trim().strip_prefix("path: "));
    let probe = |address: &str| {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--output",
            "/dev/null",
            "--write-out",
            "%{http_code}",
        ]);
        let url = format!("http://{address}{}", path.unwrap());
        process::run(curl.arg(url), b"", LIMIT).stdout
    };
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let expect = |address: &str, expected: &str| {
        wait_until(expected, || {
            let status = probe(address);
            (status == expected).then_some(()).ok_or(status)
        });
    };
    let addresses = nodes.addresses();
    addresses.iter().for_each(|address| expect(address, "200"));
    (0..3).for_each(|number| nodes.kill(number));
    nodes.restart(0);
    expect(&addresses[0], "503");
}
