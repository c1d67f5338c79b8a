//! The destination of the backup.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use ringlite_object_store::testing::{FaultProxy, Minio};

use super::{TIMEOUT, create_directory};
use crate::process;
use crate::proxy::Proxy;
use crate::small_disk::SmallDisk;
use crate::soak::journal::Time;
use crate::soak::plan::Setup;

const DIRECTORY: &str = "ringlite";
const DISK_BYTES: usize = 256 << 20;

pub(crate) struct Store {
    /// For the nodes.
    pub(crate) url: String,
    /// For the checks. It bypasses the faults.
    pub(crate) direct_url: String,
    pub(crate) key: Option<PathBuf>,
    pub(crate) kind: Kind,
    pub(crate) samples: Samples,
}

pub(crate) enum Kind {
    /// A disk, which the nodes have mounted as a share.
    Directory {
        share: SmallDisk,
        disk: SmallDisk,
    },
    S3 {
        proxy: FaultProxy,
        _server: Minio,
    },
}

impl Store {
    /// A server listens on `host`.
    pub(super) fn new(setup: &Setup, program: &Path, directory: &Path, host: &str) -> Self {
        let key = setup.encrypted.then(|| directory.join("backup.key"));
        if let Some(key) = &key {
            let mut command = Command::new(program);
            process::run(command.args(["archive", "keygen"]).arg(key), b"", TIMEOUT).succeeded();
        }
        let (url, direct_url, kind) = if setup.s3 {
            let _server = Minio::start();
            let proxy = _server.proxy();
            let public = Proxy::on(host, &proxy.address().to_string()).address;
            let url = _server.url_at(public.parse().unwrap(), DIRECTORY);
            (url, _server.url(DIRECTORY), Kind::S3 { proxy, _server })
        } else {
            let disk = SmallDisk::mount(create_directory(directory, "store"), DISK_BYTES);
            let share = disk.bind(create_directory(directory, "share"), false);
            let url = |at: &SmallDisk| at.path().join(DIRECTORY).display().to_string();
            (url(&share), url(&disk), Kind::Directory { share, disk })
        };
        Self {
            url,
            direct_url,
            key,
            kind,
            samples: Samples::default(),
        }
    }

    pub(crate) fn disk(&self) -> Option<&SmallDisk> {
        match &self.kind {
            Kind::Directory { disk, .. } => Some(disk),
            Kind::S3 { .. } => None,
        }
    }
}

/// At this time, a restore of the latest state had a ledger of this length.
#[derive(Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) database: &'static str,
    pub(crate) time: Time,
    pub(crate) length: u64,
}

#[derive(Default)]
pub(crate) struct Samples(Mutex<Vec<Sample>>);

impl Samples {
    pub(crate) fn add(&self, sample: Sample) {
        self.0.lock().unwrap().push(sample);
    }

    pub(crate) fn of(&self, database: &str) -> Vec<Sample> {
        let samples = self.0.lock().unwrap();
        Vec::from_iter(samples.iter().filter(|it| it.database == database).copied())
    }

    pub(crate) fn newest_length(&self, database: &str) -> u64 {
        self.of(database).last().map_or(0, |sample| sample.length)
    }
}
