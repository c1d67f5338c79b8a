//! Reads passwords. They are never taken from arguments, which other users of the machine can see.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use ring::rand::{SecureRandom as _, SystemRandom};
use ringlite_runtime::typed_input::read_text;
use ringlite_users::as_typed;

/// The length of a token, in bytes before it is written out.
const TOKEN_BYTES: usize = 32;

/// Why there is no password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretError {
    #[error("cannot read the password from {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot open the password file: {0}; pass the path of a file, not the password itself")]
    NoFile(#[source] io::Error),
    #[error("{} has several lines: it must contain only the password", .0.display())]
    Lines(PathBuf),
    #[error("cannot prompt for the password: {0}")]
    Terminal(#[source] io::Error),
    #[error("there is no terminal to prompt for the password of {0}: pass a file that contains it")]
    NoTerminal(String),
    #[error("the two passwords differ")]
    Differ,
    #[error("cannot get random numbers from the system")]
    NoRandomness,
}

/// The password in a file, for a login. It keeps the extra bytes that earlier versions stored as
/// part of a password. The node also tries it without them.
pub(super) fn read(path: &Path) -> Result<String, SecretError> {
    let text = read_text(path, 1).map_err(|source| match path.symlink_metadata() {
        Ok(_) => SecretError::File {
            path: path.to_owned(),
            source,
        },
        // The path may be the password.
        Err(_) => SecretError::NoFile(source),
    })?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    Ok(line.strip_suffix('\r').unwrap_or(line).to_owned())
}

/// A new password in a file, as its user would type it.
pub(super) fn read_new(path: &Path) -> Result<String, SecretError> {
    let text = read(path)?;
    let password = as_typed(&text);
    if password.contains(['\r', '\n']) {
        return Err(SecretError::Lines(path.to_owned()));
    }
    if password.trim() != password {
        warn!(
            "the password in {} begins or ends with a space, which is part of it",
            path.display()
        );
    }
    Ok(password.to_owned())
}

/// Asks for the password of somebody, which the terminal does not show.
pub(super) fn ask(whose: &str) -> Result<String, SecretError> {
    if !io::stdin().is_terminal() {
        return Err(SecretError::NoTerminal(whose.to_owned()));
    }
    rpassword::prompt_password(format!("password for {whose}: ")).map_err(SecretError::Terminal)
}

/// Asks for a new password.
pub(super) fn ask_twice(whose: &str) -> Result<String, SecretError> {
    let password = ask(whose)?;
    match password == ask(&format!("{whose}, again"))? {
        true => Ok(password),
        false => Err(SecretError::Differ),
    }
}

/// A password that nobody can guess.
pub(super) fn token() -> Result<String, SecretError> {
    let mut bytes = [0; TOKEN_BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| SecretError::NoRandomness)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_quotes_only_a_path_that_exists() {
        let error = read(Path::new("HIDDEN")).unwrap_err().to_string();
        assert!(
            error.contains("not the password") && !error.contains("HIDDEN"),
            "{error}"
        );
        let error = read(Path::new("/")).unwrap_err().to_string();
        assert!(error.contains("from /:"), "{error}");
    }
}
