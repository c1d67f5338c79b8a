//! The configured SQLite extensions, which must be the same on all nodes of a cluster.
//!
//! A function that differs between nodes does not break replication, because pages are replicated.
//! But an expression index or a generated column that one node has computed would not match another
//! node's later results. So nodes with different lists reject each other's connections.

use ringlite_vfs::Extension;
use xxhash_rust::xxh3::Xxh3;

/// The list of extensions, as read at startup.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    /// In load order, with absolute paths.
    pub(crate) list: Vec<Extension>,
    /// A hash of the libraries' names, entry points and contents, in order; 0 for an empty list.
    pub(crate) digest: u64,
}

impl Extensions {
    /// Finds the libraries and computes their digest.
    ///
    /// # Errors
    /// A message that names the unreadable library and the cause.
    pub(crate) fn read(list: Vec<Extension>) -> Result<Self, String> {
        if list.is_empty() {
            return Ok(Self::default());
        }
        if cfg!(target_feature = "crt-static") {
            return Err(
                "a statically linked binary cannot load extensions: use a build for glibc".into(),
            );
        }
        let mut digest = Xxh3::new();
        let mut found = Vec::with_capacity(list.len());
        for Extension { path, entry_point } in list {
            let failed =
                |error| format!("the extension {} cannot be read: {error}", path.display());
            let path = path.canonicalize().map_err(failed)?;
            let content = std::fs::read(&path).map_err(failed)?;
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            let entry = entry_point.as_deref().unwrap_or_default().as_bytes();
            for part in [name, entry, &content] {
                digest.update(&(part.len() as u64).to_le_bytes());
                digest.update(part);
            }
            found.push(Extension { path, entry_point });
        }
        Ok(Self {
            list: found,
            // 0 means that there are none.
            digest: digest.digest().max(1),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_covers_names_entry_points_contents_and_order() {
        let directory = tempfile::tempdir().unwrap();
        let library = |name: &str, content: &str| {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, content).unwrap();
            Extension {
                path,
                entry_point: None,
            }
        };
        let digest = |list: &[&Extension]| {
            let list = list.iter().map(|&extension| extension.clone());
            Extensions::read(list.collect()).unwrap().digest
        };
        let (a, b) = (library("a.so", "1"), library("b.so", "2"));
        let elsewhere = library("elsewhere/a.so", "1");
        let changed = library("changed/a.so", "3");
        let mut with_entry_point = a.clone();
        with_entry_point.entry_point = Some("init".into());
        assert_eq!(digest(&[]), 0);
        assert_eq!(digest(&[&a]), digest(&[&elsewhere]));
        let all = [
            digest(&[]),
            digest(&[&a]),
            digest(&[&b]),
            digest(&[&a, &b]),
            digest(&[&b, &a]),
            digest(&[&changed]),
            digest(&[&with_entry_point]),
        ];
        for (position, one) in all.iter().enumerate() {
            assert!(!all[..position].contains(one), "{all:?}");
        }
        let missing = Extension {
            path: directory.path().join("missing.so"),
            entry_point: None,
        };
        let error = Extensions::read(vec![missing]).unwrap_err();
        assert!(error.contains("missing.so"), "{error}");
    }
}
