//! The structure of the code: crates and the node's modules form layers, and no crate has long
//! import cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The folders of the workspace, lowest first. A crate may use those in its own folder, and in the
/// folders before it. All other crates are above these.
const FOLDERS: &[&str] = &[
    "engine/base",
    "engine/access",
    "engine/client",
    "raft",
    "vfs",
    "engine/core",
    "engine/sqlite",
    "engine/server",
    "engine/backup",
    "engine/frontends",
];

/// The longest chain of the product's crates.
const LEVELS_MAX: usize = 10;

/// The top-level modules of `engine/server/node/src`, lowest first. Each may import those before
/// it.
const LAYERS: &[&str] = &[
    "version",
    "certificate_expiry",
    "replica_status",
    "shard",
    "server",
    "startup",
    "local_cluster",
];

/// The path of a module or item, such as `["sql", "session"]`.
type Module = Vec<String>;
/// The code of each module of a crate, without comments and tests.
type Sources = BTreeMap<Module, String>;

/// The packages of the workspace, with their dependencies.
fn metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .current_dir(workspace())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// An application's `Cargo.lock` may hold any version that a requirement allows, so the oldest one
/// must be the one that the tests run with.
#[test]
fn the_minimum_version_of_each_dependency_is_the_tested_one() {
    let lock = std::fs::read_to_string(workspace().join("Cargo.lock")).expect("a lock file");
    let (metadata, mut untested) = (metadata(), BTreeSet::new());
    for package in metadata["packages"].as_array().expect("packages") {
        let dependencies = package["dependencies"].as_array().expect("dependencies");
        for dependency in dependencies.iter().filter(|it| !it["path"].is_string()) {
            let (name, required) = (&dependency["name"], dependency["req"].as_str());
            let minimum = required
                .expect("a requirement")
                .trim_start_matches(['^', '=']);
            let entry = format!("name = {name}\nversion = \"{minimum}");
            // A version may end with build metadata.
            if !['"', '+']
                .iter()
                .any(|end| lock.contains(&format!("{entry}{end}")))
            {
                untested.insert(format!("{name} {minimum}"));
            }
        }
    }
    assert!(
        untested.is_empty(),
        "require the versions in Cargo.lock instead of {untested:?}"
    );
}

/// This includes dev-dependencies, so that a crate's tests build only the crates below it.
#[test]
fn each_crate_depends_only_on_the_folders_below_it() {
    let (metadata, root) = (metadata(), workspace().canonicalize().expect("a directory"));
    let layer_of = |path: &Value| {
        let path = Path::new(path.as_str().expect("a path"));
        let layer = FOLDERS
            .iter()
            .position(|it| path.starts_with(root.join(it)));
        layer.unwrap_or(FOLDERS.len())
    };
    let mut upward = Vec::new();
    for package in metadata["packages"].as_array().expect("packages") {
        let (name, layer) = (&package["name"], layer_of(&package["manifest_path"]));
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            if dependency["path"].is_string() && layer_of(&dependency["path"]) > layer {
                upward.push(format!("{name} on {}", dependency["name"]));
            }
        }
    }
    assert!(
        upward.is_empty(),
        "dependencies on a higher folder: {}. Move the code or test that needs it there",
        upward.join(", ")
    );
}

/// The longest chain of this workspace's crates that begins with `name`.
fn longest_chain(
    metadata: &Value,
    name: &str,
    known: &mut BTreeMap<String, Vec<String>>,
) -> Vec<String> {
    if let Some(chain) = known.get(name) {
        return chain.clone();
    }
    let mut packages = metadata["packages"].as_array().expect("packages").iter();
    let package = packages.find(|it| it["name"] == name).expect("a member");
    let dependencies = package["dependencies"].as_array().expect("dependencies");
    let chains = (dependencies.iter())
        .filter(|it| it["path"].is_string() && it["kind"].is_null())
        .map(|it| longest_chain(metadata, it["name"].as_str().expect("a name"), known));
    let mut chain = chains.max_by_key(Vec::len).unwrap_or_default();
    chain.insert(0, name.to_owned());
    known.insert(name.to_owned(), chain.clone());
    chain
}

#[test]
fn no_chain_of_crates_is_long() {
    let (metadata, mut known) = (metadata(), BTreeMap::new());
    for top in [
        "ringlite",
        "sqlx",
        "ringlite-c",
        "ringlite-libdqlite",
        "ringlite-python",
    ] {
        let chain = longest_chain(&metadata, top, &mut known);
        assert!(chain.len() <= LEVELS_MAX, "{chain:?}");
    }
}

#[test]
fn a_client_builds_without_the_server() {
    for options in [
        "--package=ringlite-client",
        "--package=ringlite-sqlx --no-default-features --features=any,json,macros,migrate",
    ] {
        let output = Command::new(env!("CARGO"))
            .args(["tree", "--offline", "--edges=normal,build", "--prefix=none"])
            .args(options.split(' '))
            .current_dir(workspace())
            .output()
            .expect("cargo starts");
        let tree = String::from_utf8_lossy(&output.stdout);
        assert!(tree.contains("\nringlite-session v"), "{output:?}");
        for server in [
            "ringlite-raft",
            "ringlite-vfs",
            "ringlite-runtime",
            "glommio",
        ] {
            assert!(
                !tree.contains(&format!("\n{server} v")),
                "{options} builds {server}"
            );
        }
    }
}

#[test]
fn each_module_imports_only_those_below_it() {
    let layer_of = |name: &String| LAYERS.iter().position(|layer| layer == name);
    for (module, code) in sources("engine/server/node") {
        let Some(name) = module.first() else {
            continue;
        };
        let Some(layer) = layer_of(name) else {
            panic!("{name} is new: give it a place among the LAYERS of this test");
        };
        for imported in imports(&module, &code) {
            let file = module.join("/");
            let imported = &imported[0];
            match layer_of(imported) {
                Some(below) => assert!(
                    below <= layer,
                    "{file} imports crate::{imported}, which is above {name}: move what both need \
                     below them, or let {imported} pass it in"
                ),
                None => panic!("{file} imports crate::{imported}: name the module that it is in"),
            }
        }
    }
}

/// Two files may import each other. A longer cycle means that none of its files can be understood
/// without all the others.
#[test]
fn no_import_cycle_has_more_than_two_files() {
    let mut found = Vec::new();
    for name in product_crates() {
        let cycles = long_cycles(&sources(&name)).into_iter();
        found.extend(cycles.map(|cycle| format!("{name}/src/{cycle}")));
    }
    assert!(
        found.is_empty(),
        "these files import each other; move what they share into a module below them: {found:#?}"
    );
}

#[test]
fn a_cycle_is_found_through_reexports_and_folders() {
    let cycles = |last: &str| {
        let files = [
            ("", "pub use b::{Other, Shared};"),
            ("a", "use crate::Shared;"),
            ("b/inner", "use super::super::c::Item;"),
            ("b", ""),
            ("c", last),
        ];
        let module = |path: &str| path.split_terminator('/').map(str::to_owned).collect();
        long_cycles(
            &files
                .map(|(path, code)| (module(path), code.to_owned()))
                .into(),
        )
    };
    assert_eq!(cycles("use crate::a::Item;"), [r#"{"a", "b", "c"}"#]);
    assert_eq!(cycles("use crate::b::Item;"), [""; 0]);
}

/// The cycles of more than two files within each folder of a crate. A file counts together with the
/// folder of the same name.
fn long_cycles(sources: &Sources) -> Vec<String> {
    let reexports = reexports(sources);
    let mut folders: BTreeMap<&[String], BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    for (module, code) in sources {
        for path in imports(module, code) {
            let origin = (1..=path.len()).find_map(|length| reexports.get(&path[..length]));
            let imported = origin.unwrap_or(&path);
            let pairs = module.iter().zip(imported);
            let shared = pairs.take_while(|(own, other)| own == other).count();
            if let (Some(own), Some(other)) = (module.get(shared), imported.get(shared)) {
                let folder = folders.entry(&module[..shared]).or_default();
                folder.entry(own.clone()).or_default().insert(other.clone());
            }
        }
    }
    let mut cycles = BTreeSet::new();
    for (folder, files) in &folders {
        for file in files.keys() {
            let mut cycle = reached_from(files, file);
            cycle.retain(|other| reached_from(files, other).contains(file));
            if cycle.len() > 2 {
                cycles.insert([folder, &[format!("{cycle:?}")][..]].concat().join("/"));
            }
        }
    }
    cycles.into_iter().collect()
}

/// For each item that a module imports from one of its children, the path in that child. Other
/// modules can name the item by either path.
fn reexports(sources: &Sources) -> BTreeMap<Module, Module> {
    let mut found = BTreeMap::new();
    for (module, code) in sources {
        let mut paths = Vec::new();
        for (at, keyword) in code.match_indices("use ") {
            let tree = &code[at + keyword.len()..];
            expand(module, tree.trim_start_matches("self::"), &mut paths);
        }
        paths.retain(|path| sources.contains_key(&path[..=module.len()]));
        for path in paths {
            let alias = [module, &path[path.len() - 1..]].concat();
            if !sources.contains_key(&alias) {
                found.insert(alias, path);
            }
        }
    }
    found
}

fn reached_from(files: &BTreeMap<String, BTreeSet<String>>, start: &str) -> BTreeSet<String> {
    let mut reached = BTreeSet::new();
    let mut left = vec![start];
    while let Some(file) = left.pop() {
        for next in files.get(file).into_iter().flatten() {
            if reached.insert(next.clone()) {
                left.push(next);
            }
        }
    }
    reached
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The directories of the product's crates.
fn product_crates() -> Vec<String> {
    let manifest = std::fs::read_to_string(workspace().join("Cargo.toml")).expect("a manifest");
    let (_, members) = manifest.split_once("members = [").expect("a workspace");
    let members = members.split(']').next().unwrap_or_default().split('"');
    let is_product = |name: &&str| ["raft", "vfs"].contains(name) || name.starts_with("engine");
    let crates: Vec<_> = members.filter(is_product).map(str::to_owned).collect();
    assert!(crates.len() >= 17, "found only the crates {crates:?}");
    crates
}

/// The modules of the crate in a directory of the workspace.
fn sources(directory: &str) -> Sources {
    let mut found = Sources::new();
    collect(&workspace().join(directory).join("src"), &[], &mut found);
    assert!(!found.is_empty(), "{directory} has no source files");
    found
}

fn collect(folder: &Path, module: &[String], found: &mut Sources) {
    for item in std::fs::read_dir(folder).expect("a folder") {
        let path = item.expect("an item").path();
        let name = path.file_stem().expect("a name").to_string_lossy();
        let inner = [module, &[name.to_string()]].concat();
        if name == "tests" || name == "main" {
            continue;
        }
        if path.is_dir() {
            collect(&path, &inner, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).expect("a source file");
            let lines = text.lines().take_while(|line| *line != "mod tests {");
            let lines = lines.map(|line| line.split("//").next().unwrap_or_default());
            let code = lines.collect::<Vec<_>>().join("\n");
            let is_parent = name == "mod" || name == "lib";
            found.insert(if is_parent { module.to_vec() } else { inner }, code);
        }
    }
}

/// The paths in `code` that begin with `crate::` or `super::`.
fn imports(module: &Module, code: &str) -> Vec<Module> {
    let mut found = Vec::new();
    for (at, prefix) in code.match_indices("crate::") {
        // `$crate` in a macro is not an import.
        if !code[..at].ends_with('$') {
            expand(&[], &code[at + prefix.len()..], &mut found);
        }
    }
    for (at, _) in code.match_indices("super::") {
        if !code[..at].ends_with("super::") {
            let rest = code[at..].trim_start_matches("super::");
            let levels = (code.len() - at - rest.len()) / "super::".len();
            let around = &module[..module.len().saturating_sub(levels)];
            expand(around, rest, &mut found);
        }
    }
    found.retain(|path| !path.is_empty());
    found
}

/// Adds each path of a `use` tree, prefixed with `start`. `a::{b, c::d}` has two.
fn expand(start: &[String], tree: &str, found: &mut Vec<Module>) {
    let tree = tree.trim_start();
    if let Some(list) = tree.strip_prefix('{') {
        let (mut depth, mut item) = (0, 0);
        for (at, letter) in list.char_indices() {
            match letter {
                '{' => depth += 1,
                ',' | '}' if depth == 0 => {
                    expand(start, &list[item..at], found);
                    item = at + 1;
                    if letter == '}' {
                        return;
                    }
                }
                '}' => depth -= 1,
                _ => {}
            }
        }
        return;
    }
    let end = tree.find(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let (name, rest) = tree.split_at(end.unwrap_or(tree.len()));
    let path = [start, &[name.to_owned()]].concat();
    match rest.strip_prefix("::") {
        Some(rest) => expand(&path, rest, found),
        None if name.is_empty() => {}
        None => found.push(path),
    }
}
