//! Certificate verification: that of rustls, plus support for a shared self-signed certificate.
//!
//! go-dqlite clusters typically have one self-signed CA certificate, which every node and client
//! presents and trusts. rustls rejects a CA certificate as a peer's own. Here it is accepted if it
//! is one of the trusted certificates, byte for byte. It is then valid for every address: the
//! handshake proves that the peer has the CA's key, with which it could issue any certificate.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use x509_parser::prelude::{ExtendedKeyUsage, FromDer as _, X509Certificate};

use super::subject::validity;

/// Verifies the certificates of servers and of clients.
#[derive(Debug)]
pub(super) struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Verifier {
    pub(super) fn new(
        trusted: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
        requires_client_certificate: bool,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let mut roots = RootCertStore::empty();
        for certificate in &trusted {
            roots.add(certificate.clone())?;
        }
        let roots = Arc::new(roots);
        let servers =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        let clients = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
        let clients = if requires_client_certificate {
            clients
        } else {
            clients.allow_unauthenticated()
        };
        Ok(Self {
            trusted,
            servers: servers.build()?,
            clients: clients.build()?,
        })
    }

    /// The certificates in the CA file.
    pub(super) fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.trusted
    }

    /// Verifies a shared certificate. Returns `None` for any other certificate.
    fn verify_shared(
        &self,
        presented: &CertificateDer<'_>,
        now: UnixTime,
        is_for: fn(&ExtendedKeyUsage<'_>) -> bool,
    ) -> Option<Result<(), CertificateError>> {
        let trusted = self.trusted.iter().find(|trusted| *trusted == presented)?;
        let (_, certificate) = X509Certificate::from_der(trusted).ok()?;
        // A CA with name constraints cannot issue certificates for every address.
        if !certificate.is_ca() || certificate.name_constraints() != Ok(None) {
            return None;
        }
        let [not_before, not_after] = validity(&certificate).map(UnixTime::since_unix_epoch);
        let purposes = certificate.extended_key_usage().ok()?;
        let (time, has_purpose) = (now, purposes.is_none_or(|it| is_for(it.value)));
        Some(if time < not_before {
            Err(CertificateError::NotValidYetContext { time, not_before })
        } else if time > not_after {
            Err(CertificateError::ExpiredContext { time, not_after })
        } else if !has_purpose {
            Err(CertificateError::InvalidPurpose)
        } else {
            Ok(())
        })
    }
}

/// The methods that both traits have, which check the handshake and not the certificate.
macro_rules! delegate_signatures {
    ($inner:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let inner = &self.$inner;
            inner.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let inner = &self.$inner;
            inner.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$inner.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(verdict) = self.verify_shared(presented, now, |it| it.server_auth) else {
            let servers = &self.servers;
            return servers.verify_server_cert(presented, intermediates, name, ocsp_response, now);
        };
        verdict?;
        Ok(ServerCertVerified::assertion())
    }

    delegate_signatures!(servers);
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.clients.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(verdict) = self.verify_shared(presented, now, |it| it.client_auth) else {
            let clients = &self.clients;
            return clients.verify_client_cert(presented, intermediates, now);
        };
        verdict?;
        Ok(ClientCertVerified::assertion())
    }

    delegate_signatures!(clients);
}
