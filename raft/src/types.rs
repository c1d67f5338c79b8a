//! The ids of disk operations and of reads.

use ringlite_ids::number;

number! {
    /// One disk operation, hard state or log append, in one sequence per [`Raft`](crate::Raft).
    ///
    /// Ids only increase. So the late completion of an append that has since been truncated can
    /// never count for a newer append: it has a smaller id, and the newer one is still outstanding.
    IoId, "io"
}
number! {
    /// The id of a linearizable read request, chosen by the caller. A retry needs a fresh id.
    ReadId, "r"
}
