//! The copies that consumers have built equal the database.

use serde_json::Value;

use super::Outcome;
use crate::soak::journal::Time;
use crate::soak::ledger::DATABASES;
use crate::soak::world::World;
use crate::soak::world::troubles::Trouble;

pub(super) fn check(world: &World<'_>, outcome: &Outcome) {
    let streams = world.streams.iter();
    for stream in streams.filter(|stream| stream.database == outcome.database) {
        world.expect("stream copy", || outcome.tables.compare(&stream.copy()));
    }
    if outcome.database == DATABASES[0] {
        world.expect("webhook copy", || {
            let (mut tables, mut copy) = (outcome.tables.clone(), world.receiver.copy());
            let warnings = &world.access.overview(0)?["status"]["warnings"];
            let mut warnings = warnings.as_array().into_iter().flatten();
            if warnings.any(|it| is_unavoidable_loss(world, it)) {
                for table in world.dropped_tables.lock().unwrap().iter() {
                    tables.remove_table(table);
                    copy.remove_table(table);
                }
            }
            tables.compare(&copy)
        });
    }
}

/// Whether a warning is that of a leader with a new disk, which cannot know the rows of a table
/// that was dropped or renamed before it had mirrored them, or of a recovered node, which cannot
/// know what the receiver has.
pub(super) fn is_unavoidable_loss(world: &World<'_>, warning: &Value) -> bool {
    let troubles = world.troubles.between(Time::ZERO, Time::MAX);
    let is_excused =
        |trouble, words| troubles.contains(&trouble) && warning.to_string().contains(words);
    is_excused(Trouble::LostDisk, "had mirrored its rows")
        || is_excused(Trouble::Recovery, "the receiver may have rows")
}
