//! Two servers and a node with priority 0, and failback.

use super::*;

fn edit(node: &Node, from: &str, to: &str) {
    let text = fs::read_to_string(node.files().config()).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(node.files().config(), text.replacen(from, to, 1)).unwrap();
}

#[test]
fn a_node_with_priority_zero_needs_no_pbx_and_never_serves() {
    let lab = lab(LabOptions {
        units: PBX.to_owned(),
        init_arguments: vec!["--priority=n3=0".into()],
        ..LabOptions::default()
    });
    let (first, small) = (ready(&lab), lab.node("n3"));
    edit(small, "/bin/sh", "/not/installed");
    small.restart_agent().unwrap();
    holdfast(small, "wait").unwrap();
    assert!(holdfast(small, "switchover n3").unwrap_err().contains("priority 0"));
    assert!(
        holdfast(small, "drill --all --yes")
            .unwrap()
            .contains("Every node passed")
    );
    assert_eq!(holdfast(&first, "if-active echo -n ran").unwrap(), "ran");
    assert_eq!(holdfast(small, "if-active echo -n ran").unwrap(), "");
    assert_eq!(holdfast(small, "if-active").unwrap_err(), "");

    // Only the node with priority 0 gets the last write besides the active node, so it must win the next election.
    let second = lab.others(first.name())[0];
    lab.cut_between(first.name(), second.name()).unwrap();
    crate::common::write_synced(first.mnt().join("last"), "kept")
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    lab.cut(first.name()).unwrap();
    wait_unit(&lab, second, "healthy");
    assert_eq!(crate::common::content(&second.mnt().join("last")), b"kept");
    wait_status(
        second,
        &[
            &format!("from {} to {}", first.name(), second.name()),
            "stopped answering",
        ],
    );

    holdfast(second, &format!("node drain {}", first.name())).unwrap();
    assert!(
        holdfast(second, &format!("node drain {}", second.name()))
            .unwrap_err()
            .contains("cannot serve")
    );
}

#[test]
fn priorities_apply_without_a_restart_and_failback_waits_for_the_calls() {
    let directory = tempfile::tempdir().unwrap();
    let calls = directory.path().join("calls");
    fs::write(&calls, "2").unwrap();
    let (lab, first) = lab_with(&format!(
        "[[unit]]\nname = 'pbx'\nstart = ['/bin/sleep', '100000']\ncalls_command = ['/bin/cat', {calls:?}]\n"
    ));
    let preferred = lab.others(first.name())[0];
    let name = format!("name = \"{}\"", preferred.name());
    edit(&first, &name, &format!("{name}\npriority = 5"));
    edit(&first, "[cluster]", "[cluster]\nfailback = true\nfailback_after_s = 1");
    assert!(holdfast(&first, "config apply").unwrap().contains("In effect now"));
    holdfast(&first, "wait").unwrap();
    holdfast(&first, "config diff").unwrap();
    holdfast(&first, "maintenance on").unwrap();
    fs::write(&calls, "0").unwrap();
    pause(seconds(4));
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), first.name());
    holdfast(&first, "maintenance off").unwrap();
    assert_eq!(wait_other(&lab, &first).name(), preferred.name());
    wait_status(preferred, &["failback"]);
}
