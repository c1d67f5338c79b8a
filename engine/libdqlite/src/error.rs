//! The errors of the library, which has one result code for misuse and one for all others.

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a call has failed.
#[derive(Debug)]
pub struct Error {
    /// Whether an argument or the order of the calls is invalid.
    pub is_misuse: bool,
    /// The cause and the remedy.
    pub message: String,
}

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            is_misuse: false,
            message: message.into(),
        }
    }

    pub(crate) fn misuse(message: impl Into<String>) -> Self {
        Self {
            is_misuse: true,
            message: message.into(),
        }
    }

    /// Converts the error of a file operation.
    pub(crate) fn io(verb: &str, path: &std::path::Path) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::new(format!("cannot {verb} {}: {error}", path.display()))
    }
}

impl<E: std::error::Error> From<E> for Error {
    fn from(error: E) -> Self {
        Self::new(error.to_string())
    }
}
