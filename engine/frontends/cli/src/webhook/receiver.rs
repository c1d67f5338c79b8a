//! HTTP requests to the receiver.

use std::io::{self, ErrorKind};
use std::time::Duration;

use percent_encoding::percent_decode_str;
use ureq::http::Uri;
use ureq::{Agent, SendBody};

use crate::http_client;

/// A server that rejects a larger body may close the connection before the response can be read.
const CUT_OFF_BYTES_MIN: u64 = 64 << 10;

pub(super) struct Receiver {
    /// Without the credentials.
    url: String,
    /// The scheme, host and port. The rest of the URL may contain a token.
    pub(super) origin: String,
    authorization: Option<String>,
    timeout: Duration,
    agent: Agent,
}

/// Why a request does not count as delivered.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("the receiver responds with status 413 even to an event without rows: raise its limit")]
    TooLarge,
    #[error("the receiver has closed the connection during a large request")]
    CutOff,
    #[error("the receiver responds with the redirect {0}: set --webhook to the final URL")]
    Redirect(u16),
    #[error("the receiver responds with status {0}")]
    Status(u16),
    #[error("the receiver has not responded within {0:?}: check it, or raise --webhook-timeout")]
    Timeout(Duration),
    #[error("cannot reach the receiver: {0}")]
    Unreachable(String),
}

impl Receiver {
    /// The timeout applies to each step of a request, since a body may be large.
    pub(super) fn new(url: &str, timeout: Duration) -> Result<Self, &'static str> {
        let invalid = "--webhook must be a URL such as https://example.com/changes";
        let uri: Uri = url.parse().map_err(|_| invalid)?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) =
            (uri.scheme_str(), uri.authority())
        else {
            return Err(invalid);
        };
        let (credentials, host) = match authority.as_str().rsplit_once('@') {
            Some((credentials, host)) => (Some(credentials), host),
            None => (None, authority.as_str()),
        };
        // An unescaped delimiter in a password makes its start the port, which the status shows.
        if host.trim_end_matches(':') != authority.host() && authority.port_u16().is_none() {
            return Err(
                "--webhook has an invalid port: in a password, write / as %2F, ? as %3F \
                        and # as %23",
            );
        }
        let configuration = http_client::configuration(http_client::system_tls())
            .timeout_resolve(Some(timeout))
            .timeout_connect(Some(timeout))
            .timeout_per_write(Some(timeout))
            .timeout_recv_response(Some(timeout))
            .timeout_recv_body(Some(timeout));
        Ok(Self {
            url: credentials
                .map_or_else(|| url.into(), |it| url.replacen(&format!("{it}@"), "", 1)),
            origin: format!("{scheme}://{host}"),
            authorization: credentials.map(|it| {
                http_client::basic_authorization(&Vec::from_iter(percent_decode_str(it)))
            }),
            timeout,
            agent: configuration.build().into(),
        })
    }

    /// Makes one attempt.
    pub(super) fn post(&self, body: &mut impl io::Read, bytes: u64) -> Result<(), Rejection> {
        let mut request = self.agent.post(&self.url).content_type("application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let sent = request
            .header("content-length", bytes)
            .send(SendBody::from_reader(body));
        let mut response = sent.map_err(|error| self.rejection(&error, bytes))?;
        // Only a connection whose response has been read is used again.
        drop(response.body_mut().read_to_vec());
        match response.status().as_u16() {
            200..300 => Ok(()),
            status @ 300..400 => Err(Rejection::Redirect(status)),
            413 => Err(Rejection::TooLarge),
            status => Err(Rejection::Status(status)),
        }
    }

    /// Classifies a request of `bytes` that got no response.
    fn rejection(&self, error: &ureq::Error, bytes: u64) -> Rejection {
        let closed = [ErrorKind::BrokenPipe, ErrorKind::ConnectionReset];
        match error {
            ureq::Error::Timeout(_) => Rejection::Timeout(self.timeout),
            ureq::Error::Io(io) if bytes >= CUT_OFF_BYTES_MIN && closed.contains(&io.kind()) => {
                Rejection::CutOff
            }
            _ => Rejection::Unreachable(http_client::describe(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError;

    use super::*;

    #[test]
    fn an_error_about_the_dates_of_a_certificate_names_the_clocks() {
        let receiver = Receiver::new("https://example.com", Duration::from_secs(1)).unwrap();
        for defect in [CertificateError::Expired, CertificateError::NotValidYet] {
            let error = rustls::Error::InvalidCertificate(defect);
            let error = ureq::Error::Io(io::Error::new(ErrorKind::InvalidData, error));
            let message = receiver.rejection(&error, 0).to_string();
            assert!(message.contains("unless a clock is wrong"), "{message}");
        }
    }

    #[test]
    fn the_origin_has_no_part_of_a_password() {
        let origin = |url| Receiver::new(url, Duration::from_secs(1)).map(|it| it.origin);
        for url in ["http://me:pa/ss@h", "http://me:pa#ss@h", "http://h:99999"] {
            assert!(origin(url).unwrap_err().contains("invalid port"), "{url}");
        }
        assert_eq!(origin("http://me:p%2Fw@h/a@b").unwrap(), "http://h");
        for url in ["http://[::1]", "http://[::1]:9", "http://h:"] {
            assert_eq!(origin(url).unwrap(), url);
        }
    }
}
