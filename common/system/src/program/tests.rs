use super::*;

const LONG: Limit = Limit::Total(Duration::from_secs(60));
const SHORT: Duration = Duration::from_millis(1500);

fn shell(script: &str, limit: Limit) -> Program {
    Program::from_words(&["sh", "-c", script], limit)
}

/// Returns true once the process whose id is in this file has ended.
async fn ends(file: &Path) -> bool {
    let pid = std::fs::read_to_string(file).unwrap();
    let runs = || std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).is_ok_and(|it| !it.contains(") Z "));
    let ended = async {
        while runs() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), ended).await.is_ok()
}

#[test]
fn a_failure_names_the_program_and_its_complaint_but_no_argument() {
    let words = [
        "env",
        "-C",
        "/",
        "KEY=secret",
        "env",
        "sh",
        "-c",
        "echo no >&2; exit 3",
        "secret",
    ];
    let error = Program::from_words(&words, LONG).output().unwrap_err();
    assert_eq!(error.to_string(), "`sh` failed (exit status: 3): no");
}

#[tokio::test]
async fn a_program_is_killed_with_its_children_when_it_is_late_or_abandoned() {
    let directory = tempfile::tempdir().unwrap();
    let program = |name: &str, limit| {
        let mut program = shell(&format!("sleep 600 & echo $! >new; mv new {name}; wait"), limit);
        program.current_dir(directory.path());
        (program, directory.path().join(name))
    };
    let (mut late, file) = program("late", Limit::Total(SHORT));
    assert!(matches!(late.output(), Err(Error::Slow { .. })));
    assert!(ends(&file).await);

    let (abandoned, file) = program("abandoned", LONG);
    let has_started = async {
        while !file.exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        _ = abandoned.capture_async() => panic!("it has ended"),
        () = has_started => assert!(file.exists()),
    }
    assert!(ends(&file).await);
}

#[test]
fn long_work_is_ended_only_when_it_makes_no_progress() {
    let work = "for round in $(seq 30); do head -c 200000 /dev/zero >/dev/null; sleep 0.1; done";
    shell(work, Limit::Idle(SHORT)).output().unwrap();
    assert!(matches!(
        shell("exec sleep 600", Limit::Idle(SHORT)).output(),
        Err(Error::Stalled { .. })
    ));
}

#[test]
fn endless_output_is_refused_and_only_the_end_of_the_errors_is_kept() {
    assert!(matches!(
        shell("exec yes", LONG).output(),
        Err(Error::TooMuchOutput { .. })
    ));
    let ended = shell("seq 100000 >&2", LONG).capture().unwrap();
    assert!(ended.errors.len() <= 4096 && ended.errors.ends_with(b"\n100000\n"));
}

#[test]
fn a_child_that_holds_the_output_open_is_not_waited_for() {
    let pid = shell("sleep 600 & echo $!", LONG).output().unwrap();
    shell(&format!("kill {pid}"), LONG).output().unwrap();
}

#[test]
fn lines_arrive_whole_and_the_input_is_read() {
    let (mut count, mut last) = (0, Vec::new());
    let mut program = shell("seq 100000; cat", LONG);
    program.input(b"end".to_vec()).output_to(Output::Returned(100));
    let ended = program.capture_lines(|line| (count, last) = (count + 1, line.to_vec()));
    assert!(ended.unwrap().status.success());
    assert_eq!((count, &last[..]), (100_001, &b"end"[..]));
}
