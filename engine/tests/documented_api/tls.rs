//! TLS of nodes and clients.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use ringlite::{Client, ClientError, ClientOptions, Node, TlsError, TlsFiles};

use crate::directory;

/// A certificate for this machine, with a CA of its own.
fn certificate(directory: &Path) -> TlsFiles {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let own = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let own = own.signed_by(&key, &ca).unwrap();
    let write = |name: &str, pem: String| {
        std::fs::write(directory.join(name), pem).unwrap();
        directory.join(name)
    };
    let (own, key) = (write("own", own.pem()), write("key", key.serialize_pem()));
    TlsFiles::trusting(write("ca", ca.pem())).with_certificate(own, key)
}

#[test]
fn clients_connect_with_tls() {
    let (data, certificates) = (directory(), directory());
    let files = certificate(certificates.path());
    let node = Node::builder(data.path())
        .listen("127.0.0.1:0")
        .tls(files.clone())
        .tls_allow_plain(false)
        .tls_require_client_cert(true)
        .start()
        .unwrap();
    let address = node.listens_at().unwrap().to_string();
    let options = ClientOptions::default;
    let mut client = Client::connect_to_with_tls(&address, options(), &files).unwrap();
    client.open("app").unwrap();
    let addresses = [address];
    let mut client = Client::connect_with_tls(&addresses, options(), &files).unwrap();
    client.open("app").unwrap();

    let missing = TlsFiles::trusting("missing.pem").with_password("user", "password");
    match Client::connect_with_tls(&addresses, options(), &missing) {
        Err(ClientError::Tls(error)) => {
            let error: TlsError = error;
            assert!(error.to_string().contains("missing.pem"));
        }
        other => panic!("{:?}", other.err()),
    }
}
