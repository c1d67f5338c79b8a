//! The SQL functions for Django, with arguments of any type and content.

#![no_main]

use libfuzzer_sys::fuzz_target;
use ringlite_functions::{AGGREGATES, Argument, Limits, Output, SCALARS};

const LIMITS: Limits = Limits {
    result_bytes_max: 1 << 16,
};

/// The first byte selects the type. Most values select TEXT, which has the most parsers.
fn argument(field: &[u8]) -> Argument<'_> {
    let Some((kind, body)) = field.split_first() else {
        return Argument::Null;
    };
    let bytes = std::array::from_fn(|index| body.get(index).copied().unwrap_or(0));
    match kind {
        b'i' => Argument::Integer(i64::from_le_bytes(bytes)),
        b'r' => Argument::Real(f64::from_le_bytes(bytes)),
        b'b' => Argument::Blob(body),
        _ => Argument::Text(body),
    }
}

fuzz_target!(|data: &[u8]| {
    let arguments: Vec<_> = data.split(|byte| *byte == b'~').map(argument).collect();
    for scalar in SCALARS {
        if usize::try_from(scalar.arguments) != Ok(arguments.len()) {
            continue;
        }
        (scalar.is_slow)(&arguments);
        if let Ok(Output::Text(text)) = (scalar.call)(&arguments, &LIMITS) {
            assert!(text.len() <= LIMITS.result_bytes_max, "{}", scalar.name);
        }
    }
    for aggregate in AGGREGATES {
        let mut accumulator = (aggregate.start)();
        for row in arguments.chunks(aggregate.arguments as usize) {
            let _ = accumulator.step(row);
        }
        let _ = accumulator.finish();
    }
});
