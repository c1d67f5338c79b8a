//! The cluster and database of a client, and its login.

use std::path::{Path, PathBuf};

use ringlite_os::tls::{Tls, TlsError, TlsFiles, TlsPolicy};
use ringlite_os::transport::Transport;
use ringlite_types::Result;
use ringlite_wire::Client;

use crate::client::Cluster;
use crate::connect_error::connect_error;

/// A database in a cluster, and how to log in to it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Target {
    /// The addresses of some members.
    pub addresses: Vec<String>,
    /// The name of the database.
    pub database: String,
    /// The CA certificates, which enable TLS.
    pub authority: Option<PathBuf>,
    /// The client's certificate and key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// A user and a password.
    pub login: Option<(String, String)>,
}

impl Target {
    /// Validates the options `user`, `password`, `credentials`, `tls-ca`, `tls-cert` and `tls-key`.
    ///
    /// # Errors
    /// A message with the cause and the remedy.
    pub fn new(
        addresses: Vec<String>,
        database: String,
        options: Vec<(String, String)>,
    ) -> std::result::Result<Self, String> {
        const NAMES: [&str; 6] = [
            "user",
            "password",
            "credentials",
            "tls-ca",
            "tls-cert",
            "tls-key",
        ];
        let mut values = [const { None }; NAMES.len()];
        for (name, value) in options {
            let Some(place) = NAMES.iter().position(|known| *known == name) else {
                let known = NAMES.join(", ");
                return Err(format!("{name:.80?} is not an option: use {known}"));
            };
            values[place] = Some(value);
        }
        let [user, password, credentials, files @ ..] = values;
        let [mut authority, mut certificate, mut key] = files.map(|it| it.map(PathBuf::from));
        if let Some(credentials) = credentials {
            let (trusted, own) = TlsFiles::from_credentials(credentials).into_paths();
            let (own_certificate, own_key) = own.unzip();
            authority.get_or_insert(trusted);
            (certificate, key) = (certificate.or(own_certificate), key.or(own_key));
        }
        if user.is_some() != password.is_some() {
            return Err("a login needs both a user and a password".to_owned());
        }
        if certificate.is_some() != key.is_some() {
            return Err("a client certificate needs both tls_cert and tls_key".to_owned());
        }
        if authority.is_none() && (user.is_some() || key.is_some()) {
            return Err("a login needs TLS: set tls_ca to the cluster's CA certificate".to_owned());
        }
        // They are read again after a failover, when the working directory may have changed.
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        Ok(Self {
            addresses,
            database,
            authority: authority.map(absolute),
            certificate: certificate.map(absolute).zip(key.map(absolute)),
            login: user.zip(password),
        })
    }

    /// Reads the TLS files, and does not connect yet.
    ///
    /// # Errors
    /// One is unreadable or invalid.
    pub fn cluster(&self) -> std::result::Result<Cluster, TlsError> {
        Ok(Cluster::new(
            self.addresses.clone(),
            self.transport()?,
            &self.database,
        ))
    }

    fn transport(&self) -> std::result::Result<Transport, TlsError> {
        let tls = self.authority.as_ref().map(|authority| {
            let mut files = TlsFiles::trusting(authority);
            if let Some((certificate, key)) = &self.certificate {
                files = files.with_certificate(certificate, key);
            }
            if let Some((user, password)) = &self.login {
                files = files.with_password(user, password);
            }
            Tls::read(&files, TlsPolicy::default())
        });
        Ok(Transport::new(tls.transpose()?, None))
    }

    /// Connects to the leader of the first shard.
    ///
    /// # Errors
    /// The login is rejected, or no leader is found in time.
    pub fn connect(&self) -> Result<Client> {
        let dial = || self.cluster()?.plain_client();
        dial().map_err(connect_error)
    }

    /// Writes a backup of the database to `path`.
    ///
    /// # Errors
    /// The file cannot be written, or no leader is found in time.
    pub fn backup(&self, path: &Path) -> Result<()> {
        let mut client = self.connect()?;
        let backup = client.backup(&self.database, false, path, |_, _| {});
        backup.map(drop).map_err(|error| client.typed_error(error))
    }
}
