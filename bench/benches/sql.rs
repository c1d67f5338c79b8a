//! What a one-row INSERT costs on the shard's core: to its end on the thread, in a coroutine that
//! could leave the core, and where many sessions write in turn.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use criterion::{Bencher, Criterion, Throughput, criterion_group, criterion_main};
use ringlite::Value;
use ringlite::internals::sql::{Sql, Started};
use ringlite_raft::LogIndex;
use ringlite_replica::request::{MayWrite, Outcome, Ran};
use ringlite_types::{DatabaseId, RequestId, SessionId, SessionOptions, Source, StatementId, Work};
use ringlite_vfs::PageSize;
use tempfile::TempDir;

/// The in-memory WAL is not emptied here, so that after so many runs a fresh database takes over.
const RUNS_MAX: u64 = 10_000;
/// As many as the goals speak of.
const SESSIONS: u64 = 64;

/// How a run is let go.
#[derive(Clone, Copy)]
enum How {
    ToItsEnd,
    Started,
}

struct Fixture {
    sql: Sql,
    sessions: u64,
    _directory: TempDir,
}

impl Fixture {
    fn new(sessions: u64) -> Self {
        let directory = TempDir::new().expect("a temporary directory can be made");
        let path: PathBuf = directory.path().into();
        let mut sql = Sql::new(path.clone(), path).expect("SQLite");
        sql.set_writable(true);
        let database = DatabaseId(LogIndex(1));
        sql.create_database(database, "bench.db", PageSize::DEFAULT)
            .expect("the database can be made");
        let mut fixture = Self {
            sql,
            sessions,
            _directory: directory,
        };
        for session in 0..sessions {
            let options = SessionOptions::default();
            fixture.run(session, How::ToItsEnd, Work::Connect { database, options });
            let create =
                "CREATE TABLE IF NOT EXISTS item (id INTEGER PRIMARY KEY, body BLOB NOT NULL)";
            let create = Work::Execute(Source::text(create, Vec::new()));
            fixture.run(session, How::ToItsEnd, create);
            let prepare = Work::Prepare {
                sql: "INSERT INTO item (body) VALUES (?1)".into(),
                allow_tail: false,
            };
            fixture.run(session, How::ToItsEnd, prepare);
        }
        fixture
    }

    fn run(&mut self, session: u64, how: How, work: Work) -> Ran {
        let request = RequestId {
            session: SessionId(session),
            serial: 1,
        };
        let ran = match how {
            How::ToItsEnd => self.sql.run(request, work, MayWrite::OnEventLoop),
            How::Started => match self.sql.start(request, work, MayWrite::OnEventLoop) {
                Started::Ran(ran) => ran,
                Started::Left { .. } => panic!("one row takes no millisecond"),
            },
        };
        assert!(matches!(ran.outcome, Outcome::Reply(_)), "{ran:?}");
        ran
    }

    /// The insert number `number`, of the session whose turn it is.
    fn insert(&mut self, number: u64, how: How) -> Ran {
        self.run(
            number % self.sessions,
            how,
            Work::Execute(Source::Prepared {
                statement: StatementId(0),
                parameters: vec![Value::Blob(vec![0xa5; 100])],
            }),
        )
    }
}

fn inserts(bencher: &mut Bencher, sessions: u64, how: How) {
    bencher.iter_custom(|iterations| {
        let mut took = Duration::ZERO;
        let mut left = iterations;
        while left > 0 {
            let mut fixture = Fixture::new(sessions);
            let runs = left.min(RUNS_MAX);
            let begun = Instant::now();
            for number in 0..runs {
                let ran = fixture.insert(number, how);
                assert!(!ran.captures.is_empty());
            }
            took += begun.elapsed();
            left -= runs;
        }
        took
    });
}

fn sql(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("sql");
    group.throughput(Throughput::Elements(1));
    group.bench_function("insert, to its end", |bencher| {
        inserts(bencher, 1, How::ToItsEnd);
    });
    group.bench_function("insert, may leave", |bencher| {
        inserts(bencher, 1, How::Started);
    });
    group.bench_function("insert, sessions in turn", |bencher| {
        inserts(bencher, SESSIONS, How::ToItsEnd);
    });
    group.finish();
}

criterion_group!(benches, sql);
criterion_main!(benches);
