//! A run that has been written as JSON.

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::about::About;
use crate::measure::Measure;
use crate::report::Failed;

/// Why a run cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoredError {
    /// The file cannot be read.
    #[error("{} cannot be read: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file is something else.
    #[error("{}, line {line}, is of no run: {source}", path.display())]
    Line {
        path: PathBuf,
        line: usize,
        source: serde_json::Error,
    },
}

/// What the objects of a run say, of which a file has one per line.
#[derive(Debug)]
pub(crate) struct StoredRun<M = Measure> {
    pub(crate) about: About,
    pub(crate) measures: Vec<M>,
    pub(crate) failed: Vec<Failed>,
}

impl<M: DeserializeOwned> StoredRun<M> {
    /// Reads a file.
    pub(crate) fn read(path: &Path) -> Result<Self, StoredError> {
        let text = std::fs::read_to_string(path).map_err(|source| StoredError::Read {
            path: path.to_owned(),
            source,
        })?;
        let mut run = Self {
            about: About::default(),
            measures: Vec::new(),
            failed: Vec::new(),
        };
        for (line, json) in (1..).zip(text.lines()) {
            run.take(json).map_err(|source| StoredError::Line {
                path: path.to_owned(),
                line,
                source,
            })?;
        }
        Ok(run)
    }

    fn take(&mut self, json: &str) -> serde_json::Result<()> {
        fn parsed<T: DeserializeOwned>(object: Value) -> serde_json::Result<T> {
            serde_json::from_value(object)
        }
        let mut object: Value = serde_json::from_str(json)?;
        if let Some(about) = object.get_mut("about") {
            self.about = parsed(about.take())?;
        } else if object.get("system").is_some() {
            self.measures.push(parsed(object)?);
        } else if object.get("failed").is_some() {
            self.failed.push(parsed(object)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_no_run_is_told() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run");
        std::fs::write(&path, "{}\nnonsense\n").unwrap();
        let error = <StoredRun>::read(&path).unwrap_err().to_string();
        assert!(error.contains("line 2"), "{error}");
    }
}
