//! The decoders of requests and of failures: any body, with any type and schema.

#![no_main]

use libfuzzer_sys::fuzz_target;
use ringlite_protocol::{Request, Response};

fuzz_target!(|data: &[u8]| {
    let Some(([kind, schema], body)) = data.split_first_chunk::<2>() else {
        return;
    };
    check_failure(*schema, body);
    let Ok(request) = Request::decode(*kind, *schema, body) else {
        return;
    };
    // A decoded request survives a round trip.
    let mut message = Vec::new();
    if request.encode(&mut message).is_ok() {
        let again = Request::decode(message[4], message[5], &message[8..]);
        assert_eq!(format!("{again:?}"), format!("{:?}", Ok::<_, ()>(&request)));
    }
});

/// An error survives a round trip, whether it was typed or not.
fn check_failure(schema: u8, body: &[u8]) {
    let error = match Response::decode(0, schema, body) {
        Ok(Response::TypedFailure { error, .. }) => *error,
        Ok(Response::Failure { code, message }) => {
            ringlite::Error::of_untyped(i32::try_from(code).unwrap_or(1), message)
        }
        _ => return,
    };
    let mut message = Vec::new();
    Response::from(error.clone()).encode(&mut message).unwrap();
    let again = Response::decode(message[4], message[5], &message[8..]);
    assert!(
        matches!(&again, Ok(Response::TypedFailure { error: same, .. }) if **same == error),
        "{error:?} became {again:?}"
    );
}
