//! Client identities and credentials.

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

/// The identity on whose behalf a node forwards requests. The numbers are the wire encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Principal {
    /// 0: the node itself.
    Node,
    /// 1: an unauthenticated client.
    Stranger,
    /// 2: a client that presented a certificate.
    Certificate {
        /// The name in the certificate.
        name: String,
    },
    /// 3: a user who authenticated with a password.
    User {
        /// The user name.
        name: String,
        /// The user's id in the cluster.
        id: i64,
    },
}

impl Principal {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let (word, id, name) = match self {
            Self::Node => (0, 0, ""),
            Self::Stranger => (1, 0, ""),
            Self::Certificate { name } => (2, 0, name.as_str()),
            Self::User { name, id } => (3, *id, name.as_str()),
        };
        put_u64(out, word);
        put_u64(out, id.cast_unsigned());
        put_text(out, name);
    }

    pub(super) fn read(body: &mut BodyReader<'_>) -> Result<Self, WireError> {
        let word = body.u64("for whom the node asks")?;
        let id = body.u64("the id of the user")?.cast_signed();
        let name = body.text("the name of the user")?.to_owned();
        Ok(match word {
            0 => Self::Node,
            2 => Self::Certificate { name },
            3 => Self::User { name, id },
            // Whoever a later version means, he has no rights here.
            _ => Self::Stranger,
        })
    }
}
