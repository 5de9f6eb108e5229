//! Finds the daemons of a user that a shell has started, so that no service contains them.
//!
//! 1. A *daemon* is a process that has lost its parent, with all its descendants.
//! 2. It is the user's if that process or all its children run as the user. The second case is a wrapper that runs as
//!    root, such as `safe_asterisk`.
//! 3. A process of a service or a container is no daemon. The services that run people's commands are an exception,
//!    because they keep whatever a shell or a scheduled job has left behind.
//! 4. Neither is the server of such a service with its jobs, or anything that contains a terminal, such as tmux.
//!
//! Nothing here can wait for a process that is stuck on a mount.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::Pid;

use crate::accounts::Account;
use crate::processes::Process;

/// The names of the services that run people's commands, and of their servers' programs.
const LAUNCHERS: &str =
    "ssh sshd sshd-session getty serial-getty console-getty container-getty cron crond atd incron incrond";

/// A process outside all services.
struct Unowned {
    parent: i32,
    is_of_user: bool,
    /// It is the server of a launcher, or the first process on a terminal.
    is_login: bool,
}

/// Returns the processes of the daemons of the user with this name. An unknown user has none, and neither has root.
pub fn of_user(name: &str) -> Vec<Pid> {
    let Ok(Some(user @ 1..)) = Account::User.id(name) else {
        return Vec::new();
    };
    let unowned = Process::all().filter_map(|process| examine(&process, user));
    select(&unowned.collect()).filter_map(Pid::from_raw).collect()
}

/// Returns the id and the facts of a living process that is outside all services.
fn examine(process: &Process, user: u32) -> Option<(i32, Unowned)> {
    if is_owned(&process.cgroup()?) {
        return None;
    }
    let status = process.status().filter(|status| !status.state.starts_with('Z'))?;
    // A process in a container has one more id, for its own namespace.
    let [session] = status.nssid?[..] else { return None };
    let is_terminal = |descriptor: &str| {
        let file = fs::read_link(process.0.join(descriptor)).unwrap_or_default();
        file.starts_with("/dev/pts") || file.to_string_lossy().starts_with("/dev/tty")
    };
    let has_terminal = || ["fd/0", "fd/1", "fd/2"].into_iter().any(is_terminal);
    let unowned = Unowned {
        parent: status.ppid,
        is_of_user: status.euid == user,
        is_login: is_launcher(&status.name) || (session == status.pid && has_terminal()),
    };
    Some((status.pid, unowned))
}

fn is_launcher(name: &str) -> bool {
    let stem = name.split(['@', '.']).next();
    LAUNCHERS.split(' ').any(|launcher| Some(launcher) == stem)
}

/// Applies rule 3 to the path of a cgroup. One that begins with `/..` is outside this machine, which is then a
/// container that somebody has entered.
fn is_owned(cgroup: &str) -> bool {
    let is_service = |name: &str| name.ends_with(".service") && !is_launcher(name);
    !cgroup.starts_with("/..") && cgroup.split('/').any(is_service)
}

/// Applies rules 1, 2 and 4.
fn select(all: &BTreeMap<i32, Unowned>) -> impl Iterator<Item = i32> + use<> {
    let mut families = BTreeMap::<i32, Vec<i32>>::new();
    for id in all.keys() {
        // The processes are not read at one moment, so their parents can form a cycle.
        let mut line = std::iter::successors(Some(*id), |id| Some(all.get(id)?.parent)).take(all.len());
        if let Some(orphan) = line.find(|id| all.get(id).is_some_and(|process| process.parent == 1)) {
            families.entry(orphan).or_default().push(*id);
        }
    }
    families.retain(|orphan, members| {
        let mut children = members.iter().filter(|id| all[id].parent == *orphan).peekable();
        let is_wrapper = children.peek().is_some() && children.all(|id| all[id].is_of_user);
        (all[orphan].is_of_user || is_wrapper) && !members.iter().any(|id| all[id].is_login)
    });
    families.into_values().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses processes from the id 2 on. Each is its parent's id, then `u` for the user's and `l` for a login.
    fn daemons(table: &str) -> Vec<i32> {
        let process = |word: &str| Unowned {
            parent: word[..1].parse().unwrap(),
            is_of_user: word.contains('u'),
            is_login: word.contains('l'),
        };
        select(&(2..).zip(table.split(' ').map(process)).collect()).collect()
    }

    #[test]
    fn only_an_orphan_of_the_user_or_its_wrapper_is_a_daemon() {
        for (what, table, expected) in [
            ("a process manager", "1u 2u 3u", vec![2, 3, 4]),
            ("a wrapper, beside a daemon of root", "1 2u 1", vec![2, 3]),
            ("root's script, which runs sudo", "1 2 3u", vec![]),
            ("root's script with a job of each user", "1 2 2u", vec![]),
            ("a cron job, and what another has left", "1l 2u 1u", vec![4]),
            ("a command of a shell", "1l 2l 3 4u", vec![]),
            ("the user's own tmux", "1u 2ul 3u", vec![]),
            ("an upload through SSH", "1l 2ul 3u", vec![]),
            ("a child of a service", "9u 2u", vec![]),
            ("a cycle", "3u 2u", vec![]),
        ] {
            assert_eq!(daemons(table), expected, "{what}");
        }
    }

    #[test]
    fn another_service_keeps_its_processes() {
        for (cgroup, expected) in [
            ("/system.slice/apache2.service", true),
            ("/user.slice/user-0.slice/user@0.service/app.slice/terminal.scope", true),
            ("/user.slice/user-0.slice/session-4.scope", false),
            ("/system.slice/ssh.service", false),
            ("/system.slice/cron.service", false),
            ("/system.slice/system-getty.slice/getty@tty1.service", false),
            ("/system.slice/sshfs-prompts.service", true),
            ("/../../host.service", false),
        ] {
            assert_eq!(is_owned(cgroup), expected, "{cgroup}");
        }
    }
}
