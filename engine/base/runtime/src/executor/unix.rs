//! The differences between Unix sockets and TCP sockets, which share all other code.

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::net::SocketAddrUnix;

/// Whether the socket has an abstract name. Unlike a path, such a name has no permissions.
pub(super) fn is_abstract(socket: BorrowedFd<'_>) -> io::Result<bool> {
    let address = SocketAddrUnix::try_from(rustix::net::getsockname(socket)?);
    Ok(address.is_ok_and(|address| address.abstract_name().is_some()))
}

/// Whether this process has opened the other end of a Unix connection.
pub(super) fn is_from_own_process(socket: BorrowedFd<'_>) -> bool {
    // rustix cannot represent the id 0, which a process in another PID namespace has.
    let mut peer = libc::ucred {
        pid: 0,
        uid: 0,
        gid: 0,
    };
    let mut bytes = size_of_val(&peer) as libc::socklen_t;
    // SAFETY: the descriptor is open, and the kernel writes at most `bytes` bytes to `peer`.
    let status = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            (&raw mut peer).cast(),
            &raw mut bytes,
        )
    };
    status == 0 && u32::try_from(peer.pid) == Ok(std::process::id())
}
