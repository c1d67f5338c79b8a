//! The addresses of nodes.

use std::fmt;
use std::net::SocketAddr;

use ringlite_ids::NodeId;

/// The maximum length of an address: a DNS name with a port, plus a margin.
pub const ADDRESS_BYTES_MAX: usize = 262;

/// The form of the members' addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressSyntax {
    /// `HOST:PORT`.
    HostPort,
    /// Any text, which the application's dialer interprets.
    Opaque,
}

impl AddressSyntax {
    /// The syntax for a node with or without a dialer.
    pub fn of(has_dialer: bool) -> Self {
        if has_dialer {
            Self::Opaque
        } else {
            Self::HostPort
        }
    }

    /// Checks an address.
    ///
    /// # Errors
    /// A message that names the address and its defect.
    pub fn check(self, address: &str) -> Result<(), String> {
        let fits = (1..=ADDRESS_BYTES_MAX).contains(&address.len()) && !address.contains('\0');
        match self {
            Self::HostPort => check_address(address),
            Self::Opaque if fits => Ok(()),
            Self::Opaque => Err(format!(
                "{address:?} is no address: use 1 to {ADDRESS_BYTES_MAX} bytes without a NUL"
            )),
        }
    }
}

/// Checks that an address has a form at which other nodes could reach this one.
///
/// # Errors
/// A message that names the address and its defect.
pub fn check_address(address: &str) -> Result<(), String> {
    if let Ok(socket) = address.parse::<SocketAddr>()
        && socket.ip().is_unspecified()
    {
        return Err(format!(
            "{address} is a wildcard address: give the one at which other nodes reach this node"
        ));
    }
    let is_good = |(host, port): (&str, &str)| {
        let has_port = port.parse::<u16>().is_ok_and(|port| port > 0);
        // An IPv6 host needs brackets, or its last group would be taken for a port.
        let is_host =
            !host.is_empty() && (!host.contains(':') || address.parse::<SocketAddr>().is_ok());
        has_port && is_host
    };
    if address.rsplit_once(':').is_some_and(is_good) && address.len() <= ADDRESS_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "{address:?} is no address: use HOST:PORT, of at most {ADDRESS_BYTES_MAX} bytes"
    ))
}

/// A node and where it listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node.
    pub id: NodeId,
    /// `HOST:PORT`, exactly as the members were configured.
    pub address: String,
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "node {} at {}", self.id.0, self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for address in ["node2:9001", "127.0.0.1:9001", "[::1]:9001"] {
            assert_eq!(check_address(address), Ok(()));
        }
        let long = format!("{}:9001", "n".repeat(ADDRESS_BYTES_MAX));
        for address in [
            "",
            "node2",
            "node2:",
            ":9001",
            "0.0.0.0:9001",
            "[::]:9001",
            "node2:0",
            "::1",
            "2001:db8::5",
            &long,
        ] {
            assert!(check_address(address).is_err(), "{address}");
        }
    }
}
