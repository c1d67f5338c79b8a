//! `ringlite cluster add|assign|remove|transfer`: membership changes.

use std::time::Duration;

use ringlite_protocol::{Role, ServerEntry};
use ringlite_wire::{Client, ClientError, ClientOptions};

use super::Nodes;
use super::cluster::ClusterError;

/// A change is asked for again if the leader changes meanwhile; removing the leader takes two.
const ATTEMPTS: usize = 5;

/// A member's role on the command line.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum RoleArgument {
    /// Stores all data and votes
    Voter,
    /// Stores all data, and can be promoted to voter immediately
    Standby,
    /// Stores no data
    Spare,
    /// Clear the assignment, and let the leader choose the role
    Auto,
}

impl From<RoleArgument> for Option<Role> {
    fn from(role: RoleArgument) -> Self {
        match role {
            RoleArgument::Voter => Some(Role::Voter),
            RoleArgument::Standby => Some(Role::Standby),
            RoleArgument::Spare => Some(Role::Spare),
            RoleArgument::Auto => None,
        }
    }
}

/// A change of the members.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Add { address: String, id: u64 },
    Assign { member: String, role: RoleArgument },
    Remove { member: String },
    Transfer { to: Option<String> },
}

/// Makes the change, through the leader.
pub(super) fn change(nodes: &Nodes, change: &Change) -> Result<(), ClusterError> {
    let options = ClientOptions {
        // The leader waits for a member to catch up, and says so if it does not.
        request_timeout: Duration::from_secs(60),
        ..ClientOptions::default()
    };
    let mut client = nodes.leader_with(options)?;
    for attempt in 1.. {
        match change_once(&mut client, change) {
            Err(ClusterError::Client(error)) if error.is_not_leader() && attempt < ATTEMPTS => {
                client.reconnect()?;
            }
            // A leader that was asked before, and left then, has removed it.
            Err(ClusterError::NoMember { .. })
                if attempt > 1 && matches!(change, Change::Remove { .. }) =>
            {
                return Ok(());
            }
            // The previous leader has added it.
            Err(ClusterError::Client(ClientError::Failure { .. }))
                if attempt > 1 && is_added(&mut client, change) =>
            {
                return Ok(());
            }
            result => return result,
        }
    }
    Ok(())
}

fn is_added(client: &mut Client, change: &Change) -> bool {
    let Change::Add { address, id } = change else {
        return false;
    };
    find(client, address).is_ok_and(|member| *id == 0 || member.id == *id)
}

fn change_once(client: &mut Client, change: &Change) -> Result<(), ClusterError> {
    match change {
        Change::Add { address, id } => client.add_member(*id, address)?,
        Change::Assign { member, role } => {
            let id = find(client, member)?.id;
            client.assign_role(id, *role)?;
        }
        Change::Remove { member } => {
            let id = find(client, member)?.id;
            client.remove_member(id)?;
        }
        Change::Transfer { to } => {
            let to = match to {
                Some(member) => find(client, member)?.id,
                None => 0,
            };
            client.transfer_leadership(to)?;
        }
    }
    Ok(())
}

/// The member that an id or an address names.
fn find(client: &mut Client, name: &str) -> Result<ServerEntry, ClusterError> {
    let members = client.cluster()?;
    let id = name.parse().ok();
    let mut found = members.iter().cloned();
    found
        .find(|member| Some(member.id) == id || member.address == name)
        .ok_or_else(|| ClusterError::NoMember {
            name: name.to_owned(),
            members: members
                .iter()
                .map(|member| format!("{} at {}", member.id, member.address))
                .collect::<Vec<_>>()
                .join(", "),
        })
}
