//! The rules for the text of a password.

/// The longest password, in bytes.
const PASSWORD_BYTES_MAX: usize = 1_024;

/// Why a password cannot be accepted or checked.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    /// It is empty or too long.
    #[error("a password must have 1 to {PASSWORD_BYTES_MAX} bytes")]
    Length,
    /// The thread that checks passwords has failed to start, or has ended.
    #[error("the thread that checks passwords is not running")]
    NoThread,
}

/// Checks the length of a password.
///
/// # Errors
/// The password is empty or too long.
pub fn check_length(password: &str) -> Result<(), PasswordError> {
    if (1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        Ok(())
    } else {
        Err(PasswordError::Length)
    }
}

/// The password in the text of a file: without a byte order mark, and without the line ending and
/// blank lines after it.
pub fn as_typed(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}');
    let end = text.trim_end().len();
    let line_end = text[end..].find(['\r', '\n']);
    &text[..line_end.map_or(text.len(), |offset| end + offset)]
}
