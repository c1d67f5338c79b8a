//! Litestream restores unencrypted backups.

use ringlite_object_store::testing::Minio;

use super::*;

fn restores_identical_databases(site: &Site, url_of: impl Fn(&str) -> String) {
    let options = [
        "--backup-coarse-interval",
        "2s",
        "--backup-full-interval",
        "4s",
    ];
    let nodes = site.start("nodes", 1, &options);
    let litestream = |database: &str, at: Option<Moment>| {
        let file = site.path("litestream.db");
        let _ = std::fs::remove_file(&file);
        let mut command = Command::new("litestream");
        command.args(["restore", "-o", text(&file)]);
        command.args(
            at.iter()
                .flat_map(|at| ["-timestamp".to_owned(), at.to_string()]),
        );
        command.arg(url_of(
            site.ranges(database)[0]["location"].as_str().unwrap(),
        ));
        command.env("AWS_ACCESS_KEY_ID", Minio::ACCESS_KEY);
        command.env("AWS_SECRET_ACCESS_KEY", Minio::SECRET_KEY);
        // Litestream rejects it, and the server has no TLS.
        command.env_remove("AWS_CA_BUNDLE");
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        process::run(&mut command, b"", LIMIT).succeeded();
        let own = std::fs::read(site.restore(database, at).unwrap()).unwrap();
        assert!(std::fs::read(file).unwrap() == own, "{database} at {at:?}");
    };
    let mut moments = Vec::new();
    for statements in [
        &fill(200),
        "UPDATE t SET data = zeroblob(3900) WHERE id % 7 = 0",
        "DELETE FROM t WHERE id > 20; VACUUM",
        "INSERT INTO t (data) SELECT randomblob(9000) FROM t",
        "CREATE INDEX by_flag ON t (flag)",
    ] {
        moments.push(write(&nodes, "main.db", statements));
        litestream("main.db", None);
    }
    site.assert_current(&nodes, "main.db");
    litestream("main.db", Some(moments[1]));

    nodes.leader().create_database("wide.db", 65_536).unwrap();
    write(&nodes, "wide.db", &fill(40));
    litestream("wide.db", None);
}

#[test]
fn from_a_directory() {
    restores_identical_databases(&Site::new(), |path| format!("file://{path}"));
}

#[test]
fn from_a_bucket() {
    let minio = Minio::start();
    let server = format!("endpoint=http://{}&region=us-east-1", minio.address());
    let url_of = |location: &str| format!("{}?{server}", location.split('?').next().unwrap());
    restores_identical_databases(&Site::at(minio.url("prefix")), url_of);
}
