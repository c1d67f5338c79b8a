//! The copies that consumers have built equal the database.

use super::Outcome;
use crate::soak::ledger::DATABASES;
use crate::soak::world::World;

pub(super) fn check(world: &World<'_>, outcome: &Outcome) {
    let streams = world.streams.iter();
    for stream in streams.filter(|stream| stream.database == outcome.database) {
        world.expect("stream copy", || outcome.tables.compare(&stream.copy()));
    }
    if outcome.database == DATABASES[0] {
        let compare = || outcome.tables.compare(&world.receiver.copy());
        world.expect("webhook copy", compare);
    }
}
