//! The decoder of what callers say of themselves: a login, and for whom a node asks.

#![no_main]

use libfuzzer_sys::fuzz_target;
use ringlite_protocol::Request;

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
    let mut other = request.clone();
    if let Request::LogIn { password, .. } = &mut other {
        password.0.push('x');
        let (shown, other) = (format!("{request:?}"), format!("{other:?}"));
        assert_eq!(shown, other, "a log would show the password");
    }
    let mut message = Vec::new();
    if request.encode(&mut message).is_ok() {
        assert_eq!(Request::decode(kind, 0, &message[8..]), Ok(request));
    }
});
