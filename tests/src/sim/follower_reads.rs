//! Reads that arrive at any node: it catches up and reads its own copy, or forwards the read.

use ringlite::Result;
use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{Reply, RequestId, SessionOptions};

use super::cluster::Cluster;
use super::tally::Kind;
use super::threads::{read, text_of};

/// A read that waits for a node to catch up.
pub(super) struct FollowerRead {
    at: usize,
    database: String,
    /// Where it is forwarded to: the node with its client's session.
    home: usize,
    options: SessionOptions,
    request: Request,
}

impl Cluster {
    /// Takes some of a client's reads to another node. Gives other requests back.
    pub(super) fn read_elsewhere(
        &mut self,
        client: usize,
        id: RequestId,
        request: Request,
    ) -> Option<Request> {
        let client = &self.clients[client];
        let is_read = text_of(&request).is_some_and(|text| text.starts_with("SELECT"));
        let Some(database) = client.database_alone().filter(|_| is_read) else {
            return Some(request);
        };
        let at = self.random.below(self.nodes.len() as u64) as usize;
        let goes_there = at != client.node && self.random.per_mille(700);
        let Some(process) = self.nodes[at].process.as_mut().filter(|_| goes_there) else {
            return Some(request);
        };
        assert!(process.pending.insert(id));
        process.inbox.push_back(Input::Request {
            id,
            options: SessionOptions::default(),
            request: Request::CatchUp { index: None },
        });
        let read = FollowerRead {
            at,
            database: database.to_owned(),
            home: client.node,
            options: client.options(),
            request,
        };
        self.follower_reads.insert(id, read);
        None
    }

    /// Takes a reply of any node. Returns what the client gets, unless its read is forwarded.
    pub(super) fn finish_follower_read(
        &mut self,
        id: RequestId,
        reply: Result<Reply>,
    ) -> Option<Result<Reply>> {
        let Some(waiting) = self.follower_reads.remove(&id) else {
            return Some(reply);
        };
        let process = self.nodes[waiting.at].running();
        let replica = process.replica();
        let is_current = reply.is_ok() && replica.check_whole(&waiting.database).is_ok();
        let database = replica
            .find_database(&waiting.database)
            .filter(|_| is_current);
        let text = text_of(&waiting.request)?;
        if let Some(rows) = database.and_then(|id| read(&process.databases, id, text)) {
            self.tally.count(Kind::FollowerRead);
            return Some(Ok(Reply::Rows(rows)));
        }
        self.tally.count(Kind::FollowerReadForwarded);
        let is_awaited = self.clients.iter().any(|client| client.waits_for(id));
        let home = self.nodes[waiting.home]
            .process
            .as_mut()
            .filter(|_| is_awaited)?;
        assert!(home.pending.insert(id));
        home.inbox.push_back(Input::Request {
            id,
            options: waiting.options,
            request: waiting.request,
        });
        None
    }
}
