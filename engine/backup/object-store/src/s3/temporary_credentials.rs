//! Credentials that a service issues for a limited time. `reqsign` implements the protocols, on
//! top of this crate's HTTP client. Its default chain of providers is not used, because that would
//! query the instance metadata service without being asked to.

use std::error::Error as _;
use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::block_on;
use jiff::Timestamp;
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    IMDSv2CredentialProvider,
};
use reqsign_core::{Context, Error, FileRead, HttpSend, ProvideCredential as _, StaticEnv};
use rusty_s3::Credentials;
use ureq::{Agent, http};

use super::profile::combine;
use super::transport::{Route, Variables, printable, unlogged};
use crate::text_file;

/// The variables that the providers get.
const VARIABLES: [&str; 13] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_REGION",
    "AWS_ENDPOINT_URL_STS",
    "AWS_ENDPOINT_URL",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE",
    "AWS_EC2_METADATA_DISABLED",
];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// Credentials are renewed after half of their remaining lifetime, within these bounds.
const RENEWAL_DELAY_MIN: Duration = Duration::from_secs(1);
const RENEWAL_DELAY_MAX: Duration = Duration::from_mins(30);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Service {
    WebIdentity,
    Container,
    Instance,
}

pub(crate) struct TemporaryCredentials {
    service: Service,
    context: Context,
    agent: Agent,
    issued: Mutex<Option<Issued>>,
}

struct Issued {
    credentials: Credentials,
    expires_at: Timestamp,
    renew_at: Instant,
}

impl TemporaryCredentials {
    pub(crate) fn new(
        service: Service,
        region: &str,
        route: &Route,
        variable: Variables<'_>,
    ) -> Self {
        let route = match service {
            Service::WebIdentity => route.clone(),
            // These run on the node's own host, and a proxy would reach its own.
            Service::Container | Service::Instance => route.without_proxy(),
        };
        let mut environment = StaticEnv::default();
        let defaults = [
            ("AWS_REGION", region),
            ("AWS_STS_REGIONAL_ENDPOINTS", "regional"),
            ("AWS_ROLE_SESSION_NAME", "ringlite"),
        ];
        let given = VARIABLES.map(|name| Some((name.to_owned(), variable(name)?)));
        (environment.envs).extend(defaults.map(|(name, value)| (name.into(), value.into())));
        environment.envs.extend(given.into_iter().flatten());
        let agent = route.agent(Some(REQUEST_TIMEOUT));
        let http = Http {
            agent: agent.clone(),
            route,
        };
        let context = Context::new().with_env(environment);
        Self {
            service,
            context: context.with_file_read(Files).with_http_send(http),
            agent,
            issued: Mutex::default(),
        }
    }

    /// `now` is the store's time. If a renewal fails, the credentials are used until they expire.
    pub(crate) fn current(&self, now: Timestamp) -> Result<Credentials, String> {
        let mut issued = self.issued.lock().unwrap();
        if let Some(fresh) = issued.as_ref().filter(|it| Instant::now() < it.renew_at) {
            return Ok(fresh.credentials.clone());
        }
        let (credentials, expires_at) = match (self.fetch(), issued.take()) {
            (Err(_), Some(old)) if now < old.expires_at => (old.credentials, old.expires_at),
            (fetched, _) => fetched?,
        };
        let remaining = Duration::try_from(expires_at.duration_since(now)).unwrap_or_default();
        *issued = Some(Issued {
            credentials: credentials.clone(),
            expires_at,
            renew_at: Instant::now() + (remaining / 2).clamp(RENEWAL_DELAY_MIN, RENEWAL_DELAY_MAX),
        });
        Ok(credentials)
    }

    /// Forgets credentials that the store has rejected, unless they were renewed meanwhile.
    pub(crate) fn discard(&self, rejected: &Credentials) {
        (self.issued.lock().unwrap()).take_if(|it| it.credentials == *rejected);
    }

    /// Interrupts the request in flight.
    pub(crate) fn disconnect(&self) {
        self.agent.clone().shutdown();
    }

    fn fetch(&self) -> Result<(Credentials, Timestamp), String> {
        let issued = unlogged(|| block_on(self.provide()));
        let issued = issued.map_err(|error| {
            let source = error.source().map(|source| format!(": {source}"));
            printable(&error.to_string()) + &source.unwrap_or_default()
        });
        let issued = issued.and_then(|it| it.ok_or("AWS_EC2_METADATA_DISABLED is set".to_owned()));
        let issued = issued.map_err(|cause| self.explain(&cause))?;
        let expires_at = (issued.expires_in).and_then(|it| it.as_system_time().try_into().ok());
        let (key, secret) = (&issued.access_key_id, &issued.secret_access_key);
        let credentials = combine(key, secret, issued.session_token.as_deref());
        Ok((credentials, expires_at.unwrap_or(Timestamp::MAX)))
    }

    async fn provide(&self) -> Result<Option<Credential>, Error> {
        let context = &self.context;
        match self.service {
            Service::WebIdentity => {
                let provider = AssumeRoleWithWebIdentityCredentialProvider::new();
                provider.provide_credential(context).await
            }
            Service::Container => {
                let provider = ECSCredentialProvider::new();
                provider.provide_credential(context).await
            }
            Service::Instance => {
                let provider = IMDSv2CredentialProvider::new();
                provider.provide_credential(context).await
            }
        }
    }

    fn explain(&self, cause: &str) -> String {
        let (service, remedy) = match self.service {
            Service::WebIdentity => (
                "the web identity",
                "check AWS_ROLE_ARN, the role's trust policy and AWS_WEB_IDENTITY_TOKEN_FILE",
            ),
            Service::Container => (
                "the container",
                "check its role and the variables AWS_CONTAINER_*",
            ),
            Service::Instance => (
                "the instance",
                "check that it has a role, and for a container a metadata hop limit of 2",
            ),
        };
        format!("cannot get the credentials of {service}: {cause}; {remedy}")
    }
}

/// Reads token files.
#[derive(Debug)]
struct Files;

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        // The message omits the path, which may be a token that was given in its place.
        Ok(text_file::read(path.as_ref())?.into_bytes())
    }
}

/// Sends a request on the calling thread, which blocks on the provider anyway.
struct Http {
    agent: Agent,
    route: Route,
}

impl fmt::Debug for Http {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Http")
    }
}

impl HttpSend for Http {
    async fn http_send(
        &self,
        request: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, Error> {
        // The path of a container's endpoint is a secret.
        let server = request.uri().host().unwrap_or_default().to_owned();
        let failed = |error| Error::unexpected(self.route.explain(&server, &error));
        let response = match *request.method() {
            http::Method::GET => self.agent.run(request.map(drop)),
            _ => self.agent.run(request.map(Vec::from)),
        };
        let (head, mut body) = response.map_err(failed)?.into_parts();
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        Ok(http::Response::from_parts(
            head,
            body.map_err(failed)?.into(),
        ))
    }
}
