//! The sources of peer addresses: a fixed list, or a DNS name.

use std::fmt;
use std::io;
use std::net::ToSocketAddrs as _;
use std::str::FromStr;

use super::srv;
use crate::executor;
use crate::tls::host_of;

/// The longest name that DNS takes.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A place where a node may be.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Seed {
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// What a certificate there has to be valid for.
    pub(crate) host: String,
}

impl Seed {
    pub(crate) fn at(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            host: host_of(address).to_owned(),
        }
    }

    /// Where to go on with the node here, which says that it is reached at `told`. An address that
    /// was found under a name may soon be another node's, and is in no certificate.
    pub(crate) fn address_of<'a>(&'a self, told: &'a str) -> &'a str {
        match self.host == host_of(&self.address) || told.is_empty() {
            true => &self.address,
            false => told,
        }
    }
}

/// A name under which all nodes of a cluster are found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Each address of the name is that of a node, and all have one port.
    Addresses { name: String, port: u16 },
    /// Each SRV record of the name is that of a node.
    Services { name: String },
}

impl Source {
    /// Who is there now.
    ///
    /// # Errors
    /// The name is not known, or no name server answers.
    pub(crate) async fn look_up(&self) -> io::Result<Vec<Seed>> {
        let source = self.clone();
        let mut seeds = executor::unblock(move || source.ask()).await?;
        seeds.sort();
        seeds.dedup();
        Ok(seeds)
    }

    fn ask(self) -> io::Result<Vec<Seed>> {
        Ok(match self {
            Self::Addresses { name, port } => {
                let addresses = (name.as_str(), port).to_socket_addrs()?;
                let seeds = addresses.map(|address| Seed {
                    address: address.to_string(),
                    host: name.clone(),
                });
                seeds.collect()
            }
            Self::Services { name } => srv::look_up(&name)?.iter().map(|at| Seed::at(at)).collect(),
        })
    }
}

impl FromStr for Source {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = |name: &str| {
            let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            let is_label = |label: &str| {
                (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_letter)
            };
            let labels = name.strip_suffix('.').unwrap_or(name);
            (labels.len() <= NAME_BYTES_MAX && labels.split('.').all(is_label))
                .then(|| name.to_owned())
        };
        let port = |port: &str| port.parse().ok().filter(|port| *port > 0);
        let source = match text.split(':').collect::<Vec<_>>()[..] {
            ["dns", host, number] => name(host)
                .zip(port(number))
                .map(|(name, port)| Self::Addresses { name, port }),
            ["dns-srv", service] => name(service).map(|name| Self::Services { name }),
            _ => None,
        };
        source.ok_or_else(|| {
            format!(
                "{text:?} is not a discovery source: use dns:NAME:PORT for the addresses of a \
                 name, or dns-srv:NAME for its SRV records, which include the ports"
            )
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Addresses { name, port } => write!(out, "dns:{name}:{port}"),
            Self::Services { name } => write!(out, "dns-srv:{name}"),
        }
    }
}

/// What a node was told of the others.
#[derive(Clone, Debug)]
pub(crate) enum Seeds {
    /// Some members of a running cluster; or none.
    Named(Vec<String>),
    /// Where all are found, of whom `expected` found the cluster unless there is one.
    Discovered { source: Source, expected: usize },
}

impl Seeds {
    /// Whether the node has nowhere to look.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Named(addresses) if addresses.is_empty())
    }

    /// Where members may be now.
    pub(crate) async fn look_up(&self) -> Vec<Seed> {
        match self {
            Self::Named(addresses) => addresses.iter().map(|at| Seed::at(at)).collect(),
            Self::Discovered { source, .. } => source.look_up().await.unwrap_or_default(),
        }
    }
}

/// Reads a source, and asserts that it is written as it is read.
#[cfg(any(test, fuzzing))]
pub fn assert_read_again(text: &str) {
    if let Ok(source) = text.parse::<Source>() {
        assert_eq!(source.to_string().parse(), Ok(source));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn what_is_no_source_is_told_how_to_be_one() {
        for text in [
            "dns:db:9001",
            "dns:db.example.:1",
            "dns-srv:_db._tcp.example",
        ] {
            assert_eq!(text.parse::<Source>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "db:9001",
            "dns:db",
            "dns:db:0",
            "dns:db:65536",
            "dns://db:9001",
            "dns:a..b:1",
            "dns-srv:",
            "dns-srv:db:9001",
            "consul:db",
        ] {
            let refusal = text.parse::<Source>().unwrap_err();
            assert!(refusal.contains("dns:NAME:PORT"), "{refusal}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn a_source_is_written_as_it_is_read(
            text in "(dns|dns-srv|\\PC{0,3}):([a-c_.-]{0,9}|\\PC{0,70})(:[+0-9]{0,6})?",
        ) {
            assert_read_again(&text);
        }
    }
}
