//! Signed HTTP requests, retries, and the messages for failed requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use rusty_s3::{Bucket, Credentials, Method, UrlStyle};
use ureq::http::{self, HeaderMap, Response};
use ureq::{Agent, Body, SendBody};

use super::clock::Clock;
use super::credentials::{Choice, CredentialSource};
use super::payload::Payload;
use super::transport::{Route, Variables, printable, trusted_roots, unlogged};
use super::xml;
use crate::activity::Activity;
use crate::error::StoreError;
use crate::location::{S3Location, parse_endpoint, parse_region};
use crate::object::{SMALL_OBJECT_BYTES_MAX, Version};

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
const SIGNATURE_LIFETIME_SECONDS: u64 = 3600;
/// The pause doubles for each retry, so that the pauses add up to between 1.2 and 1.9 s.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const RETRIES_MAX: u32 = 5;
/// A server that rejects a large body may close the connection, which hides its response. The retry
/// then waits for `100 Continue`. Other attempts do not, because `ureq` stalls on a rejection in
/// place of `100 Continue` if the connection stays open.
const EXPECT_CONTINUE_BYTES_MIN: u64 = 64 << 10;
/// Further attempts after a rejection: one with the store's time, and one with new credentials.
const CORRECTIONS_MAX: u32 = 2;

pub(crate) struct Request<'a> {
    method: Method,
    key: &'a str,
    /// The request goes to the bucket's URL, and the key only appears in messages.
    is_for_bucket: bool,
    // Signing requires both to be sorted.
    query: BTreeMap<&'static str, String>,
    headers: BTreeMap<&'static str, String>,
    payload: Option<&'a Payload>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(method: Method, key: &'a str) -> Self {
        Request {
            method,
            key,
            is_for_bucket: false,
            query: BTreeMap::new(),
            headers: BTreeMap::new(),
            payload: None,
        }
    }

    pub(crate) fn for_bucket(method: Method, key: &'a str) -> Self {
        Request {
            is_for_bucket: true,
            ..Request::new(method, key)
        }
    }

    pub(crate) fn query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.insert(name, value.into());
        self
    }

    /// The name must be in lower case.
    pub(crate) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.insert(name, value.into());
        self
    }

    pub(crate) fn payload(mut self, payload: &'a Payload) -> Self {
        self.payload = Some(payload);
        self.header("content-md5", payload.content_md5())
    }
}

/// A response. `code` is S3's error code, or empty.
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) code: String,
    pub(crate) body: Vec<u8>,
    /// The unread body of a successful download.
    pub(crate) stream: Option<Body>,
    /// An earlier attempt failed, and may have taken effect nevertheless.
    pub(crate) is_retry: bool,
    headers: HeaderMap,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status) && self.code.is_empty()
    }

    fn is_transient(&self) -> bool {
        matches!(self.status, 408 | 409 | 429 | 500 | 502..)
            || matches!(&*self.code, "InternalError" | "SlowDown" | "RequestTimeout")
    }
}

/// What an attempt is signed with.
struct Signer {
    time: Timestamp,
    credentials: Credentials,
}

/// The retry budget of one request.
#[derive(Default)]
pub(crate) struct Backoff {
    retries: u32,
    timeouts: u32,
}

impl Backoff {
    /// Pauses and returns true if another attempt is allowed. Timeouts take long, so only one is
    /// retried.
    pub(crate) fn pause(&mut self, client: &Client, error: Option<&ureq::Error>) -> bool {
        self.timeouts += u32::from(matches!(error, Some(ureq::Error::Timeout(_))));
        if self.retries == RETRIES_MAX || self.timeouts > 1 {
            return false;
        }
        let jitter = 0.8 + 0.4 * fastrand::f64();
        let pause = (FIRST_PAUSE * (1 << self.retries)).mul_f64(jitter);
        self.retries += 1;
        client.activity.pause(pause);
        true
    }
}

pub(crate) struct Client {
    bucket: Bucket,
    prefix: String,
    endpoint: String,
    credentials: CredentialSource,
    clock: Clock,
    route: Route,
    agent: Agent,
    pub(crate) activity: Arc<Activity>,
}

impl Client {
    pub(crate) fn new(
        location: &S3Location,
        variable: Variables<'_>,
        activity: Arc<Activity>,
    ) -> Result<Client, StoreError> {
        let choice = Choice::find(location, variable)?;
        let configured = |name: &str| variable(name).or_else(|| choice.setting(name));
        let bucket = resolve(location, &configured).map_err(StoreError::Invalid)?;
        if let Some(warning) = unused_configuration(location, &bucket, variable) {
            ringlite_os::warn!("{warning}");
        }
        let is_https =
            (location.proxy.iter().chain([bucket.base_url()])).any(|url| url.scheme() == "https");
        let roots = if is_https || choice.is_service() {
            trusted_roots(&configured, is_https)?
        } else {
            Vec::new()
        };
        let route = Route::new(&roots, location.proxy.as_ref(), variable)?;
        Ok(Client {
            endpoint: bucket.base_url().origin().ascii_serialization(),
            prefix: location.prefix.clone(),
            credentials: CredentialSource::new(choice, bucket.region(), &route, variable),
            bucket,
            clock: Clock::default(),
            agent: route.agent(None),
            route,
            activity,
        })
    }

    /// The key within the bucket.
    pub(crate) fn full_key(&self, key: &str) -> String {
        let full_key = format!("{}/{key}", self.prefix);
        full_key.trim_matches('/').to_owned()
    }

    pub(crate) fn describe(&self, key: &str) -> String {
        let url = format!("s3://{}/{}", self.bucket.name(), self.full_key(key));
        url.trim_end_matches('/').to_owned()
    }

    /// Interrupts the requests in flight.
    pub(crate) fn disconnect(&self) {
        self.agent.clone().shutdown();
        self.credentials.disconnect();
    }

    pub(crate) fn check_cancelled(&self, key: &str) -> Result<(), StoreError> {
        if self.activity.is_cancelled() {
            let object = self.describe(key);
            return Err(StoreError::Cancelled { object });
        }
        Ok(())
    }

    /// Returns the first response that is not a transient failure, with its body in memory.
    pub(crate) fn send(&self, request: &Request<'_>) -> Result<Reply, StoreError> {
        self.retry(request, false)
    }

    pub(crate) fn send_successfully(&self, request: &Request<'_>) -> Result<Reply, StoreError> {
        self.require_success(request, self.send(request)?)
    }

    /// Like `send`, but leaves the body of a successful response unread.
    pub(crate) fn stream(&self, request: &Request<'_>) -> Result<Reply, StoreError> {
        self.retry(request, true)
    }

    pub(crate) fn delete(&self, key: &str) -> Result<(), StoreError> {
        let request = Request::new(Method::Delete, key);
        let reply = self.send(&request)?;
        if reply.code != "NoSuchKey" {
            self.require_success(&request, reply)?;
        }
        Ok(())
    }

    /// Sends a request whose failure does not matter. After cancellation it gets one brief attempt.
    pub(crate) fn clean_up(&self, request: &Request<'_>) {
        if let Err(StoreError::Cancelled { .. }) = self.send(request)
            && let Ok(signer) = self.signer(request)
        {
            let brief = self.route.agent(Some(CLEANUP_TIMEOUT));
            let _ = unlogged(|| self.attempt(&brief, request, &signer, false));
        }
    }

    fn retry(&self, request: &Request<'_>, is_streamed: bool) -> Result<Reply, StoreError> {
        let mut backoff = Backoff::default();
        let (mut was_disconnected, mut corrections) = (false, 0);
        loop {
            self.check_cancelled(request.key)?;
            let signer = self.signer(request)?;
            let outcome = unlogged(|| {
                let response = self.attempt(&self.agent, request, &signer, was_disconnected);
                was_disconnected = matches!(response, Err(ureq::Error::Io(_)));
                receive(request, response?, is_streamed)
            });
            let failure = match outcome {
                Ok(reply) if corrections < CORRECTIONS_MAX && self.correct(&signer, &reply) => {
                    corrections += 1;
                    continue;
                }
                Ok(reply) if !reply.is_transient() => {
                    let is_retry = backoff.retries > 0;
                    return Ok(Reply { is_retry, ..reply });
                }
                failure => failure,
            };
            if !backoff.pause(self, failure.as_ref().err()) {
                self.check_cancelled(request.key)?;
                return Err(match failure {
                    Ok(reply) => self.rejected(request, &reply),
                    Err(error) => self.unreachable(request, &error),
                });
            }
        }
    }

    fn signer(&self, request: &Request<'_>) -> Result<Signer, StoreError> {
        match self.credentials.current(self.clock.now()) {
            Ok(credentials) => Ok(Signer {
                time: self.clock.now(),
                credentials,
            }),
            Err(cause) => {
                self.check_cancelled(request.key)?;
                Err(self.failed(request, cause))
            }
        }
    }

    /// Returns true if the request was rejected for its time or its credentials, and the next
    /// signature has others. Stores use various codes for a wrong time, and a response to HEAD has
    /// no code.
    fn correct(&self, signer: &Signer, reply: &Reply) -> bool {
        let is_outdated = matches!(
            &*reply.code,
            "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired" | "InvalidAccessKeyId"
        ) || (reply.status == 400 && reply.code.is_empty());
        matches!(reply.status, 400 | 401 | 403)
            && (self.clock.adopt(reply.header("date"), signer.time)
                || is_outdated && self.credentials.discard(&signer.credentials))
    }

    fn attempt(
        &self,
        agent: &Agent,
        request: &Request<'_>,
        signer: &Signer,
        was_disconnected: bool,
    ) -> Result<Response<Body>, ureq::Error> {
        self.activity.count_request();
        let mut builder = http::Request::builder()
            .method(request.method.to_str())
            .uri(self.sign(request, signer));
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        let Some(payload) = request.payload else {
            return agent.run(builder.body(())?);
        };
        builder = builder.header("content-length", payload.bytes());
        if was_disconnected && payload.bytes() >= EXPECT_CONTINUE_BYTES_MIN {
            builder = builder.header("expect", "100-continue");
        }
        agent.run(builder.body(SendBody::from_reader(&mut payload.reader()?))?)
    }

    fn sign(&self, request: &Request<'_>, signer: &Signer) -> String {
        let url = if request.is_for_bucket {
            self.bucket.base_url().clone()
        } else {
            self.bucket.object_url(&self.full_key(request.key))
        };
        let credentials = &signer.credentials;
        let signed = rusty_s3::signing::sign(
            &signer.time,
            request.method,
            url,
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            self.bucket.region(),
            SIGNATURE_LIFETIME_SECONDS,
            (request.query.iter()).map(|(name, value)| (*name, value.as_str())),
            (request.headers.iter()).map(|(name, value)| (*name, value.as_str())),
        );
        signed.into()
    }

    pub(crate) fn require_success(
        &self,
        request: &Request<'_>,
        reply: Reply,
    ) -> Result<Reply, StoreError> {
        if reply.is_success() {
            Ok(reply)
        } else {
            Err(self.rejected(request, &reply))
        }
    }

    pub(crate) fn version(
        &self,
        request: &Request<'_>,
        reply: &Reply,
    ) -> Result<Version, StoreError> {
        // A compressing reverse proxy marks ETags as weak, and a weak one never matches.
        let etag = reply.header("etag").map(|it| it.trim_start_matches("W/"));
        let version = etag.map(|etag| Version(etag.to_owned()));
        version.ok_or_else(|| self.malformed(request, "an ETag"))
    }

    pub(crate) fn failed(&self, request: &Request<'_>, cause: String) -> StoreError {
        StoreError::Failed {
            action: match request.method {
                Method::Get if request.is_for_bucket => "list",
                Method::Get | Method::Head => "read",
                Method::Delete => "delete",
                _ => "write",
            },
            object: self.describe(request.key),
            cause,
        }
    }

    pub(crate) fn malformed(&self, request: &Request<'_>, expected: &str) -> StoreError {
        let endpoint = &self.endpoint;
        let cause =
            format!("{endpoint} did not return {expected}; check that it is an S3 endpoint");
        self.failed(request, cause)
    }

    pub(crate) fn unreachable(&self, request: &Request<'_>, error: &ureq::Error) -> StoreError {
        self.failed(request, self.route.explain(&self.endpoint, error))
    }

    pub(crate) fn rejected(&self, request: &Request<'_>, reply: &Reply) -> StoreError {
        if reply.code == "NoSuchBucket" {
            return StoreError::NoBucket {
                bucket: self.bucket.name().to_owned(),
                endpoint: self.endpoint.clone(),
            };
        }
        let field = |name| xml::field(&reply.body, "Error", name);
        let region = reply.header("x-amz-bucket-region").map(str::to_owned);
        let region = (region.or_else(|| field("Region")))
            .filter(|region| region != self.bucket.region() && parse_region(region).is_ok());
        let for_region = region.map(|region| format!("add region={region} to the location"));
        let remedy = match (reply.status, &*reply.code, &for_region) {
            (300..=400, _, Some(remedy)) => remedy,
            (300..400, ..) => "redirects are not followed, so correct the region or the endpoint",
            (_, "AuthorizationQueryParametersError" | "InvalidRegion", _) => {
                "add the bucket's region to the location as region=NAME"
            }
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => "check the credentials",
            (_, "ExpiredToken" | "InvalidToken", _) => {
                "renew the credentials, and check the clock of the store"
            }
            (_, "RequestTimeTooSkewed" | "RequestExpired" | "ExpiredRequest", _) => {
                "check this machine's clock, and that of the store"
            }
            (_, "InvalidObjectState", _) => {
                "it is in an archive storage class such as Glacier, so restore it in the store, \
                 and remove the lifecycle rule that archives the backup"
            }
            (401 | 403, ..) => {
                "check the credentials, this machine's clock, and the permissions s3:GetObject, \
                 s3:PutObject, s3:DeleteObject, s3:ListBucket and s3:AbortMultipartUpload"
            }
            _ if reply.is_transient() => "retries failed too, so check the state of the store",
            _ => "check the bucket name, and that the endpoint is an S3 API",
        };
        let message = field("Message").map(|message| format!(" ({})", printable(&message)));
        let status = format!("{} {}", reply.status, printable(&reply.code));
        let (status, message) = (status.trim_end(), message.unwrap_or_default());
        let mut cause = format!("{} returned {status}{message}; {remedy}", self.endpoint);
        if let (400..=403, Some(problem)) = (reply.status, self.credentials.problem()) {
            cause += &format!("; the previous credentials are still in use: {problem}");
        }
        self.failed(request, cause)
    }
}

fn receive(
    request: &Request<'_>,
    response: Response<Body>,
    is_streamed: bool,
) -> Result<Reply, ureq::Error> {
    let (head, mut body) = response.into_parts();
    let mut reply = Reply {
        status: head.status.as_u16(),
        code: String::new(),
        body: Vec::new(),
        stream: None,
        is_retry: false,
        headers: head.headers,
    };
    if is_streamed && reply.is_success() {
        reply.stream = Some(body);
        return Ok(reply);
    }
    reply.body = (body.with_config().limit(SMALL_OBJECT_BYTES_MAX)).read_to_vec()?;
    // The completion of a multipart upload can fail after its status 200 was sent.
    if !reply.is_success() || request.method == Method::Post {
        reply.code = xml::error(&reply.body).unwrap_or_default();
    }
    Ok(reply)
}

/// A warning if AWS's own tools would use another region or endpoint. The file cannot simply take
/// effect, because that would move existing backups.
fn unused_configuration(
    location: &S3Location,
    bucket: &Bucket,
    variable: Variables<'_>,
) -> Option<String> {
    let (path, profile) = super::credentials::configuration(variable)?;
    let region = profile.get("region").filter(|_| location.region.is_none());
    let region = region.and_then(|it| parse_region(it).ok());
    let endpoint =
        (profile.get(super::profile::S3_ENDPOINT)).or_else(|| profile.get("endpoint_url"));
    let endpoint = endpoint.filter(|_| location.endpoint.is_none());
    let endpoint = endpoint.and_then(|it| parse_endpoint(it).ok());
    let used = bucket.base_url().origin().ascii_serialization();
    // Without the path style, the bucket is a part of the host name.
    let used = used.replacen(&format!("://{}.", bucket.name()), "://", 1);
    let parameters = [
        ("region", region, bucket.region()),
        (
            "endpoint",
            endpoint.map(|it| it.origin().ascii_serialization()),
            &used,
        ),
    ];
    let (named, used): (Vec<_>, Vec<_>) = (parameters.into_iter())
        .filter_map(|(name, named, used)| Some((name, named.filter(|it| it != used)?, used)))
        .map(|(name, named, used)| (format!("{name}={named}"), format!("{name}={used}")))
        .unzip();
    let (path, named, used) = (path.display(), named.join("&"), used.join("&"));
    (!named.is_empty()).then(|| {
        format!(
            "{path} is not used for the region and the endpoint of s3://{}: add {named} to the \
             URL's parameters to use its values, or {used} to keep this destination",
            bucket.name()
        )
    })
}

/// Completes a location from the environment.
fn resolve(location: &S3Location, variable: Variables<'_>) -> Result<Bucket, String> {
    fn first<T>(
        given: Option<T>,
        names: [&str; 2],
        variable: Variables<'_>,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let found = names.iter().find_map(|name| Some((name, variable(name)?)));
        match (given, found) {
            (None, Some((name, value))) => match parse(&value) {
                Ok(parsed) => Ok(Some(parsed)),
                Err(cause) => Err(format!("invalid {name}: {cause}")),
            },
            (given, _) => Ok(given),
        }
    }
    let names = ["AWS_REGION", "AWS_DEFAULT_REGION"];
    let region = first(location.region.clone(), names, variable, parse_region)?;
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
    let endpoint = first(location.endpoint.clone(), names, variable, parse_endpoint)?;
    // The wildcard certificate of AWS matches only a bucket name that is a single DNS label.
    let name = &location.bucket;
    let is_label = !name.contains(|it: char| it.is_ascii_uppercase() || "._".contains(it));
    let style = match location.force_path_style {
        Some(false) => UrlStyle::VirtualHost,
        None if endpoint.is_none() && is_label => UrlStyle::VirtualHost,
        _ => UrlStyle::Path,
    };
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    let endpoint = match endpoint {
        Some(endpoint) => endpoint,
        None => parse_endpoint(&format!("https://s3.{region}.amazonaws.com{suffix}"))?,
    };
    Bucket::new(endpoint, style, name.clone(), region).map_err(|_| {
        format!(
            "the bucket {name} and its endpoint do not form a host name; add force-path-style=true"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::{Location, Place};

    #[test]
    fn a_configuration_file_that_names_another_destination_is_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "[default]\nregion = r1\nendpoint_url = https://h1\n").unwrap();
        let path = file.path().to_str().unwrap();
        let variable = |name: &str| (name == "AWS_CONFIG_FILE").then(|| path.to_owned());
        let warning = |text: &str| {
            let Ok(Location(Place::S3(location))) = text.parse() else {
                panic!("{text}");
            };
            unused_configuration(
                &location,
                &resolve(&location, &variable).unwrap(),
                &variable,
            )
        };
        let both = warning("s3://b").unwrap();
        assert!(
            both.contains("add region=r1&endpoint=https://h1 to"),
            "{both}"
        );
        let kept = "region=us-east-1&endpoint=https://s3.us-east-1.amazonaws.com";
        assert!(both.contains(kept), "{both}");
        assert!(
            warning("s3://b?endpoint=h2")
                .unwrap()
                .contains("add region=r1 to")
        );
        assert_eq!(warning(&format!("s3://b?{kept}")), None);
        let services = "[default]\nservices = x\n[services x]\n\
                        s3 =\n endpoint_url = https://h3\nsts =\n endpoint_url = https://h4\n";
        std::fs::write(&file, services).unwrap();
        assert!(
            warning("s3://b")
                .unwrap()
                .contains("add endpoint=https://h3 to")
        );
    }

    /// Computes URLs only, and sends nothing.
    #[test]
    fn the_environment_completes_a_location() {
        let url = |text: &str, set: &[(&str, &str)]| {
            let Ok(Location(Place::S3(location))) = text.parse() else {
                panic!("{text}");
            };
            let variable = |name: &str| {
                let found = set.iter().find(|(other, _)| *other == name);
                found.map(|(_, value)| (*value).to_owned())
            };
            resolve(&location, &variable).map_or_else(|error| error, |it| it.base_url().to_string())
        };
        let regions = [("AWS_DEFAULT_REGION", "r2"), ("AWS_REGION", "r1")];
        let endpoints = [("AWS_ENDPOINT_URL", "h2"), ("AWS_ENDPOINT_URL_S3", "h1")];
        assert_eq!(url("s3://b", &[]), "https://b.s3.us-east-1.amazonaws.com/");
        assert_eq!(
            url("s3://b.c", &regions),
            "https://s3.r1.amazonaws.com/b.c/"
        );
        assert_eq!(
            url("s3://b", &regions[..1]),
            "https://b.s3.r2.amazonaws.com/"
        );
        assert_eq!(url("s3://b", &endpoints), "https://h1/b/");
        assert_eq!(url("s3://b", &endpoints[..1]), "https://h2/b/");
        assert_eq!(
            url("s3://b?endpoint=h&forcePathStyle=0", &endpoints),
            "https://b.h/"
        );
        assert!(url("s3://b?endpoint=127.0.0.1&forcePathStyle=0", &[]).contains("style=true"));
        assert!(url("s3://b", &[("AWS_REGION", "a/b")]).contains("invalid AWS_REGION"));
    }
}
