//! The decoder of what callers say of themselves: a login, and for whom a node asks.

#![no_main]

use libfuzzer_sys::fuzz_target;
use ringlite::wire::Request;

fuzz_target!(|data: &[u8]| {
    let Some((choice, body)) = data.split_first() else {
        return;
    };
    // The types of LOG_IN and ACT_FOR.
    let kind = 0x99 + choice % 2;
    let Ok(request) = Request::decode(kind, 0, body) else {
        return;
    };
    assert!(matches!(
        request,
        Request::LogIn { .. } | Request::ActFor { .. }
    ));
    if let Request::LogIn { password, .. } = &request
        && password.0.len() > 8
    {
        assert!(
            !format!("{request:?}").contains(&password.0),
            "a log could show it"
        );
    }
    let mut message = Vec::new();
    if request.encode(&mut message).is_ok() {
        assert_eq!(Request::decode(kind, 0, &message[8..]), Ok(request));
    }
});
