//! The site's own jobs under `holdfast if-active`.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::Stdio;

use super::*;

/// The job waits in an orphan, and reports if its file ever seems to be missing. An error of the ended mount is not that.
const JOB: &str = r#"(LC_ALL=C setsid sh -c 'echo began
    while ! ls "$0" 2>&1 | grep "No such"; do sleep 0.01; done' "$1" &)"#;

#[test]
fn a_job_ends_before_it_sees_a_directory_without_the_data() {
    let (lab, mut active) = lab_with(PBX);
    fs::write(active.mnt().join("data"), "").unwrap();
    for (start, crashes) in [
        (r#"holdfast if-active sh -c "$0" job "$1""#, false),
        (r#"holdfast if-active --shell || exit 0; eval "$0""#, true),
    ] {
        let run = |node: &Node| {
            let mut shell = node.command("sh").unwrap();
            shell.args(["-c", start, JOB]).arg(node.mnt().join("data"));
            let mut child = shell.stdout(Stdio::piped()).spawn().unwrap();
            let mut output = BufReader::new(child.stdout.take().unwrap());
            let mut first = String::new();
            output.read_line(&mut first).unwrap();
            assert!(child.wait().unwrap().success());
            (first, output)
        };
        let standby = lab.others(active.name())[0].clone();
        assert_eq!(run(&standby).0, "");
        let (first, mut output) = run(&active);
        assert_eq!(first, "began\n");
        if crashes {
            active.kill_daemon("holdfast").unwrap();
            wait_other(&lab, &active);
            active.start().unwrap();
        } else {
            // Holdfast's own command outlasts the role.
            holdfast(&active, &format!("if-active holdfast switchover {}", standby.name())).unwrap();
            active = standby;
        }
        // The pipe ends with the job's last process.
        let mut seen = String::new();
        output.read_to_string(&mut seen).unwrap();
        assert_eq!(seen, "");
    }
}
