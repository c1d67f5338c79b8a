//! Finds the commit that is being built, for `src/version.rs`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The sources of the binary and the libraries, relative to the root of the repository.
const SOURCES: [&str; 5] = ["Cargo.toml", "Cargo.lock", "engine", "raft", "vfs"];
const COMMIT_DIGITS: usize = 10;

fn main() {
    println!("cargo::rerun-if-env-changed=RINGLITE_BUILD_COMMIT");
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    // A debug build omits the commit. Otherwise each commit would rebuild most of the tests.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = env::var("RINGLITE_BUILD_COMMIT")
        .ok()
        .filter(|commit| !commit.is_empty())
        .or_else(|| commit_of_package(&package))
        .or_else(|| is_release.then(|| commit_of_checkout(&package))?);
    if let Some(commit) = commit {
        println!("cargo::rustc-env=RINGLITE_BUILD_COMMIT={commit}");
    }
}

/// `cargo package` records the commit in the crate's archive.
fn commit_of_package(package: &Path) -> Option<String> {
    let record = fs::read_to_string(package.join(".cargo_vcs_info.json")).ok()?;
    let hash = record.split("\"sha1\"").nth(1)?.split('"').nth(1)?;
    Some(describe(hash, record.contains("\"dirty\": true")))
}

fn commit_of_checkout(package: &Path) -> Option<String> {
    let root = package.join("../../..").canonicalize().ok()?;
    // A copy of the sources may be inside the repository of another project.
    if Path::new(&git(&root, &["rev-parse", "--show-toplevel"])?) != root {
        return None;
    }
    // The reference log of HEAD grows with each commit and checkout.
    let log = git(&root, &["rev-parse", "--git-path", "logs/HEAD"])?;
    for path in SOURCES.into_iter().chain([log.as_str()]) {
        // Cargo considers a missing file changed at every build.
        if root.join(path).exists() {
            println!("cargo::rerun-if-changed={}", root.join(path).display());
        }
    }
    let status = ["--no-optional-locks", "status", "--porcelain", "--"];
    let changes = git(&root, &[&status[..], &SOURCES].concat())?;
    let hash = git(&root, &["rev-parse", "HEAD"])?;
    Some(describe(&hash, !changes.is_empty()))
}

fn describe(hash: &str, is_modified: bool) -> String {
    let suffix = if is_modified { "-modified" } else { "" };
    format!("{hash:.COMMIT_DIGITS$}{suffix}")
}

fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    let output = command.current_dir(directory).args(arguments).output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
