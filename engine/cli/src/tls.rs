//! The TLS and authentication options of all commands.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use ringlite_node::client::{Client, ClientError, ClientOptions};
use ringlite_node::tls::{Tls, TlsError, TlsFiles, TlsPolicy};

use super::secrets::{self, SecretError};

const TLS: &str = "TLS and authentication";

/// TLS files and credentials, for both nodes and clients.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TlsArgs {
    /// Enable TLS, and trust certificates signed by this certificate authority (CA)
    #[arg(long, global = true, value_name = "FILE", env = "RINGLITE_TLS_CA", help_heading = TLS)]
    tls_ca: Option<PathBuf>,
    /// Certificate to present: required for nodes, and for clients under mutual TLS
    #[arg(long, global = true, value_name = "FILE", env = "RINGLITE_TLS_CERT", help_heading = TLS)]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert
    #[arg(long, global = true, value_name = "FILE", env = "RINGLITE_TLS_KEY", help_heading = TLS)]
    tls_key: Option<PathBuf>,
    /// Authenticate as this user, with the password from --password-file, RINGLITE_PASSWORD or a
    /// prompt
    #[arg(id = "log_in_as", long = "user", global = true, value_name = "NAME")]
    #[arg(env = "RINGLITE_USER", requires = "tls_ca", help_heading = TLS)]
    user: Option<String>,
    /// File that contains the password for --user
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "RINGLITE_PASSWORD_FILE"
    )]
    #[arg(help_heading = TLS)]
    password_file: Option<PathBuf>,
}

/// Where the password may be, besides.
const PASSWORD_VARIABLE: &str = "RINGLITE_PASSWORD";

/// Options that do not go together.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsArgsError {
    #[error("--tls-cert and --tls-key go together, and with --tls-ca")]
    Incomplete,
    #[error(
        "--password-file has the password of who calls, and goes with --user; that of a new user \
         comes with --password-from"
    )]
    NobodysPassword,
    #[error("a user logs in over TLS only: name the authority of the nodes with --tls-ca")]
    PlainPassword,
    #[error(transparent)]
    Files(#[from] TlsError),
    #[error(transparent)]
    Password(#[from] SecretError),
}

impl TlsArgs {
    pub(super) fn files(&self) -> Result<Option<TlsFiles>, TlsArgsError> {
        let files = self.certificates()?;
        let Some(user) = &self.user else {
            return match self.password_file {
                Some(_) => Err(TlsArgsError::NobodysPassword),
                None => Ok(files),
            };
        };
        let files = files.ok_or(TlsArgsError::PlainPassword)?;
        let password = match (&self.password_file, std::env::var(PASSWORD_VARIABLE)) {
            (Some(path), _) => secrets::read(path)?,
            (None, Ok(password)) => password,
            (None, Err(_)) => secrets::ask(user)?,
        };
        Ok(Some(files.with_password(user, password)))
    }

    fn certificates(&self) -> Result<Option<TlsFiles>, TlsArgsError> {
        match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) => Ok(None),
            (Some(authority), None, None) => Ok(Some(TlsFiles::trusting(authority))),
            (Some(authority), Some(certificate), Some(key)) => {
                let files = TlsFiles::trusting(authority);
                Ok(Some(files.with_certificate(certificate, key)))
            }
            _ => Err(TlsArgsError::Incomplete),
        }
    }
}

/// What the command line of this process says.
static OF_CLIENTS: OnceLock<Arc<Tls>> = OnceLock::new();

/// From now on the clients of this process have TLS.
pub(super) fn protect_clients(files: &TlsFiles) -> Result<(), TlsArgsError> {
    let tls = Tls::read(files, TlsPolicy::default())?;
    OF_CLIENTS.get_or_init(|| tls);
    Ok(())
}

/// The name in the certificate that the clients of this process show.
pub(super) fn own_name() -> Option<String> {
    OF_CLIENTS.get()?.own_name()
}

/// Finds the leader through `addresses`.
pub(super) fn connect(addresses: &[String], options: ClientOptions) -> Result<Client, ClientError> {
    Client::dial(addresses, options, OF_CLIENTS.get().cloned())
}

/// Connects to the node at `address`.
pub(super) fn connect_to(address: &str, options: ClientOptions) -> Result<Client, ClientError> {
    Client::dial_to(address, options, OF_CLIENTS.get().cloned())
}
