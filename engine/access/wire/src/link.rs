//! The end of a [link](ringlite_protocol::link) that sends requests to a leader. Followers and
//! asynchronous clients share it.

mod dialer;
mod end;
mod session;
mod socket;

pub use dialer::{LinkDialer, OpenedLink};
pub use end::LinkEnd;
pub use session::{Forwarded, LinkFailure, LinkReply, LinkSession, RunOptions};
pub use socket::configure_socket;
