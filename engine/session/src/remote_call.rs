//! A request on its way to another node.

use ringlite_replica::request::{RequestId, Work, WriteTag};

/// One attempt of a request.
pub(crate) struct RemoteCall<'a> {
    pub(crate) id: RequestId,
    pub(crate) work: &'a Work,
    pub(crate) tag: Option<WriteTag>,
    /// Whether only a leader that understands the tag may get the request.
    pub(crate) needs_tag: bool,
}
