//! A MinIO server in a temporary directory.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixListener};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusty_s3::Method;
use tempfile::TempDir;

use super::proxy::FaultProxy;
use crate::location::{Location, Place};
use crate::s3::client::{Client, Request};

/// No other server of the tests listens here. One that took MinIO's port would get its requests.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 90);
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The script has its own process group, and kills it when its input is closed. That also happens
/// if the test process dies. A parent-death signal would depend on the thread that started it.
const SCRIPT: &str = r#"exec 3<&0; (read -r line <&3; kill -KILL 0) & exec minio "$@""#;

/// A running MinIO with one empty bucket. It stops on drop, and when the process dies.
pub struct Minio {
    address: SocketAddr,
    child: Child,
    directory: TempDir,
    _reservation: UnixListener,
}

impl Minio {
    /// The bucket that exists at the start.
    pub(crate) const BUCKET: &str = "backups";
    /// The access key ID.
    pub const ACCESS_KEY: &str = "test-user";
    /// The secret access key.
    pub const SECRET_KEY: &str = "test-secret/key+1";

    /// Starts `minio` from the `PATH`. Without it, `tests/run` reports the test as omitted.
    pub fn start() -> Minio {
        let path = std::env::var_os("PATH").unwrap_or_default();
        assert!(
            std::env::split_paths(&path).any(|directory| directory.join("minio").is_file()),
            "this test needs the program minio; `tests/run` installs what it can, and omits the \
             tests that cannot run"
        );
        let mut log = String::new();
        // Another process may take the port before MinIO binds it.
        for _ in 0..3 {
            let mut minio = Minio::spawn(&path);
            if minio.create_bucket() {
                return minio;
            }
            log = fs::read_to_string(minio.directory.path().join("log")).unwrap();
        }
        panic!("MinIO did not start: {log}");
    }

    fn spawn(path: &std::ffi::OsStr) -> Minio {
        let directory = tempfile::tempdir().unwrap();
        let (key, secret) = (Minio::ACCESS_KEY, Minio::SECRET_KEY);
        let text = format!("[default]\naws_access_key_id={key}\naws_secret_access_key={secret}\n");
        fs::write(directory.path().join("credentials"), text).unwrap();
        let log = File::create(directory.path().join("log")).unwrap();
        let (address, reservation) = reserve_port();
        let child = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "sh", "server", "--quiet", "--address"])
            .arg(address.to_string())
            .arg(directory.path().join("data"))
            .env_clear()
            .env("PATH", path)
            .env("HOME", directory.path())
            .envs([("MINIO_ROOT_USER", key), ("MINIO_ROOT_PASSWORD", secret)])
            .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
            // This allows data on the root disk, and avoids preallocating memory.
            .env("MINIO_CI_CD", "on")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        Minio {
            address,
            child,
            directory,
            _reservation: reservation,
        }
    }

    fn client(&self) -> Client {
        let Ok(Location(Place::S3(location))) = self.url("").parse() else {
            panic!("invalid URL {}", self.url(""));
        };
        Client::new(&location, &|_| None, Arc::default()).unwrap()
    }

    fn create_bucket(&mut self) -> bool {
        let (client, start) = (self.client(), Instant::now());
        let empty = [].as_slice().into();
        let request = Request::for_bucket(Method::Put, "").payload(&empty);
        while start.elapsed() < START_TIMEOUT && self.child.try_wait().unwrap().is_none() {
            if TcpStream::connect(self.address).is_ok()
                && client.send_successfully(&request).is_ok()
            {
                return true;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        false
    }

    /// The address of the S3 API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A shared credentials file with the profile `default`.
    pub fn credentials_file(&self) -> PathBuf {
        self.directory.path().join("credentials")
    }

    /// The location of a prefix in the bucket, with the endpoint, region and credentials file.
    pub fn url(&self, prefix: &str) -> String {
        self.url_at(self.address, prefix)
    }

    /// Like [`url`](Self::url), with another endpoint, such as a proxy's address.
    pub fn url_at(&self, endpoint: SocketAddr, prefix: &str) -> String {
        format!(
            "s3://{}/{prefix}?endpoint=http://{endpoint}&region=us-east-1&credentials={}",
            Minio::BUCKET,
            self.credentials_file().display()
        )
    }

    /// Starts a proxy in front of this server.
    pub fn proxy(&self) -> FaultProxy {
        FaultProxy::start(self.address)
    }

    /// A response header of an object. The key is relative to the bucket.
    pub fn header(&self, key: &str, name: &str) -> Option<String> {
        let reply = self.client().send(&Request::new(Method::Head, key));
        reply.unwrap().header(name).map(str::to_owned)
    }

    /// The number of multipart uploads that were neither completed nor aborted.
    pub fn open_uploads(&self) -> usize {
        let request = Request::for_bucket(Method::Get, "").query("uploads", "");
        let body = self.client().send_successfully(&request).unwrap().body;
        String::from_utf8_lossy(&body).matches("<Upload>").count()
    }
}

/// A free port, and a socket that keeps other tests from choosing it before MinIO has bound it.
/// MinIO sets SO_REUSEPORT, so two servers would both start, and share the requests.
fn reserve_port() -> (SocketAddr, UnixListener) {
    loop {
        let address = TcpListener::bind((HOST, 0)).unwrap().local_addr().unwrap();
        let name = net::SocketAddr::from_abstract_name(format!("ringlite-minio-{address}"));
        match UnixListener::bind_addr(&name.unwrap()) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {}
            reservation => return (address, reservation.unwrap()),
        }
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}
