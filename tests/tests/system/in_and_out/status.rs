//! `ringlite cluster status` on a terminal and in a pipe.

use ringlite_tests::nodes::{Nodes, wait_until};

use super::terminal::Terminal;
use super::{Command, PROGRAM};

/// Waits until the status of a running node opens with `verdict`, and returns the screen.
fn wait_for_verdict(nodes: &Nodes, verdict: &str) -> String {
    wait_until(verdict, || {
        let mut command = Command::new("sh");
        let script = r#""$0" cluster status "$1"; printf "exit $?."; read -r line"#;
        command.args(["-c", script, PROGRAM, &nodes.addresses()[0]]);
        command.current_dir("/");
        let mut terminal = Terminal::open(command);
        terminal.wait_for(|line| line.starts_with("exit ") && line.ends_with('.'));
        let screen = terminal.text();
        if screen.starts_with(verdict) && screen.ends_with("exit 0.") {
            Ok(screen)
        } else {
            Err(screen)
        }
    })
}

#[test]
fn a_terminal_shows_the_verdict_and_the_members_first() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let others = [nodes.join(), nodes.join()];
    nodes.wait_for_roles([3, 0, 0]);
    let screen = wait_for_verdict(&nodes, "healthy: ");
    let lines: Vec<_> = screen.lines().collect();
    assert!(lines[0].contains("3 of 3 voters"), "{screen}");
    assert!(lines[2].contains("address"), "{screen}");

    nodes.kill(others[0]);
    wait_for_verdict(&nodes, "degraded: ");
    nodes.kill(others[1]);
    wait_for_verdict(&nodes, "unavailable: ");
    let piped = nodes.cluster(&["status"]).succeeded();
    let status: serde_json::Value = serde_json::from_str(&piped).unwrap();
    assert_eq!(status["losses_survived"], 0);
}
