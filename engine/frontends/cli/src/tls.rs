//! The TLS and authentication options of all commands.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use ringlite_node::startup::NodeSettings;
use ringlite_os::tls::{Tls, TlsFiles, TlsPolicy};
use ringlite_os::transport::Transport;
use ringlite_wire::{Client, ClientError, ClientOptions};

use super::options::Options;
use super::{FatalError, secrets};

const TLS: &str = "TLS and authentication";

/// The TLS files and credentials of a client.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TlsArgs {
    #[command(flatten)]
    files: Options<true>,
    /// Authenticate as this user, with the password from --password-file, RINGLITE_PASSWORD or a
    /// prompt
    #[arg(id = "log_in_as", long = "user", global = true, value_name = "NAME")]
    #[arg(env = "RINGLITE_USER", hide_env_values = true, help_heading = TLS)]
    user: Option<String>,
    /// File that contains the password for --user
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "RINGLITE_PASSWORD_FILE"
    )]
    #[arg(hide_env_values = true, help_heading = TLS)]
    password_file: Option<PathBuf>,
}

const PASSWORD_VARIABLE: &str = "RINGLITE_PASSWORD";

impl TlsArgs {
    pub(super) fn files(&self) -> Result<Option<TlsFiles>, FatalError> {
        let files = self.certificates()?;
        let Some(user) = &self.user else {
            if self.password_file.is_some() {
                let message = "--password-file requires --user; to set a new user's password, use \
                               --password-from";
                return Err(message.into());
            }
            return Ok(files);
        };
        let files =
            files.ok_or("--user requires TLS: set --tls-ca to the CA certificate of the nodes")?;
        let password = match (&self.password_file, std::env::var(PASSWORD_VARIABLE)) {
            (Some(path), _) => secrets::read(path)?,
            (None, Ok(password)) => password,
            (None, Err(_)) => secrets::ask(user)?,
        };
        Ok(Some(files.with_password(user, password)))
    }

    fn certificates(&self) -> Result<Option<TlsFiles>, FatalError> {
        let mut settings = NodeSettings::new(Path::new(""));
        self.files
            .apply(&mut settings, |name| std::env::var_os(name))?;
        match (&settings.tls_ca, &settings.tls_cert, &settings.tls_key) {
            (None, None, None) => Ok(None),
            (Some(authority), None, None) => Ok(Some(TlsFiles::trusting(authority))),
            (Some(authority), Some(certificate), Some(key)) => {
                let files = TlsFiles::trusting(authority);
                Ok(Some(files.with_certificate(certificate, key)))
            }
            _ => Err("--tls-cert and --tls-key go together, and require --tls-ca".into()),
        }
    }
}

/// The TLS configuration of the clients in this process.
static CLIENT_TLS: OnceLock<Arc<Tls>> = OnceLock::new();

/// Enables TLS for all later connections of this process.
pub(super) fn protect_clients(files: &TlsFiles) -> Result<(), FatalError> {
    let tls = Tls::read(files, TlsPolicy::default())?;
    CLIENT_TLS.get_or_init(|| tls);
    Ok(())
}

/// The name in the certificate that this process presents.
pub(super) fn own_name() -> Option<String> {
    CLIENT_TLS.get()?.own_name()
}

/// How this process opens its connections.
pub(super) fn transport() -> Transport {
    Transport::new(CLIENT_TLS.get().cloned(), None)
}

/// Finds the leader through `addresses`.
pub(super) fn connect(addresses: &[String], options: ClientOptions) -> Result<Client, ClientError> {
    Client::dial(addresses, options, transport())
}

/// Connects to the node at `address`.
pub(super) fn connect_to(address: &str, options: ClientOptions) -> Result<Client, ClientError> {
    Client::dial_to(address, options, transport())
}
