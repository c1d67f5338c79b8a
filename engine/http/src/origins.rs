//! Protection against web pages (cross-site requests, DNS rebinding), and CORS for allowed ones.

use std::net::IpAddr;

use hyper::header::{self, HeaderMap, HeaderValue};
use ringlite_node::server::http::HttpAccess;
use ringlite_node::tls::host_of;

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

/// Rejects what a browser sends on behalf of a foreign page, also of one whose host name has been
/// made to resolve to this node. `members` are the nodes' addresses. `is_open`: there are no users.
pub(super) fn check(
    headers: &HeaderMap,
    access: &HttpAccess,
    members: &[String],
    is_open: bool,
) -> Result<(), &'static str> {
    const UNKNOWN_HOST: &str = "the host name of the request is not known to this node: use an \
                                address, or allow the name with --http-allow-host";
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let host = text("host").unwrap_or_default();
    let name = match host.strip_suffix(']') {
        Some(address) => address.trim_start_matches('['),
        None => host_of(host).trim_end_matches('.'),
    };
    let origin = headers.get(header::ORIGIN);
    let site = text("sec-fetch-site").filter(|site| *site != "none");
    if origin.is_none() && site.is_none() || origin.is_some_and(|at| is_allowed(at, access)) {
        // Without TLS, browsers do not mark the requests with which a page reads from its own host.
        return match is_open && is_public(name) && !is_own(name, access, members) {
            true => Err(UNKNOWN_HOST),
            false => Ok(()),
        };
    }
    let page = text("origin").and_then(|origin| origin.split_once("://"));
    let is_same = origin.is_none() || page.is_some_and(|(_, page)| page.eq_ignore_ascii_case(host));
    if !is_same || site.is_some_and(|site| site != "same-origin") {
        return Err("cross-origin requests are not allowed: see --http-allow-origin");
    }
    match is_own(name, access, members) {
        true => Ok(()),
        false => Err(UNKNOWN_HOST),
    }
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

fn is_listed(origin: &HeaderValue, access: &HttpAccess) -> bool {
    let mut listed = access.origins.iter().filter(|listed| *listed != "*");
    listed.any(|listed| listed.as_bytes().eq_ignore_ascii_case(origin.as_bytes()))
}

fn allows_all(access: &HttpAccess) -> bool {
    access.origins.iter().any(|origin| origin == "*")
}

fn is_allowed(origin: &HeaderValue, access: &HttpAccess) -> bool {
    allows_all(access) || is_listed(origin, access)
}

/// Adds the CORS headers to the response to a request from `origin`.
pub(super) fn add_cors_headers(
    response: &mut HeaderMap,
    origin: Option<HeaderValue>,
    access: &HttpAccess,
) {
    let fixed = HeaderValue::from_static;
    // rqlite sends these two with every response.
    response.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        fixed("OPTIONS, GET, POST, DELETE"),
    );
    let allowed =
        fixed("Content-Type, Authorization, Content-Encoding, Idempotency-Key, Last-Event-ID");
    response.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    // A forwarded response has the leader's, whose settings may differ.
    response.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    response.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
    let Some(first) = access.origins.first() else {
        return;
    };
    response.insert(header::VARY, fixed("Origin"));
    let origin = origin.or_else(|| HeaderValue::from_str(first).ok());
    let allowed = match origin.filter(|origin| is_listed(origin, access)) {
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
            let mut headers = HeaderMap::new();
            for (name, value) in [
                ("host", Some(host)),
                ("origin", origin),
                ("sec-fetch-site", site),
            ] {
                if let Some(value) = value {
                    headers.insert(name, HeaderValue::from_static(value));
                }
            }
            let checked = check(&headers, &access, &members, true);
            assert_eq!(checked.is_ok(), expected, "{host} {origin:?} {site:?}");
        }
    }
}
