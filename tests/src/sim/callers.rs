//! Callers that run transactions through the real client machine. They pipeline and drop calls and
//! let transactions idle, while links break and operators cancel and revoke.

mod caller;
mod link;
mod program;

use caller::{Caller, World};
use program::{ALL_ROWS, DATABASE, SCHEMA};
use ringlite::{Result, Value};
use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{Reply, RequestId, TransactionState, Work};

use super::clock::TICK;
use super::cluster::Cluster;
use super::invariants::atomic_transactions;
use super::operation::{query, rows_of, text};
use super::random::Random;
use super::settings::{Mode, Settings};
use super::tally::{Kind, Tally};

/// The sessions of these callers.
pub(super) const SESSIONS: std::ops::Range<u64> = 1 << 30..1 << 31;

const CALLERS: usize = 3;

pub(super) struct Callers {
    all: Vec<Caller>,
    world: World,
    /// The caller of each session, from the first.
    owners: Vec<usize>,
}

impl Callers {
    pub(super) fn new(seed: u64, settings: &Settings) -> Self {
        // Independent of the cluster's generator, so that it does not shift the other draws.
        let mut random = Random::new(seed.rotate_left(32) ^ 1);
        let is_on = settings.mode == Mode::Recoverable && settings.scheme.is_none();
        let callers = (0..CALLERS * usize::from(is_on)).map(|at| Caller::new(at, &mut random));
        Self {
            all: callers.collect(),
            world: World {
                random,
                tally: Tally::default(),
                now: 0,
                leader: None,
                idle_timeout_units: settings.write_idle_ticks * TICK,
                sessions: SESSIONS.start,
                ids: 0,
                rounds: Vec::new(),
                closing: Vec::new(),
            },
            owners: Vec::new(),
        }
    }

    pub(super) fn tally(&self) -> &Tally {
        &self.world.tally
    }

    pub(super) fn answered(
        &mut self,
        id: RequestId,
        reply: Result<Reply>,
        state: TransactionState,
    ) {
        let World { now, random, .. } = &mut self.world;
        let owner = self.owners[(id.session.0 - SESSIONS.start - 1) as usize];
        (self.all[owner].replies).send((id, reply, state), *now, random);
    }

    /// The process of a node has ended, and with it its links.
    pub(super) fn lose(&mut self, node: usize) {
        for caller in &mut self.all {
            if caller.link.as_ref().is_some_and(|link| link.node == node) {
                caller.break_link(&mut self.world);
            }
        }
        self.world.closing.retain(|link| link.node != node);
    }
}

impl Cluster {
    pub(super) fn create_ledger(&mut self) {
        if !self.callers.all.is_empty() {
            self.ask_until_answered(DATABASE, &Request::Sql(Work::Execute(text(SCHEMA))));
        }
    }

    /// One unit of time for these callers. They leave when the storm ends.
    pub(super) fn step_callers(&mut self) {
        let leader = self.leader();
        let leader = leader.map(|at| (at, self.nodes[at].running().replica().log_position()));
        let Callers {
            all: callers,
            world,
            owners,
        } = &mut self.callers;
        (world.now, world.leader) = (self.now, leader);
        for (number, caller) in callers.iter_mut().enumerate() {
            if !self.is_stormy || world.random.per_mille(4) {
                caller.break_link(world);
                continue;
            }
            if world.random.per_mille(3) {
                caller.interrupt(world);
            }
            caller.step(world);
            owners.resize((world.sessions - SESSIONS.start) as usize, number);
            if let Some(link) = &caller.link
                && let Some(process) = &mut self.nodes[link.node].process
            {
                let session = link.session;
                let (kind, input) = match world.random.below(100) {
                    0 => (Kind::Cancellation, Input::HolderCancelled { session }),
                    1 => (Kind::Revocation, Input::PermissionsRevoked { session }),
                    _ => continue,
                };
                world.tally.count(kind);
                process.inbox.push_back(input);
            }
        }
        let current = callers.iter_mut().filter_map(|caller| caller.link.as_mut());
        for link in current.chain(&mut world.closing) {
            let process = self.nodes[link.node].running();
            while let Some(input) = link.to_leader.receive(self.now) {
                if let Input::Request { id, .. } = &input {
                    process.pending.insert(*id);
                }
                process.inbox.push_back(input);
            }
        }
        world.closing.retain(|link| !link.to_leader.is_empty());
    }

    pub(super) fn check_ledger(&mut self) {
        if self.callers.all.is_empty() {
            return;
        }
        self.settle("the end of the callers' links", |cluster| {
            cluster.callers.world.closing.is_empty()
        });
        let rows = rows_of(self.ask_until_answered(DATABASE, &query(ALL_ROWS))).rows;
        let id_of = |row: &Vec<Value>| match row[..] {
            [Value::Integer(id)] => id,
            _ => panic!("an id was expected: {row:?}"),
        };
        let ids = Vec::from_iter(rows.iter().map(id_of));
        atomic_transactions::check(&self.callers.world.rounds, &ids);
    }
}
