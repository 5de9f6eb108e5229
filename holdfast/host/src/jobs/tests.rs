//! Follows the jobs of a server in a temporary directory through a migration and `holdfast leave`.

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

const MIRROR: &str = "rsync -a --delete /var/spool/pbx/ /srv/mirror/";
const ROOT_TABLE: &str = "var/spool/cron/crontabs/root";

struct Site {
    server: Server,
    /// Each file with its first contents.
    files: Vec<(&'static str, Vec<u8>)>,
    _top: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let top = tempfile::tempdir().unwrap();
        let table = format!("MAILTO=ops\n@daily uptime\n15 3 * * * {MIRROR} && echo done\n@reboot {MIRROR}\n");
        let service = format!("[Service]\nExecStart=/usr/bin/{MIRROR}\n");
        let files: Vec<(_, Vec<u8>)> = vec![
            (ROOT_TABLE, [table.as_bytes(), b"# Latin-1: \xe9\n"].concat()),
            ("var/spool/cron/crontabs/asterisk", format!("@daily {MIRROR}\n").into()),
            ("etc/cron.d/backup", "@daily root restic backup -x /\n".into()),
            ("etc/cron.daily/mirror", format!("#!/bin/sh\n{MIRROR}\n").into()),
            ("etc/systemd/system/mirror.timer", "[Timer]\nUnit=copy.service\n".into()),
            ("etc/systemd/system/timers.target.wants/mirror.timer", Vec::new()),
            ("etc/systemd/system/copy.service", service.into()),
        ];
        for (name, contents) in &files {
            let path = top.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, contents).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        }
        let server = Server {
            root: top.path().to_owned(),
            replicated: vec!["/var/spool/pbx".into()],
            of_profile: vec![top.path().join("var/spool/cron/crontabs/asterisk")],
            services: Vec::new(),
        };
        Self {
            server,
            files,
            _top: top,
        }
    }

    fn changed(&self) -> Vec<&str> {
        let is_changed = |(name, first): &&(&str, Vec<u8>)| fs::read(self.server.root.join(name)).unwrap() != *first;
        self.files.iter().filter(is_changed).map(|(name, _)| *name).collect()
    }
}

#[test]
fn a_migration_guards_the_jobs_that_it_lists_and_can_be_undone() {
    let site = Site::new();
    let plan = site.server.plan();
    let short = |names: &[String]| names.join("; ").replace(site.server.root.to_str().unwrap(), "");
    assert_eq!(
        short(&plan.guarded),
        format!("/{ROOT_TABLE}, line 3; /etc/cron.daily/mirror; mirror.timer")
    );
    assert!(plan.unguarded.len() == 1 && plan.unguarded[0].contains("root, line 4: no node is active"));
    assert_eq!(short(&plan.backups), "/etc/cron.d/backup, line 1");

    for _ in 0..2 {
        plan.apply().unwrap();
    }
    let edited = [ROOT_TABLE, "etc/cron.daily/mirror", "etc/systemd/system/copy.service"];
    assert_eq!(site.changed(), edited);
    assert!(site.server.plan().edits.is_empty());
    plan.undo().unwrap();
    assert!(site.changed().is_empty());

    fs::write(site.server.root.join(ROOT_TABLE), "@daily new\n").unwrap();
    assert!(plan.apply().is_err());
    plan.undo().unwrap();
    assert_eq!(site.changed(), [ROOT_TABLE]);
}

#[test]
fn another_server_gets_only_the_guarded_jobs_that_it_lacks() {
    let site = Site::new();
    site.server.plan().apply().unwrap();
    let guarded = site.server.guarded();
    let [(name, table)] = Vec::from_iter(guarded.tables).try_into().unwrap();
    assert_eq!(name, "holdfast-user-root");
    assert_eq!(
        table,
        format!("MAILTO=ops\n15 3 * * * root /usr/bin/holdfast if-active --shell || exit 0; {MIRROR} && echo done\n")
    );
    assert_eq!(guarded.files.len(), 3);
    assert_eq!(guarded.timers, ["mirror.timer".to_owned()].into());

    let clone = Site::new();
    assert_eq!(clone.server.without_known(&name, &table), None);
    fs::remove_file(clone.server.root.join(ROOT_TABLE)).unwrap();
    assert_eq!(clone.server.without_known(&name, &table), Some(table));
}

#[test]
fn after_leaving_the_jobs_run_as_before_and_only_where_the_pbx_is() {
    for left in [Left::WithPbx, Left::AsStandby] {
        let site = Site::new();
        site.server.plan().apply().unwrap();
        let disabled = RefCell::new(Vec::new());
        for _ in 0..2 {
            let disable = |timer: &str| {
                disabled.borrow_mut().push(timer.to_owned());
                Ok(())
            };
            site.server.release(left, disable).unwrap();
        }
        let runs_script = files::is_executable(&site.server.root.join("etc/cron.daily/mirror"));
        if left == Left::WithPbx {
            assert!(site.changed().is_empty() && runs_script && disabled.borrow().is_empty());
        } else {
            assert!(site.changed() == [ROOT_TABLE] && !runs_script && *disabled.borrow() == ["mirror.timer"]);
            let table = files::read(&site.server.root.join(ROOT_TABLE)).unwrap();
            assert!(table.contains(&format!(
                "\n@daily uptime\n# The PBX has left this server: 15 3 * * * {MIRROR}"
            )));
        }
    }
}

#[test]
fn no_mirror_is_left_without_a_lasting_guard_or_a_question() {
    let site = Site::new();
    let service = |setting| format!("[Service]\n{setting}\nExecStart=/usr/bin/{MIRROR}\n");
    let (table, unit) = ("etc/cron.d/backup", "etc/systemd/system/copy.service");
    for (file, text, is_guarded) in [
        (
            table,
            "FROM=/var/spool/pbx\n@daily root rsync --delete $FROM/ nas:\n".into(),
            true,
        ),
        (table, format!("@daily root holdfast if-active && {MIRROR}\n"), true),
        (table, "@daily root cd ~pbx && rsync --delete . nas:\n".into(), false),
        (table, format!("@daily root . ~/.mirror; {MIRROR}\n"), false),
        (
            table,
            "@daily root holdfast if-active tar c /srv >/mnt/nas/all\n".into(),
            true,
        ),
        (
            table,
            "@daily root rsync --delete /mnt/nas/ /var/spool/pbx/ >/tmp/log\n".into(),
            false,
        ),
        (table, format!("@daily root sudo -b {MIRROR}\n"), false),
        (unit, service("ExecCondition=/usr/bin/holdfast if-active"), true),
        (unit, service("StandardOutput=truncate:/mnt/nas/list"), false),
        (unit, service("SystemCallFilter=~@resources"), false),
    ] {
        let path = site.server.root.join(file);
        let first = fs::read(&path).unwrap();
        fs::write(&path, &text).unwrap();
        let plan = site.server.plan();
        assert_eq!(plan.edits.iter().any(|edit| edit.file == path), is_guarded, "{text}");
        assert_eq!(plan.unguarded.len(), 2 - usize::from(is_guarded), "{text}");
        fs::write(&path, first).unwrap();
    }
}
