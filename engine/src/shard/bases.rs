//! Reads the base images of page deltas.

use std::rc::Rc;
use std::time::Instant;

use ringlite_replica::Input;
use ringlite_replica::deltas::{Bases, Reader};

use super::Shard;
use crate::executor;

impl Shard {
    /// Answers at once, unless the disk has to be read.
    pub(super) fn read_bases(self: &Rc<Self>, bases: Bases) {
        let (reader, reach) = (bases.reader, bases.reader.reach());
        let read = self.sql.borrow().base_reader(bases, reach);
        let Reader::ColdFollower {
            leader,
            whole_bytes,
        } = reader
        else {
            return self.answer(Input::BasesRead(read()));
        };
        let shard = Rc::clone(self);
        executor::spawn(async move {
            let started = Instant::now();
            let mut bases = executor::unblock(read).await;
            let transfer_time = shard.peers.transfer_time(leader, whole_bytes);
            bases.is_link_faster = transfer_time < started.elapsed();
            shard.push(Input::BasesRead(bases));
        })
        .detach();
    }
}
