//! The sources of peer addresses: a fixed list, or a DNS name.

use std::net::ToSocketAddrs as _;
use std::str::FromStr;
use std::{fmt, io};

use ringlite_os::tls::host_of;
use ringlite_runtime::executor;

use super::srv;

/// The longest name that DNS allows.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// An address at which a node may be listening.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seed {
    /// `HOST:PORT`.
    pub address: String,
    /// The host name for which the node's certificate must be valid.
    pub host: String,
}

impl Seed {
    pub(crate) fn at(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            host: host_of(address).to_owned(),
        }
    }

    /// The address to use from now on for the node at this seed, given the one that it advertises.
    /// An IP address that was resolved from a name may soon belong to another node, and is in no
    /// certificate.
    pub(crate) fn address_of<'a>(&'a self, advertised: &'a str) -> &'a str {
        if self.host == host_of(&self.address) || advertised.is_empty() {
            &self.address
        } else {
            advertised
        }
    }
}

/// A DNS name that lists all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Source {
    /// Each address of the name is a node, and all use the same port.
    Addresses { name: String, port: u16 },
    /// Each SRV record of the name is a node.
    Services { name: String },
}

impl Source {
    /// Resolves the name.
    ///
    /// # Errors
    /// The name does not exist, or no name server responds.
    pub(crate) async fn look_up(&self) -> io::Result<Vec<Seed>> {
        let source = self.clone();
        let mut seeds = executor::unblock(move || source.resolve()).await?;
        seeds.sort();
        seeds.dedup();
        Ok(seeds)
    }

    fn resolve(self) -> io::Result<Vec<Seed>> {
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
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            let is_label = |label: &str| {
                (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_allowed)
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

/// The configured way to find the other nodes.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Seeds {
    /// The addresses of some members of a running cluster; may be empty.
    Named(Vec<String>),
    /// A name that lists all nodes. If there is no cluster yet, `expected` nodes bootstrap it.
    /// With `None`, this node is not one of them.
    Discovered {
        source: Source,
        expected: Option<usize>,
    },
}

impl Seeds {
    /// Whether no source is configured.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Named(addresses) if addresses.is_empty())
    }

    /// The option that has configured it.
    pub fn option(&self) -> &'static str {
        match self {
            Self::Named(_) => "--join",
            Self::Discovered { .. } => "--discover",
        }
    }

    /// The addresses at which members may currently be.
    pub async fn look_up(&self) -> Vec<Seed> {
        match self {
            Self::Named(addresses) => addresses.iter().map(|at| Seed::at(at)).collect(),
            Self::Discovered { source, .. } => source.look_up().await.unwrap_or_default(),
        }
    }
}

/// Asserts that a discovery source, if `text` is one, is displayed in a form that parses to it.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_source_round_trips(text: &str) {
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
    fn the_error_for_an_invalid_source_shows_the_syntax() {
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
            let error = text.parse::<Source>().unwrap_err();
            assert!(error.contains("dns:NAME:PORT"), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn a_source_round_trips(
            text in "(dns|dns-srv|\\PC{0,3}):([a-c_.-]{0,9}|\\PC{0,70})(:[+0-9]{0,6})?",
        ) {
            assert_source_round_trips(&text);
        }
    }
}
