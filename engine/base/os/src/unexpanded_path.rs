//! Detects paths with a `~` or a variable that no shell has expanded.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Rejects a path with `~` or a variable that no shell has expanded, unless the file or directory
/// with that literal name exists. Then the result is a warning.
pub fn check_path(path: &Path) -> Result<Option<String>, String> {
    let (mut prefix, mut warning) = (PathBuf::new(), None);
    for part in path {
        prefix.push(part);
        let name = part.to_string_lossy();
        if !is_unexpanded(&name) {
            continue;
        }
        let is_missing = |error: io::Error| error.kind() == ErrorKind::NotFound;
        if prefix.symlink_metadata().is_err_and(is_missing) {
            return Err(format!(
                "{name} is not expanded: write the full path, or first create {} if that is its \
                 real name",
                prefix.display()
            ));
        }
        warning = Some(format!(
            "{name} is not expanded, so the existing {} is used",
            prefix.display()
        ));
    }
    Ok(warning)
}

fn is_unexpanded(name: &str) -> bool {
    let is_variable = |rest: &str| {
        rest.starts_with(|first: char| first.is_ascii_alphabetic() || "_{(".contains(first))
    };
    let is_for_windows = name
        .strip_prefix('%')
        .is_some_and(|it| is_variable(it) && it.contains('%'));
    name.starts_with('~') || name.split('$').skip(1).any(is_variable) || is_for_windows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unexpanded_name_must_exist() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["~", "~ada", "$HOME", "${HOME}", "db-$(id)", "%APPDATA%"] {
            let path = directory.path().join(name).join("backup");
            assert!(check_path(&path).unwrap_err().contains(name));
            std::fs::create_dir(path.parent().unwrap()).unwrap();
            assert!(check_path(&path).unwrap().unwrap().contains(name));
        }
        for name in ["share$", "a~", "$1", "50%", "%20a%20"] {
            assert_eq!(check_path(&directory.path().join(name)), Ok(None));
        }
    }
}
