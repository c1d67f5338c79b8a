//! Saves a shard's manifest, and compacts the log as far as the saved manifest allows.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use ringlite_entries::writes::SavedWrites;
use ringlite_entries::{DatabaseFile, SnapshotHead};
use ringlite_log::{Log, LogStart, LogWriter, Manifest, ManifestFile};
use ringlite_raft::{Configuration, LogIndex};
use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_sql::Sql;
use ringlite_types::DatabaseId;

use super::halt::Halt;
use super::replica_handle::ReplicaHandle;

pub(super) struct ManifestStore {
    /// `None` while a manifest is being saved.
    file: RefCell<Option<ManifestFile>>,
    /// The databases that were opened or removed since the last manifest. Their files and directory
    /// entries are synced before the next one is saved.
    unsynced: RefCell<Vec<DatabaseId>>,
    /// The start of the log according to the last saved manifest.
    log_start: Cell<LogStart>,
    /// Whether that manifest lists an incomplete file.
    lists_incomplete_file: Cell<bool>,
    log: Rc<Log>,
    replica: ReplicaHandle,
    halt: Halt,
}

impl ManifestStore {
    pub(super) fn new(
        file: ManifestFile,
        log: &Rc<Log>,
        replica: &ReplicaHandle,
        halt: &Halt,
    ) -> Rc<Self> {
        Rc::new(Self {
            file: RefCell::new(Some(file)),
            unsynced: RefCell::default(),
            log_start: Cell::new(log.start()),
            lists_incomplete_file: Cell::new(replica.with(Replica::has_incomplete_file)),
            log: Rc::clone(log),
            replica: replica.clone(),
            halt: halt.clone(),
        })
    }

    pub(super) fn lists_incomplete_file(&self) -> bool {
        self.lists_incomplete_file.get()
    }

    pub(super) fn sync_before_next_save(&self, database: DatabaseId) {
        self.unsynced.borrow_mut().push(database);
    }

    /// Saves a manifest in the background, and then notifies the replica.
    pub(super) fn save(
        self: &Rc<Self>,
        sql: &Sql,
        (base, owed): (LogIndex, LogIndex),
        configuration: Configuration,
        databases: Arc<Vec<DatabaseFile>>,
        writes: SavedWrites,
    ) {
        if self.halt.is_raised() {
            // The manifest might name the file whose failure has halted the shard.
            return;
        }
        let log = self.log.start_after(base);
        let manifest = Manifest {
            log: log.unwrap_or(self.log_start.get()),
            owed,
            installs: false,
            configuration,
            databases: Vec::new(),
            writes,
        };
        let file = self.take_file();
        let unsynced = self.unsynced.take();
        let sync = (!unsynced.is_empty()).then(|| sql.file_syncer(&unsynced));
        let store = Rc::clone(self);
        executor::spawn(async move {
            if let Some(sync) = sync
                && let Err(error) = executor::unblock_write(sync).await
            {
                return store.halt.database_failed(&error);
            }
            if store.write(file, &manifest, databases).await {
                store.replica.push(Input::ManifestSaved);
            }
        })
        .detach();
    }

    /// Replaces the log and the manifest with those of a snapshot. `replace_databases` is called
    /// once the manifest durably records that a snapshot is being installed.
    pub(super) async fn install_snapshot(
        &self,
        head: SnapshotHead,
        writer: &LogWriter,
        keeps_log: bool,
        replace_databases: impl FnOnce(&Manifest) -> Result<(), Box<dyn std::error::Error>>,
    ) {
        let file = self.take_file();
        let targets = head.databases.iter().map(|database| database.target);
        let manifest = Manifest {
            // The start of the log is known once its first segment exists.
            log: LogStart::default(),
            owed: targets.max().unwrap_or(LogIndex::ZERO),
            installs: true,
            configuration: head.configuration,
            databases: head.databases,
            writes: head.writes,
        };
        let (file, mut manifest) = writer
            .replace_log(head.base, file, manifest, keeps_log)
            .await;
        self.log_start.set(manifest.log);
        if let Err(error) = replace_databases(&manifest) {
            return self
                .halt
                .raise(format!("cannot install a snapshot: {error}"));
        }
        manifest.installs = false;
        let databases = Arc::new(std::mem::take(&mut manifest.databases));
        if self.write(file, &manifest, databases).await {
            info!("a snapshot up to {} was installed", head.base.index);
            self.replica.push(Input::SnapshotInstalled);
        }
    }

    pub(super) fn compact_log(&self, up_to: LogIndex) {
        let start = self.log_start.get();
        assert!(
            up_to <= start.base.index,
            "the manifest is saved before the log is compacted"
        );
        self.log.compact(start);
    }

    fn take_file(&self) -> ManifestFile {
        let Some(file) = self.file.take() else {
            unreachable!("the replica saves one manifest at a time");
        };
        file
    }

    /// Returns whether the manifest is durable. A failure halts the shard.
    async fn write(
        &self,
        mut file: ManifestFile,
        manifest: &Manifest,
        databases: Arc<Vec<DatabaseFile>>,
    ) -> bool {
        let lists_incomplete_file = databases.iter().any(|it| it.is_incomplete);
        if let Err(error) = file.save_with(manifest, databases).await {
            self.halt
                .raise(format!("cannot save the manifest: {error}"));
            return false;
        }
        self.file.replace(Some(file));
        self.lists_incomplete_file.set(lists_incomplete_file);
        self.log_start.set(manifest.log);
        true
    }
}
