//! The end of a [link](ringlite_protocol::link) that sends requests to a leader. Followers and
//! clients share it.

mod dialer;
mod end;
mod session;
mod socket;

pub use dialer::{LinkDialer, OpenedLink};
pub use end::LinkEnd;
pub use session::{Forwarded, Job, LinkFailure, LinkReply, LinkSession, RunOptions};
pub use socket::{limit_silence, limit_unsent_bytes};
