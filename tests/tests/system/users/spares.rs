//! A spare has no log, and takes the users from the leader.

use std::process::Command;
use std::time::Duration;

use ringlite_protocol::Role;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::process;
use serde_json::json;

use super::Guarded;

#[test]
fn a_spare_follows_the_changes_of_users_also_around_a_promotion() {
    let mut guarded = Guarded::start(1, &[], &["--voters", "1", "--standbys", "0"]);
    guarded.nodes.join();
    guarded.nodes.wait_for_roles([1, 0, 1]);
    let spare = &guarded.nodes.addresses()[1];
    let wait_for = |user: &str, status: &str| {
        wait_until(&format!("status {status} for {user}"), || {
            let mut curl = Command::new("curl");
            curl.current_dir(guarded.path())
                .args(["--silent", "--noproxy", "*", "--write-out", "%{http_code}"])
                .args(["--cacert", "ca.pem", "--user", &format!("{user}:secret")])
                .args(["--data", r#"["SELECT 1"]"#])
                .arg(format!("https://{spare}/db/request"));
            let output = process::run(&mut curl, b"", Duration::from_secs(60)).succeeded();
            output.ends_with(status).then_some(()).ok_or(output)
        });
    };
    let add = |user: &str| {
        let file = guarded.path().join("auth.json");
        let users = json!([{"username": user, "password": "secret", "perms": ["all"]}]);
        std::fs::write(&file, users.to_string()).unwrap();
        guarded
            .user(&["import", file.to_str().unwrap()])
            .succeeded();
        wait_for(user, "200");
    };
    add("ada");
    let members = guarded.nodes.members();
    let member = members.iter().find(|member| member["role"] == "spare");
    let id = member.unwrap()["id"].as_u64().unwrap();
    for (role, user) in [(Role::Standby, "bob"), (Role::Spare, "eve")] {
        guarded.nodes.leader().assign_role(id, role).unwrap();
        add(user);
    }
    guarded.user(&["remove", "ada"]).succeeded();
    wait_for("ada", "401");
}
