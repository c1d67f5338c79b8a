//! Faults of the wall clocks.

use std::time::UNIX_EPOCH;

use super::{Injection, numbers};
use crate::soak::world::troubles::Trouble;

const DAY: i64 = 86_400;

pub(super) fn jump(fault: &mut Injection<'_>) {
    let offsets = [3_650 * DAY, 10 * DAY, 7_200, -7_200, -10 * DAY, to_1970()];
    let (offset, machines) = (fault.choose(&offsets), fault.one_or_all());
    let _trouble = fault.world.troubles.begin(Trouble::WrongClock);
    machines.iter().for_each(|it| it.clock.set_offset(offset));
    fault.hold(format_args!("{:?} by {offset} s", numbers(&machines)));
    machines.iter().for_each(|it| it.clock.set_offset(0));
}

/// Machines without a real-time clock lose power, and get the time only later.
pub(super) fn boot_in_1970(fault: &mut Injection<'_>) {
    let machines = fault.one_or_all();
    let _trouble = fault.world.troubles.begin(Trouble::WrongClock);
    machines.iter().for_each(|machine| machine.kill());
    for machine in &machines {
        machine.clock.set_offset(to_1970());
        fault.start(machine);
    }
    fault.hold(format_args!("{:?}", numbers(&machines)));
    machines.iter().for_each(|it| it.clock.set_offset(0));
}

/// The offset to the second day of 1970, when the certificates are valid.
fn to_1970() -> i64 {
    DAY - UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed()
}
