//! The engine is built in layers: what a source file imports is below it, not above.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The modules at the top of `engine/src`, from the lowest to the highest. Each may import those
/// before it.
const LAYERS: &[&str] = &[
    "printable",
    "log",
    "deadline",
    "stages",
    "whole_file",
    "machine",
    "executor",
    "tls",
    "storage",
    "wire",
    "users",
    "sql",
    "client",
    "peers",
    "shard",
    "server",
    "startup",
    "local_cluster",
];

/// A module by the names on the way to it: `["shard", "turn"]`.
type Module = Vec<String>;

#[test]
fn each_module_imports_only_those_below_it() {
    let layer_of = |name: &String| LAYERS.iter().position(|layer| layer == name);
    for (module, code) in sources() {
        let name = &module[0];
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

/// Two files may need each other. Who reads one of three has to read them all.
#[test]
fn no_more_than_two_files_of_a_module_import_each_other_in_a_circle() {
    // For each folder its files, each together with the folder of its name, and what these import
    // of it.
    let mut folders: BTreeMap<Module, BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    for (module, code) in sources() {
        for imported in imports(&module, &code) {
            let pairs = module.iter().zip(&imported);
            let shared = pairs.take_while(|(own, other)| own == other).count();
            if let (Some(own), Some(other)) = (module.get(shared), imported.get(shared))
                && shared > 0
            {
                let folder = folders.entry(module[..shared].to_vec()).or_default();
                folder.entry(own.clone()).or_default().insert(other.clone());
            }
        }
    }
    assert!(
        folders.len() > 5,
        "only {} folders were found",
        folders.len()
    );
    for (folder, files) in &folders {
        for file in files.keys() {
            let back = |other: &&String| reached_from(files, other).contains(file);
            let circle: Vec<_> = reached_from(files, file).into_iter().collect();
            let circle: Vec<_> = circle.iter().filter(back).collect();
            let folder = folder.join("/");
            assert!(
                circle.len() <= 2,
                "in {folder} these import each other: {circle:?}"
            );
        }
    }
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

/// The modules of the engine with their code, without comments. Tests in files of their own are
/// left out, as they may use a whole node.
fn sources() -> Vec<(Module, String)> {
    let mut found = Vec::new();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("node/src");
    collect(&root, &Module::new(), &mut found);
    assert!(found.len() > 100, "only {} files were found", found.len());
    found
}

fn collect(folder: &Path, module: &Module, found: &mut Vec<(Module, String)>) {
    for item in std::fs::read_dir(folder).expect("a folder") {
        let path = item.expect("an item").path();
        let name = path.file_stem().expect("a name").to_string_lossy();
        let inner = [module.as_slice(), &[name.to_string()]].concat();
        if name == "tests" {
            continue;
        }
        if path.is_dir() {
            collect(&path, &inner, found);
        } else if !(module.is_empty() && ["lib", "main"].contains(&&*name)) {
            let text = std::fs::read_to_string(&path).expect("a source file");
            let lines = text
                .lines()
                .map(|line| line.split("//").next().unwrap_or_default());
            let code = lines.collect::<Vec<_>>().join("\n");
            found.push((if name == "mod" { module.clone() } else { inner }, code));
        }
    }
}

/// What `code` names by a path from the top of the crate, or from a module around its own.
fn imports(module: &Module, code: &str) -> Vec<Module> {
    let mut found = Vec::new();
    for (at, prefix) in code.match_indices("crate::") {
        // Not what a macro names for another crate.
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
    // An item of a module around this one is no module; nothing is above the top.
    found.retain(|path| !path.is_empty());
    found
}

/// Adds each path of a `use`: behind `start`, `a::{b, c::d}` names two.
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
