//! Makes a node a member of a cluster, by the method that its settings and its directory select.

use ringlite_log::{DataDirectory, Identity, StorageError};
use ringlite_peers::discovery::Discovery;
use ringlite_peers::formation::{self, FormationError};
use ringlite_peers::joining::{self, Introduction};
use ringlite_peers::seeds::Seeds;
use ringlite_wire::ClientError;

use super::error::{NodeError, settings};
use crate::server::Gateway;

/// Returns immediately if the node is a member already.
pub(super) async fn form(
    directory: &mut DataDirectory,
    introduction: &Introduction,
    seeds: &Seeds,
    gateway: &Gateway,
) -> Result<(), NodeError> {
    let transport = &gateway.transport;
    if let Some(node) = &gateway.managed {
        let own = (&*introduction.address, transport);
        let stored = (&mut *directory, &gateway.identity);
        node.comparison.run(stored, own, &node.invitations).await?;
    }
    if directory.identity().cluster.is_some() {
        return Ok(());
    }
    let rejected = |error: ClientError| NodeError::Join {
        reason: error.to_string(),
    };
    let formed = match &gateway.managed {
        _ if !directory.identity().joins => {
            let formed = formation::form(&gateway.identity, transport).await;
            if matches!(formed, Err(FormationError::DirectoryLost { .. })) {
                directory.remove_unformed_identity()?;
            }
            formed.map_err(|error| settings(error.to_string()))?
        }
        Some(node) => (node.invitations.join(directory, introduction, transport)).await,
        None => loop {
            match find_cluster(directory, introduction, seeds, gateway).await? {
                Err(error) if joining::is_incarnation_taken(&error) => {
                    warn!("{error}: joining as a new node. Remove that member if it is gone");
                    directory.renew_incarnation()?;
                    gateway.identity.replace(directory.identity().clone());
                }
                found => break found.map_err(rejected)?,
            }
        },
    };
    if formed.joins {
        info!("joined the cluster as node {}", formed.node);
    }
    directory.form(formed.clone())?;
    gateway.identity.replace(formed);
    Ok(())
}

/// Returns the completed identity, or a leader's rejection.
async fn find_cluster(
    directory: &mut DataDirectory,
    introduction: &Introduction,
    seeds: &Seeds,
    gateway: &Gateway,
) -> Result<Result<Identity, ClientError>, StorageError> {
    let transport = &gateway.transport;
    match seeds {
        Seeds::Named(seeds) => {
            Ok(joining::join(directory.identity(), introduction, seeds, transport).await)
        }
        Seeds::Discovered { source, expected } => {
            let discovery = Discovery {
                source,
                expected: *expected,
                introduction,
                transport,
            };
            discovery.run(directory, &gateway.seeking).await
        }
    }
}
