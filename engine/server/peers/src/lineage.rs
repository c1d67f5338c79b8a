//! Asks a node of a managed cluster from which logs that cluster descends. Each hello carries one
//! ancestor; see `docs/FORMAT.md`.

use ringlite_log::Identity;
use ringlite_log::lineage::{ANCESTORS_MAX, Lineage, LogEnd};
use ringlite_os::transport::Transport;
use ringlite_raft::{EntryId, LogIndex, NodeId, Term};

use super::handshake::{Hello, Purpose, Verdict};
use super::seeds::Seed;
use super::{hello, link};

/// The response to a request for an ancestor; `None` for any other hello.
pub fn respond(identity: &Identity, request: &Hello) -> Option<Hello> {
    if (request.purpose, request.target) != (Purpose::Comparison, NodeId(0)) {
        return None;
    }
    let place = usize::try_from(request.home).ok();
    let ancestor = place.and_then(|place| identity.lineage.0.get(place).copied());
    let last = ancestor.map(LogEnd::last).unwrap_or_default();
    let origin = NodeId(ancestor.map_or(0, |it| it.origin));
    Some(Hello {
        verdict: Verdict::Accepted,
        target_incarnation: last.index.0,
        extensions: last.term.0,
        home: ancestor.is_some().into(),
        ..hello(identity, origin, Purpose::Comparison)
    })
}

fn ancestor_in(response: &Hello) -> Option<LogEnd> {
    let last = EntryId {
        term: Term(response.extensions),
        index: LogIndex(response.target_incarnation),
    };
    let exists = response.verdict == Verdict::Accepted && response.home == 1;
    exists.then(|| LogEnd::new(response.target.0, last))
}

/// The lineage of the node at `address`. Returns `None` if the node is unreachable, or not in
/// `cluster`.
pub async fn fetch(
    identity: &Identity,
    address: &str,
    cluster: Option<u128>,
    transport: &Transport,
) -> Option<Lineage> {
    let mut lineage = Lineage::default();
    for position in 0..ANCESTORS_MAX as u32 {
        let request = Hello {
            cluster: 0,
            home: position,
            ..hello(identity, NodeId(0), Purpose::Comparison)
        };
        let (_, response) = link::dial_at(&Seed::at(address), &request, transport)
            .await
            .ok()?;
        if cluster.is_some_and(|cluster| cluster != response.cluster) {
            return None;
        }
        let Some(ancestor) = ancestor_in(&response) else {
            break;
        };
        lineage.0.push(ancestor);
    }
    Some(lineage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_position_gets_its_ancestor() {
        let (term, index) = (Term(3), LogIndex(50));
        let ancestors = [7, 0].map(|origin| LogEnd::new(origin, EntryId { term, index }));
        let mut identity = Identity::new(NodeId(1), 10, Vec::new());
        identity.lineage = Lineage(ancestors.into());
        let at = |home| {
            let request = hello(&identity, NodeId(0), Purpose::Comparison);
            let response = respond(&identity, &Hello { home, ..request }).unwrap();
            ancestor_in(&Hello::decode(&response.encode()).unwrap())
        };
        assert_eq!(
            [0, 1, 2].map(at),
            [Some(ancestors[0]), Some(ancestors[1]), None]
        );
        assert!(respond(&identity, &hello(&identity, NodeId(1), Purpose::Comparison)).is_none());
    }
}
