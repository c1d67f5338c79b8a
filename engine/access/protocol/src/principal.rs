//! Client identities and credentials.

pub use ringlite_types::Principal;

use super::body::{BodyReader, put_text, put_u64};
use super::error::WireError;

/// A password, which is redacted in logs and errors.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

impl std::fmt::Debug for Password {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Password(..)")
    }
}

pub(super) fn put(principal: &Principal, out: &mut Vec<u8>) {
    let (word, id, name) = match principal {
        Principal::Node => (0, 0, ""),
        Principal::Certificate { name } => (2, 0, name.as_str()),
        Principal::User { name, id } => (3, *id, name.as_str()),
        _ => (1, 0, ""),
    };
    put_u64(out, word);
    put_u64(out, id.cast_unsigned());
    put_text(out, name);
}

pub(super) fn read(body: &mut BodyReader<'_>) -> Result<Principal, WireError> {
    let word = body.u64("the kind of principal")?;
    let id = body.u64("the id of the user")?.cast_signed();
    let name = body.text("the name of the user")?.to_owned();
    Ok(match word {
        0 => Principal::Node,
        2 => Principal::Certificate { name },
        3 => Principal::User { name, id },
        // A kind of principal from a later version has no permissions here.
        _ => Principal::Stranger,
    })
}
