//! Protection against web pages (cross-site requests, DNS rebinding), and CORS for allowed ones.

use std::net::IpAddr;

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Version};
use ringlite_node::server::http::HttpAccess;
use ringlite_os::tls::host_of;

/// Top-level domains that public DNS does not delegate, so that no attacker can register a name.
const PRIVATE_DOMAINS: [&str; 10] = [
    "localhost",
    "local",
    "internal",
    "test",
    "lan",
    "home",
    "corp",
    "arpa",
    "svc",
    "consul",
];

/// Marks a relayed request that must create no database. Anyone may send it.
pub(super) const NO_CREATE: &str = "x-ringlite-no-create";

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const UNKNOWN_HOST: &str = "the host name of the request is not known to this node: use an \
                            address, or allow the name with --http-allow-host";
const CROSS_ORIGIN: &str = "cross-origin requests are not allowed: see --http-allow-origin. A \
                            reverse proxy must pass on the Host header, with its port";

/// Rejects what a browser sends on behalf of a foreign page, also of one whose host name has been
/// made to resolve to this node. `members` are the nodes' addresses. `is_open`: there are no users.
pub(super) fn check(
    request: &Parts,
    access: &HttpAccess,
    members: &[String],
    is_open: bool,
) -> Result<(), &'static str> {
    let headers = &request.headers;
    let host = text(headers, header::HOST).unwrap_or_default();
    let is_known = |host| is_own(name_of(host), access, members);
    let is_safe = |host| is_known(host) || !is_public(name_of(host));
    let site = text(headers, FETCH_SITE).filter(|site| *site != "none");
    let origin = headers.get(header::ORIGIN);
    let page = match origin {
        Some(origin) => Some(origin.to_str().unwrap_or_default()),
        // Old browsers submit forms without an Origin.
        None if request.method == Method::POST && is_browser(headers) => referring_origin(headers),
        None => None,
    };
    let is_accepted = match (site, page) {
        (_, Some(page)) if is_allowed(page, access) => !is_open || is_safe(host),
        // Without TLS, browsers do not mark the requests with which a page reads from its own host.
        (None, None) => !is_open || is_safe(host),
        // The browser has compared the origins before any proxy could rewrite Host.
        (Some("same-origin"), _) => is_safe(host),
        (None, Some("null")) => return Err(CROSS_ORIGIN),
        (None, Some(page)) if authority(page).eq_ignore_ascii_case(host) => is_known(host),
        (None, Some(page)) if is_proxied(request) && needs_preflight(request) => {
            is_safe(host) && is_safe(authority(page))
        }
        _ => return Err(CROSS_ORIGIN),
    };
    is_accepted.then_some(()).ok_or(UNKNOWN_HOST)
}

/// Whether a request that has passed [`check`] may still be from a foreign page. Without TLS, the
/// GET for an image, a frame or a link has no Origin, and the page can suppress its Referer.
pub(super) fn may_be_foreign(request: &Parts, access: &HttpAccess) -> bool {
    let headers = &request.headers;
    let is_checked = || headers.contains_key(header::ORIGIN) || headers.contains_key(FETCH_SITE);
    if !request.method.is_safe() || is_checked() {
        return false;
    }
    let host = text(headers, header::HOST).unwrap_or_default();
    match referring_origin(headers) {
        Some(page) => !authority(page).eq_ignore_ascii_case(host) && !is_allowed(page, access),
        None => is_browser(headers),
    }
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    str::from_utf8(headers.get(name)?.as_bytes()).ok()
}

/// The host and port of an origin.
fn authority(origin: &str) -> &str {
    origin.split_once("://").map_or(origin, |(_, rest)| rest)
}

fn name_of(host: &str) -> &str {
    match host.strip_suffix(']') {
        Some(address) => address.trim_start_matches('['),
        None => host_of(host).trim_end_matches('.'),
    }
}

fn referring_origin(headers: &HeaderMap) -> Option<&str> {
    let url = text(headers, header::REFERER)?;
    let path = url.match_indices('/').nth(2);
    Some(path.map_or(url, |(start, _)| &url[..start]))
}

/// A page cannot change the User-Agent without a preflight. PowerShell imitates a browser's.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT);
    let agent = String::from_utf8_lossy(agent.map_or(&[], HeaderValue::as_bytes));
    agent.starts_with("Mozilla/") && !agent.contains("PowerShell/")
}

/// Whether a reverse proxy may have rewritten Host. No browser uses HTTP/1.0, but nginx does.
fn is_proxied(request: &Parts) -> bool {
    let mut names = ["forwarded", "via", "x-forwarded-for", "x-real-ip"].into_iter();
    request.version == Version::HTTP_10 || names.any(|name| request.headers.contains_key(name))
}

/// Whether a foreign page could send this only after a CORS preflight, which it would have failed.
fn needs_preflight(request: &Parts) -> bool {
    let kind = text(&request.headers, header::CONTENT_TYPE).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    let kinds = ["application/json", "application/octet-stream"];
    request.method == Method::DELETE || kinds.iter().any(|it| it.eq_ignore_ascii_case(kind))
}

fn is_own(name: &str, access: &HttpAccess, members: &[String]) -> bool {
    let matches = |known: &str| {
        let known = known.trim_end_matches('.');
        let subdomains = known.strip_prefix('*').map(str::as_bytes);
        let end = |bytes: usize| &name.as_bytes()[name.len().saturating_sub(bytes)..];
        name.eq_ignore_ascii_case(known)
            || subdomains.is_some_and(|suffix| end(suffix.len()).eq_ignore_ascii_case(suffix))
    };
    name.parse::<IpAddr>().is_ok()
        || matches("localhost")
        || members.iter().any(|member| matches(host_of(member)))
        || access.hosts.iter().any(|host| matches(host))
}

/// Whether anyone could make this name resolve to any address.
fn is_public(name: &str) -> bool {
    let is_private = |domain: &str| {
        PRIVATE_DOMAINS
            .iter()
            .any(|at| at.eq_ignore_ascii_case(domain))
    };
    name.rsplit_once('.')
        .is_some_and(|(_, domain)| !is_private(domain))
}

fn is_listed(origin: &[u8], access: &HttpAccess) -> bool {
    let mut listed = access.origins.iter().filter(|listed| *listed != "*");
    listed.any(|listed| listed.as_bytes().eq_ignore_ascii_case(origin))
}

fn allows_all(access: &HttpAccess) -> bool {
    access.origins.iter().any(|origin| origin == "*")
}

fn is_allowed(origin: &str, access: &HttpAccess) -> bool {
    allows_all(access) || is_listed(origin.as_bytes(), access)
}

/// Adds the CORS headers to the response to a request from `origin`.
pub(super) fn add_cors_headers(
    response: &mut HeaderMap,
    origin: Option<HeaderValue>,
    access: &HttpAccess,
) {
    const METHODS: HeaderValue = HeaderValue::from_static("OPTIONS, GET, POST, DELETE");
    const HEADERS: HeaderValue = HeaderValue::from_static(
        "Content-Type, Authorization, Content-Encoding, Idempotency-Key, Last-Event-ID",
    );
    let fixed = HeaderValue::from_static;
    // rqlite sends these two with every response.
    response.insert(header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
    response.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HEADERS);
    // A forwarded response has the leader's, whose settings may differ.
    response.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    response.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
    let Some(first) = access.origins.first() else {
        return;
    };
    response.insert(header::VARY, fixed("Origin"));
    let origin = origin.or_else(|| HeaderValue::from_str(first).ok());
    let allowed = match origin.filter(|origin| is_listed(origin.as_bytes(), access)) {
        Some(origin) => {
            response.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, fixed("true"));
            origin
        }
        None if allows_all(access) => fixed("*"),
        None => return,
    };
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
    let exposed =
        fixed("X-Rqlite-Version, X-Rqlite-Served-By, X-Ringlite-Position, X-Ringlite-Error");
    response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    response.insert(header::ACCESS_CONTROL_MAX_AGE, fixed("600"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_and_allowed_hosts_and_origins_pass() {
        let members = ["db1.example:9001".to_owned()];
        let access = HttpAccess {
            hosts: vec!["db.example.".into(), "*.pods.example".into()],
            origins: vec!["https://app.example".into()],
            ..HttpAccess::default()
        };
        for (host, origin, site, expected) in [
            ("db1.example:9001", None, None, true),
            ("ringlite", None, None, true),
            ("ringlite.default.svc.cluster.local:9001", None, None, true),
            ("ringlite.shop.svc:9001", None, None, true),
            ("ringlite.service.Consul.", None, None, true),
            ("DB.example", None, None, true),
            ("a.pods.example:1", None, None, true),
            ("apods.example:1", None, None, false),
            ("svc.example", None, None, false),
            ("evil.example:9001", None, None, false),
            ("db1.example:1", Some("http://db1.example:1"), None, true),
            ("[::1]", Some("http://[::1]"), Some("same-origin"), true),
            (
                "db1.example",
                Some("https://app.example"),
                Some("cross-site"),
                true,
            ),
            ("db1.example", Some("http://app.example"), None, false),
            ("db1.example:9001", Some("http://evil.example"), None, false),
            ("db1.example:9001", Some("null"), None, false),
            ("db1.example:9001", None, Some("cross-site"), false),
            ("localhost:9001", None, Some("none"), true),
            // The attacker's name resolves to this node.
            ("evil.example:9001", None, Some("same-origin"), false),
            ("evil.example:1", Some("http://evil.example:1"), None, false),
        ] {
            let (mut request, ()) = hyper::Request::new(()).into_parts();
            for (name, value) in [
                ("host", Some(host)),
                ("origin", origin),
                ("sec-fetch-site", site),
            ] {
                if let Some(value) = value {
                    request
                        .headers
                        .insert(name, HeaderValue::from_static(value));
                }
            }
            let checked = check(&request, &access, &members, true);
            assert_eq!(checked.is_ok(), expected, "{host} {origin:?} {site:?}");
        }
    }

    /// `head` is a method, a version and headers, separated by `|`.
    fn request(head: &str) -> Parts {
        let mut fields = head.split('|');
        let request = hyper::Request::builder().method(fields.next().unwrap());
        let request = request.version(match fields.next() {
            Some("1.0") => Version::HTTP_10,
            _ => Version::HTTP_11,
        });
        let headers = fields.map(|field| field.split_once(": ").unwrap());
        let request = headers.fold(request, |it, (name, value)| it.header(name, value));
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn behind_a_proxy_that_rewrites_the_host_only_the_same_origin_passes() {
        const JSON: &str = "content-type: application/json; charset=utf-8";
        const PLAIN: &str = "content-type: text/plain; application/json";
        let access = HttpAccess {
            hosts: vec!["db.example".into()],
            ..HttpAccess::default()
        };
        for (version, origin, other, expected) in [
            (
                "1.1",
                "https://a.example",
                "sec-fetch-site: same-origin",
                Ok(()),
            ),
            (
                "1.0",
                "https://a.example",
                "sec-fetch-site: same-site",
                Err(CROSS_ORIGIN),
            ),
            ("1.0", "http://db.internal:8080", JSON, Ok(())),
            ("1.0", "http://db.example", JSON, Ok(())),
            ("1.0", "http://evil.example", JSON, Err(UNKNOWN_HOST)),
            ("1.0", "http://db.internal", PLAIN, Err(CROSS_ORIGIN)),
            ("1.0", "null", JSON, Err(CROSS_ORIGIN)),
            ("1.1", "http://db.internal", JSON, Err(CROSS_ORIGIN)),
        ] {
            for host in ["127.0.0.1:9001", "upstream"] {
                let head = format!("POST|{version}|host: {host}|origin: {origin}|{other}");
                let checked = check(&request(&head), &access, &[], true);
                assert_eq!(checked, expected, "{head}");
            }
        }
    }

    #[test]
    fn a_request_without_an_origin_is_judged_by_its_referer_and_user_agent() {
        let access = HttpAccess::default();
        for (headers, expected) in [
            ("user-agent: curl/8", false),
            (
                "user-agent: Mozilla/5.0 (Windows NT) WindowsPowerShell/5.1",
                false,
            ),
            ("user-agent: Mozilla/5.0", true),
            ("user-agent: Mozilla/5.0|sec-fetch-site: none", false),
            (
                "user-agent: Mozilla/5.0|referer: http://db:1/console/",
                false,
            ),
            ("referer: http://db:2/", true),
            ("referer: http://evil.example/http://db:1/", true),
        ] {
            let get = request(&format!("GET|1.1|host: db:1|{headers}"));
            assert_eq!(may_be_foreign(&get, &access), expected, "{headers}");
        }
        let form = request("POST|1.1|host: db:1|user-agent: Mozilla/5.0|referer: http://evil/");
        assert_eq!(check(&form, &access, &[], true), Err(CROSS_ORIGIN));
    }
}
