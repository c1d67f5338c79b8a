//! Reads passwords. They are never taken from arguments, which other users of the machine can see.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use ring::rand::{SecureRandom as _, SystemRandom};
use ringlite_os::small_file::read_file;
use ringlite_os::text_file::decode;
use ringlite_users::as_typed;

use super::FatalError;

/// The length of a token, in bytes before it is written out.
const TOKEN_BYTES: usize = 32;

/// The password in a file, for a login. It keeps the extra bytes that earlier versions stored as
/// part of a password. The node also tries it without them.
pub(super) fn read(path: &Path) -> Result<String, FatalError> {
    let text = read_file(path, 1).and_then(|bytes| {
        let mark = "\u{feff}".repeat(bytes.starts_with("\u{feff}".as_bytes()).into());
        Ok(mark + &decode(&bytes)?)
    });
    let text = text.map_err(|error| match path.symlink_metadata() {
        Ok(_) => format!("cannot read the password from {}: {error}", path.display()),
        // The path may be the password.
        Err(_) => format!(
            "cannot open the password file: {error}; pass the path of a file, not the password \
             itself. A relative path starts in the current directory"
        ),
    })?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    Ok(line.strip_suffix('\r').unwrap_or(line).to_owned())
}

/// A new password in a file, as its user would type it.
pub(super) fn read_new(path: &Path) -> Result<String, FatalError> {
    let text = read(path)?;
    let password = as_typed(&text);
    if password.contains(['\r', '\n']) {
        let path = path.display();
        return Err(format!("{path} has several lines: it must contain only the password").into());
    }
    if password.trim() != password {
        warn!(
            "the password in {} begins or ends with a space, which is part of it",
            path.display()
        );
    }
    Ok(password.to_owned())
}

/// Prompts for a user's password, without echo.
pub(super) fn ask(whose: &str) -> Result<String, FatalError> {
    if !io::stdin().is_terminal() {
        return Err(format!(
            "there is no terminal to prompt for the password of {whose}: pass a file that contains \
             it"
        )
        .into());
    }
    rpassword::prompt_password(format!("password for {whose}: "))
        .map_err(|error| format!("cannot prompt for the password: {error}").into())
}

/// Prompts for a new password.
pub(super) fn ask_twice(whose: &str) -> Result<String, FatalError> {
    let password = ask(whose)?;
    if password != ask(&format!("{whose}, again"))? {
        return Err("the two passwords differ".into());
    }
    Ok(password)
}

/// A random password.
pub(super) fn token() -> Result<String, FatalError> {
    let mut bytes = [0; TOKEN_BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| "cannot get random numbers from the system")?;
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
