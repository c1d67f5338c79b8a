//! The options of a connection to a cluster in other processes.

use std::path::PathBuf;

use ringlite_session::Target;

use crate::{Error, Result};

/// Validates the options `user`, `password`, `tls-ca`, `tls-cert` and `tls-key`.
pub(crate) fn target(
    addresses: Vec<String>,
    database: String,
    options: Vec<(String, String)>,
) -> Result<Target> {
    const NAMES: [&str; 5] = ["user", "password", "tls-ca", "tls-cert", "tls-key"];
    let mut values = [const { None }; NAMES.len()];
    for (name, value) in options {
        let Some(place) = NAMES.iter().position(|known| *known == name) else {
            let known = NAMES.join(", ");
            return Err(Error::misuse(format!(
                "{name:.80?} is not an option: use {known}"
            )));
        };
        values[place] = Some(value);
    }
    let [user, password, authority, certificate, key] = values;
    if user.is_some() != password.is_some() {
        return Err(Error::misuse("a login needs both a user and a password"));
    }
    if certificate.is_some() != key.is_some() {
        return Err(Error::misuse(
            "a client certificate needs both tls_cert and tls_key",
        ));
    }
    if authority.is_none() && (user.is_some() || key.is_some()) {
        return Err(Error::misuse(
            "a login needs TLS: set tls_ca to the cluster's CA certificate",
        ));
    }
    // They are read again after a failover, when the working directory may have changed.
    let absolute =
        |path: String| std::path::absolute(&path).unwrap_or_else(|_| PathBuf::from(path));
    Ok(Target {
        addresses,
        database,
        authority: authority.map(absolute),
        certificate: certificate.map(absolute).zip(key.map(absolute)),
        login: user.zip(password),
    })
}
