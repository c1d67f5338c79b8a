//! Requests of browsers that do not name their origin, and those behind a reverse proxy.

use super::{ask, ask_with, exchange, leader_and_follower, one_node, three_nodes};

#[test]
fn a_get_that_may_be_from_a_foreign_page_creates_no_database_through_any_node() {
    let (_directory, nodes) = three_nodes();
    let (_, follower) = leader_and_follower(&nodes);
    let query = "/db/query?q=SELECT+1&database=";
    assert_eq!(
        ask(&follower, "GET", &format!("{query}own"), "").status,
        200
    );
    for headers in [
        "User-Agent: Mozilla/5.0\r\n",
        "Referer: http://a.example/\r\n",
    ] {
        for address in nodes.addresses() {
            let get = |path: String| ask_with(&address, "GET", &path, headers, "").status;
            assert_eq!(get(format!("{query}own")), 200);
            for path in [
                query,
                "/db/backup?fmt=sql&database=",
                "/db/changes?database=",
            ] {
                assert_eq!(get(format!("{path}foreign")), 404, "{path}");
            }
        }
    }
    assert_eq!(
        nodes.leader().node_status().unwrap().first.databases,
        ["own"]
    );

    let leader = ask(&follower, "GET", "/leader", "").json();
    assert!(leader["time"].as_f64().unwrap() > 0.0, "{leader}");
    assert!(
        leader["time_s"].as_str().unwrap().ends_with('s'),
        "{leader}"
    );
}

#[test]
fn a_same_origin_post_passes_a_proxy_that_rewrites_the_host() {
    let (_directory, _nodes, address) = one_node();
    for (headers, status) in [
        (
            "Origin: https://db.example\r\nSec-Fetch-Site: same-origin",
            200,
        ),
        (
            "Origin: https://a.example\r\nSec-Fetch-Site: cross-site",
            403,
        ),
        (
            "Origin: http://db.internal\r\nContent-Type: application/json",
            200,
        ),
        ("Origin: http://a.internal\r\nContent-Type: text/plain", 403),
    ] {
        // As nginx sends it by default.
        let request = format!(
            "POST /db/request HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n\
             Content-Length: 12\r\n\r\n[\"SELECT 1\"]"
        );
        let answers = exchange(&address, request.as_bytes());
        assert_eq!(answers[0].status, status, "{headers}");
    }
}
