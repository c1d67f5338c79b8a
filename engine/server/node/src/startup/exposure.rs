//! What a node requires of its settings if other machines can reach it.

use std::net::{TcpListener, ToSocketAddrs as _};

use super::error::{NodeError, settings};
use super::settings::NodeSettings;
use crate::server::Listeners;

/// Who can connect to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exposure {
    /// Only this machine.
    Loopback,
    /// Other machines, through a socket that the application has chosen.
    Application,
    /// Other machines.
    Network,
}

impl NodeSettings {
    /// `is_own_socket` is false if the application has provided the main listener.
    pub(super) fn exposure(
        &self,
        listeners: &Listeners,
        is_own_socket: bool,
        address: &str,
    ) -> Exposure {
        let is_own = is_own_socket && !self.management.is_managed();
        // A Unix socket has no such address.
        let is_remote = |it: &TcpListener| it.local_addr().is_ok_and(|at| !at.ip().is_loopback());
        if listeners.http.iter().any(is_remote) || is_own && listeners.all.iter().any(is_remote) {
            Exposure::Network
        } else if listeners.all.iter().any(is_remote) {
            Exposure::Application
        } else if listeners.all.is_empty() || self.dialer.is_some() || is_loopback(address) {
            // A dialer's addresses are opaque.
            Exposure::Loopback
        } else if is_own {
            Exposure::Network
        } else {
            Exposure::Application
        }
    }

    /// Whether the node has to reject anonymous clients while there are no users. Fails if it
    /// cannot.
    pub(super) fn rejects_strangers(&self, exposure: Exposure) -> Result<bool, NodeError> {
        if exposure != Exposure::Network || self.insecure {
            return Ok(false);
        }
        let remedy = match (&self.tls_ca, self.tls_allow_plain) {
            (Some(_), false) => return Ok(true),
            (Some(_), true) => "omit --tls-allow-plain",
            (None, _) => {
                "create certificates with `ringlite certificates`, and pass this node's with \
                 --credentials"
            }
        };
        Err(settings(format!(
            "other machines can reach this node, and any of them could read and change all \
             databases: {remedy}. If the network is trusted, set --insecure instead"
        )))
    }
}

/// A name that does not resolve may later lead anywhere.
fn is_loopback(address: &str) -> bool {
    (address.to_socket_addrs()).is_ok_and(|mut all| all.all(|at| at.ip().is_loopback()))
}
