//! Faults of the network. Packets are lost silently.

use super::Injection;
use crate::soak::world::troubles::Trouble;
use crate::soak::world::{CLIENT_HOST, World};

/// Separates a node from the others. Clients still reach it.
pub(super) fn partition(fault: &mut Injection<'_>) {
    let (world, own) = (fault.world, fault.machine.host);
    let _trouble = world.troubles.begin(Trouble::AbsentNode);
    separate(world, own, true);
    fault.hold(format_args!("node {}", fault.machine.number));
    separate(world, own, false);
}

/// Drops the packets between a host and the other nodes, or delivers them again.
pub(super) fn separate(world: &World<'_>, own: usize, is_dropping: bool) {
    for other in world.machines.iter().filter(|it| it.host != own) {
        world.network.drop_packets(own, other.host, is_dropping);
        world.network.drop_packets(other.host, own, is_dropping);
    }
}

/// Drops the packets of one direction between a node and another one, or the clients.
pub(super) fn broken_link(fault: &mut Injection<'_>) {
    let (world, own) = (fault.world, fault.machine.host);
    let hosts = (CLIENT_HOST..=world.machines.len()).filter(|host| *host != own);
    let other = fault.choose(&Vec::from_iter(hosts));
    let (from, to) = fault.choose(&[(own, other), (other, own)]);
    world.network.drop_packets(from, to, true);
    let [from_address, to_address] = [from, to].map(|host| world.network.ip_address(host));
    fault.hold(format_args!("from {from_address} to {to_address}"));
    world.network.drop_packets(from, to, false);
}

pub(super) fn unplug(fault: &mut Injection<'_>) {
    let _trouble = fault.world.troubles.begin(Trouble::AbsentNode);
    fault.world.network.cut_off(fault.machine.host);
    fault.hold(format_args!("node {}", fault.machine.number));
    fault.world.network.reconnect(fault.machine.host);
}
