//! Faults of the consumers of changes.

use super::Injection;
use crate::soak::world::receiver::Behaviour;

pub(super) fn fail_receiver(fault: &mut Injection<'_>) {
    let behaviour = fault.choose(&[
        Behaviour::Fails(500),
        Behaviour::Fails(404),
        Behaviour::LosesResponses,
        Behaviour::Hangs,
        // The largest event still fits.
        Behaviour::Limits(50_000),
    ]);
    fault.world.receiver.set(behaviour);
    fault.hold(format_args!("{behaviour:?}"));
    fault.world.receiver.set(Behaviour::Works);
}

pub(super) fn pause_stream(fault: &mut Injection<'_>) {
    let streams = &fault.world.streams;
    let stream = &streams[fault.random.usize(..streams.len())];
    stream.pause();
    fault.hold(stream.database);
    stream.resume();
}
