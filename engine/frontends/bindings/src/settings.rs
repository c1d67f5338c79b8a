//! Node settings, with the option names and value syntax of `ringlite serve`.

use std::path::{Path, PathBuf};

use ringlite_embedded::NodeBuilder;
use ringlite_sql::functions::Function;

use crate::{Error, Result};

/// The settings of a node that has not started yet.
#[derive(Clone, Debug)]
pub struct Settings {
    directory: PathBuf,
    builder: NodeBuilder,
    /// The names and values that were set, in order.
    values: Vec<(String, String)>,
    functions: Vec<Function>,
}

impl Settings {
    /// The defaults: a standalone node that does not listen, with its data in `directory`.
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            builder: ringlite_embedded::Node::builder(directory),
            values: Vec::new(),
            functions: Vec::new(),
        }
    }

    /// Sets what `ringlite serve --NAME VALUE` sets, as [`NodeBuilder::set`] does. `config` loads a
    /// file, which the other settings override regardless of their order.
    ///
    /// # Errors
    /// Fails without effect if there is no such setting, or the value is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        if name == "config" {
            let mut builder =
                ringlite_embedded::Node::builder(&self.directory).config_file(value)?;
            for (name, value) in &self.values {
                builder = builder.set(name, value)?;
            }
            self.builder = builder;
            return Ok(());
        }
        self.builder = self.builder.clone().set(name, value)?;
        self.values.push((name.to_owned(), value.to_owned()));
        Ok(())
    }

    /// Adds an SQL function or a collation.
    pub fn add_function(&mut self, function: Function) {
        self.functions.push(function);
    }

    /// Starts a node. On its ports, if any, it serves the same protocols as `ringlite serve`.
    pub(crate) fn start(&self) -> Result<ringlite_embedded::Node> {
        let node = (self.functions.iter().cloned())
            .fold(self.builder.clone(), NodeBuilder::function)
            .start()?;
        if self.builder.has_port() {
            let (running, router) = node.internals();
            ringlite_http::serve(running, router)
                .map_err(|error| Error::of_node(format!("cannot serve HTTP: {error}")))?;
        }
        Ok(node)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn described(values: &[(&str, &str)]) -> Result<String> {
        let mut settings = Settings::new(Path::new("data"));
        for (name, value) in values {
            settings.set(name, value)?;
        }
        Ok(format!("{:?}", settings.builder))
    }

    #[test]
    fn names_have_the_effect_of_the_builder_methods() {
        let builder = ringlite_embedded::Node::builder("data");
        assert_eq!(described(&[]), Ok(format!("{builder:?}")));
        let expected = builder
            .cluster([(1, "a:1".into()), (2, "b:2".into())])
            .id(2)
            .timeouts(Duration::from_millis(50), Duration::from_secs(1))
            .wal_bytes(1 << 20)
            .cores([2, 3])
            .lease(true)
            .foreign_keys(false)
            .extension("/b:c/a.so", None)
            .extension("b.so", Some("init"));
        let values = [
            ("cluster", "1=a:1, 2=b:2"),
            ("id", "2"),
            ("election-timeout", "1s"),
            ("wal-size", "2MiB"),
            ("wal-size", "1MiB"),
            ("cores", "1"),
            ("cores", "2,3"),
            ("lease", "true"),
            ("foreign-keys", "off"),
            ("extension", "/b:c/a.so"),
            ("extension", "b.so:init"),
        ];
        assert_eq!(described(&values), Ok(format!("{expected:?}")));
    }

    #[test]
    fn arguments_override_the_file_in_any_order() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "data = 'other'\nid = 1\nweight = 5").unwrap();
        let config = ("config", file.path().to_str().unwrap());
        let expected = described(&[("id", "2"), ("weight", "5")]).unwrap();
        assert_eq!(described(&[config, ("id", "2")]).unwrap(), expected);
        assert_eq!(described(&[("id", "2"), config]).unwrap(), expected);
    }

    #[test]
    fn an_error_names_the_setting_and_the_remedy() {
        for (name, value, remedy) in [
            ("wal-sise", "1MiB", "wal-size"),
            ("wal-size", "1", "from 16.0 KiB"),
            ("cluster", "a:1", "ID=HOST:PORT"),
            ("heartbeat", "50", "unit"),
            ("spin", "1s", "at most 10ms"),
            ("lease", "maybe", "true or false"),
            ("log-format", "json", "only to `ringlite serve`"),
        ] {
            let Error { message, .. } = described(&[(name, value)]).unwrap_err();
            assert!(message.contains(name), "{message}");
            assert!(message.contains(remedy), "{message}");
        }
    }
}
