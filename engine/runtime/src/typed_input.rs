//! Small text files, paths and durations, as people save and type them.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Reads a file of at most `mib_max` MiB. If access is denied, the error names its owner and mode.
pub fn read_file(path: &Path, mib_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path).map_err(|error| match path.metadata() {
        Ok(metadata) if error.kind() == ErrorKind::PermissionDenied => io::Error::other(format!(
            "{error}: it has the owner {} and the mode {:o}, and this process runs as user {}",
            metadata.uid(),
            metadata.mode() & 0o777,
            rustix::process::geteuid().as_raw()
        )),
        _ => error,
    })?;
    let (mut bytes, bytes_max) = (Vec::new(), mib_max << 20);
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::other(format!("it is larger than {mib_max} MiB")));
    }
    Ok(bytes)
}

/// Reads a text file of at most `mib_max` MiB.
pub fn read_text(path: &Path, mib_max: u64) -> io::Result<String> {
    crate::text_file::decode(&read_file(path, mib_max)?)
}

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

/// The warning for a valid duration with the unit `M`, which is easily meant as minutes.
pub fn months_warning(duration: &str) -> Option<String> {
    has_capital_m(duration).then(|| {
        format!(
            "M in {:?} means months: write m for minutes, or months to avoid this warning",
            duration.trim()
        )
    })
}

/// The warning for a valid point in time such as `5M ago`. Its units ignore case, unlike those of
/// durations.
pub fn minutes_warning(time: &str) -> Option<String> {
    has_capital_m(time).then(|| {
        format!(
            "M in {:?} means minutes, unlike in durations: write months for months, or m to avoid \
             this warning",
            time.trim()
        )
    })
}

fn has_capital_m(text: &str) -> bool {
    let mut units = text.split(|it: char| !it.is_alphabetic());
    units.any(|unit| unit == "M")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unit_m_in_upper_case_is_reported() {
        for text in ["5M", " 5 M", "1M2d", "1y 1.5M"] {
            assert!(months_warning(text).is_some(), "{text}");
        }
        for text in ["5m", "5months", "5ms", "0"] {
            assert_eq!(months_warning(text), None, "{text}");
        }
    }

    #[test]
    fn a_point_in_time_with_a_capital_m_is_reported() {
        for text in ["5M ago", "-1h5M"] {
            assert!(minutes_warning(text).unwrap().contains("means minutes"));
        }
        for text in ["5m ago", "2 Months ago", "2030-07-01 2:15 PM"] {
            assert_eq!(minutes_warning(text), None, "{text}");
        }
    }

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
