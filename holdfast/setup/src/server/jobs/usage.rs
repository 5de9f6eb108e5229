//! Tells from the text of a job, and of the site's scripts that it runs, what it does with the replicated directories.
//!
//! The text is read from top to bottom as a shell would, except that every branch is taken.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use holdfast_config::assignments;
use holdfast_system::directories::is_in_system;
use holdfast_system::links;

use super::files::{Disk, Timer, decode, is_executable, name_of, path_of, read};
use super::shell::{self, UNKNOWN, Variables};
use super::text::{self, CronLine, Obstacle};
use crate::server::databases::MYSQL_DATA;

/// The usual directories of some programs' data, each with the programs that use it without naming it.
const CLIENTS: [(&str, &[&str]); 3] = [
    (MYSQL_DATA, &["mariadb-dump", "mysqldump"]),
    ("/var/lib/postgresql", &["pg_dump", "pg_dumpall"]),
    ("/etc/letsencrypt", &["certbot"]),
];
/// The programs that copy everything below the directories that they are given.
const COPIERS: &str = "borg bup duplicity kopia rclone rdiff-backup restic rsync tar";
/// The programs whose arguments name another program.
const WRAPPERS: &str = ". bash chronic dash env flock holdfast ionice nice nohup perl php python3 runuser setsid sh \
                        source su sudo systemd-cat systemd-run timeout xargs";
/// The words of a shell that a command or an assignment follows.
const KEYWORDS: &str = "! { } declare do elif else exec export if local readonly then time until while";
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const DETACHES: Obstacle = "it starts a process in the background. Unless that is a shell script, it outlasts a failover, and a \
                            mirror then deletes its copy";
/// How deep scripts and substitutions are followed.
const DEPTH_MAX: usize = 6;

#[derive(Default)]
pub(super) struct Usage {
    /// The job uses a replicated directory.
    pub uses_data: bool,
    /// The job copies a directory above a replicated one, and so also this server's own files.
    pub copies_server: bool,
    /// Why the job may use a replicated directory without naming it.
    pub doubt: Option<Obstacle>,
    /// Why the job is not safe on the other servers, even with a guard.
    pub obstacle: Option<Obstacle>,
    /// The job starts a process that its guard does not end. That needs a guard of its own.
    pub detaches: bool,
    /// The job or one of its scripts has `holdfast if-active`.
    pub is_guarded: bool,
    /// The job's own text has a guard that also ends a running job.
    pub is_guard_lasting: bool,
    /// The site's programs, links and files of variables that the job needs, outside the replicated directories.
    pub needs: BTreeSet<PathBuf>,
    /// Every path that the job may mean, also if nothing is there.
    pub named: BTreeSet<PathBuf>,
}

impl Usage {
    pub(super) fn of_line(disk: &Disk, job: &CronLine<'_>) -> Self {
        let mut variables = login(disk, job.user);
        let settings = job.above.lines().filter_map(assignments::variable);
        variables.extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
        variables.insert("PWD".to_owned(), variables["HOME"].clone());
        let mut reader = Reader::new(disk, job.command);
        reader.read(job.command, &mut variables, 0);
        reader.usage
    }

    /// Examines a script of /etc/cron.daily or its like.
    pub(super) fn of_script(disk: &Disk, path: &Path, text: &str) -> Self {
        let mut reader = Reader::new(disk, text);
        reader.run(path, text, &[], login(disk, "root"), 0);
        reader.usage
    }

    pub(super) fn of_timer(disk: &Disk, timer: &Timer) -> Self {
        let service = timer.code();
        let user = timer.user.as_deref().or(assignments::values(&service, "User").last());
        let mut variables = login(disk, user.unwrap_or("root"));
        if timer.user.is_some() {
            variables.insert("PWD".to_owned(), variables["HOME"].clone());
        }
        let instance = timer.service.trim_end_matches(".service").split('@').nth(1);
        let code = text::service_as_script(&service.replace("%i", instance.unwrap_or(UNKNOWN)));
        let mut reader = Reader::new(disk, &service);
        for file in timer.schedule.iter().chain(&timer.commands) {
            reader.need(&file.path);
        }
        reader.read(&code, &mut variables, 0);
        reader.usage
    }
}

/// Returns the variables with which a user's job begins.
fn login(disk: &Disk, user: &str) -> Variables {
    let home = disk.home(user).unwrap_or(UNKNOWN);
    let all = [("HOME", home), ("PATH", DEFAULT_PATH), ("PWD", "/")];
    all.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|entry| entry == word)
}

fn program_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// Returns the parts of a word, such as an option's value or the entries of a list in another language.
fn parts(word: &str) -> impl Iterator<Item = &str> {
    word.split([' ', '\t', '=', ',', ':', ';', '[', ']', '(', ')', '<', '>'])
}

/// Returns true if a command starts a process that has neither the job's mark nor one of its processes as the parent.
fn detaches(command: &[String]) -> bool {
    let has = |list: &str| {
        let mut all = command.iter().flat_map(|word| parts(word));
        all.any(|part| is_in(list, program_name(part)))
    };
    (has("systemd-run") && !has("--scope")) || (has("runuser su sudo") && has("-b & nohup setsid"))
}

/// How a command may use a file that it names.
#[derive(Clone, Copy, PartialEq)]
enum Use {
    Named,
    Run,
    Sourced,
}

struct Reader<'a> {
    disk: &'a Disk,
    usage: Usage,
    /// The scripts that are being read, the outermost first.
    running: Vec<PathBuf>,
    /// False in a script of another language, of which only the paths and programs that it names mean something.
    is_shell: bool,
}

impl<'a> Reader<'a> {
    fn new(disk: &'a Disk, text: &str) -> Self {
        let usage = Usage {
            is_guarded: text::has_guard(text),
            is_guard_lasting: text::has_lasting_guard(text),
            ..Usage::default()
        };
        Self {
            disk,
            usage,
            running: Vec::new(),
            is_shell: true,
        }
    }

    /// Reads a script, and returns the variables that it leaves.
    fn run(
        &mut self,
        path: &Path,
        text: &str,
        arguments: &[String],
        mut variables: Variables,
        depth: usize,
    ) -> Variables {
        let own = decode(path.as_os_str().as_encoded_bytes());
        let numbered = (1..)
            .zip(arguments)
            .map(|(number, word)| (format!("{number}"), word.clone()));
        variables.extend(numbered);
        variables.extend([
            ("@".to_owned(), arguments.join(" ")),
            ("BASH_SOURCE".to_owned(), own.clone()),
        ]);
        variables.entry("0".to_owned()).or_insert(own);
        let is_foreign = (text.starts_with("#!") && !text::is_shell_script(text))
            || path
                .extension()
                .is_some_and(|it| it == "php" || it == "pl" || it == "py");
        let was_shell = std::mem::replace(&mut self.is_shell, !is_foreign);
        self.usage.is_guarded |= text::has_guard(text);
        self.running.push(path.to_owned());
        self.read(text, &mut variables, depth + 1);
        self.running.pop();
        self.is_shell = was_shell;
        variables
    }

    fn read(&mut self, code: &str, variables: &mut Variables, depth: usize) {
        if depth > DEPTH_MAX {
            return self.lose_track("its scripts are nested too deeply to read");
        }
        for command in code.replace("\\\n", " ").lines().flat_map(shell::commands) {
            if detaches(&command) {
                self.usage.detaches = true;
                self.usage.obstacle = Some(DETACHES);
            }
            let words = self.expand(&command, variables, depth);
            match Vec::from_iter(words.iter().map(String::as_str))[..] {
                [] => continue,
                ["for", name, "in", ref values @ ..] => {
                    let value = if let [only] = values { only } else { UNKNOWN };
                    variables.insert(name.to_owned(), value.to_owned());
                }
                ["cd" | "pushd", ref rest @ ..] => {
                    let target = rest.last().copied().unwrap_or("~");
                    let path = self.locate(target, variables).filter(|_| !target.contains(UNKNOWN));
                    let path = path.map(|path| decode(path.as_os_str().as_encoded_bytes()));
                    self.examine_files(&words, variables, depth);
                    variables.insert("PWD".to_owned(), path.unwrap_or_else(|| UNKNOWN.to_owned()));
                    continue;
                }
                _ => {}
            }
            self.examine_programs(&words, variables);
            self.examine_files(&words, variables, depth);
        }
    }

    /// Returns a command's program and arguments. Its assignments, redirections and inner commands are dealt with here.
    fn expand(&mut self, command: &[String], variables: &mut Variables, depth: usize) -> Vec<String> {
        let mut words: Vec<String> = Vec::new();
        let mut inner = Vec::new();
        let mut previous = "";
        for word in command {
            let is_wrapped = words.first().is_some_and(|first| is_in(WRAPPERS, program_name(first)));
            if is_wrapped && ["-c", "-ec", "-lc"].contains(&previous) && word.contains([' ', ';', '&', '|']) {
                inner.push(word.clone());
                continue;
            }
            let is_excluded = std::mem::replace(&mut previous, word) == "--exclude" || word.starts_with("--exclude=");
            let text = shell::expand(word, variables, &mut inner);
            let may_assign = words.iter().all(|word| word.ends_with("env") || word.starts_with('-'));
            if is_excluded || (words.is_empty() && is_in(KEYWORDS, word)) {
                continue;
            } else if let Some(file) = text.strip_prefix('>') {
                self.mention(file, variables);
            } else if let Some((name, value)) =
                assignments::variable(&text.replacen("+=", "=", 1)).filter(|_| may_assign)
            {
                for part in parts(value).chain([value]).filter(|part| part.starts_with(['/', '~'])) {
                    self.mention(part, variables);
                }
                let start = variables.get(name).filter(|_| text.contains("+=")).cloned();
                variables.insert(name.to_owned(), start.unwrap_or_default() + value);
            } else if word.contains('$') {
                words.extend(text.split_ascii_whitespace().map(str::to_owned));
            } else {
                words.push(text);
            }
        }
        for code in inner {
            self.read(&code, &mut variables.clone(), depth + 1);
        }
        words
    }

    /// Notes what the well-known programs in a command do.
    fn examine_programs(&mut self, words: &[String], variables: &Variables) {
        let disk = self.disk;
        let all = Vec::from_iter(words.iter().flat_map(|word| parts(word)));
        let runs = |programs: &str| all.iter().any(|part| is_in(programs, program_name(part)));
        self.usage.uses_data |= CLIENTS
            .iter()
            .any(|(data, programs)| programs.iter().any(|it| runs(it)) && disk.contains_replicated(data.as_ref()));
        let mirrors = all.iter().any(|part| *part == "--del" || part.starts_with("--delete"))
            || (runs("rclone") && all.contains(&"sync"))
            || runs("rsnapshot");
        if mirrors {
            self.usage.doubt = Some("it deletes from a copy");
            // On another server, any other source may be empty, and an unknown target may be the root directory.
            let mut operands = words.iter().rev().skip_while(|word| word.starts_with('-'));
            let is_known = operands.next().is_some_and(|target| !target.starts_with(UNKNOWN));
            let source = operands.next().and_then(|source| self.locate(source, variables));
            if !is_known || !source.is_some_and(|source| disk.is_replicated(&disk.resolve(&source))) {
                self.usage.obstacle = Some("it deletes, and does not plainly copy from a replicated directory");
            }
        }
        for word in words.iter().skip(1).filter(|_| runs(COPIERS)) {
            let path = self.locate(word, variables).map(|path| disk.resolve(&path));
            if path.is_some_and(|path| disk.contains_replicated(&path) && !disk.is_replicated(&path)) {
                // On several servers, such a job would mix their own files in one copy.
                self.usage.obstacle = Some("it also copies this server's own files");
                self.usage.copies_server = true;
                self.usage.uses_data |= mirrors;
            }
        }
    }

    /// Notes the paths in a command, and reads the scripts among them.
    fn examine_files(&mut self, words: &[String], variables: &mut Variables, depth: usize) {
        let is_wrapped = is_in(WRAPPERS, program_name(&words[0]));
        for (index, word) in words.iter().enumerate() {
            let how = match index {
                1 if is_in(". source", &words[0]) => Use::Sourced,
                _ if index == 0 || is_wrapped => Use::Run,
                _ => Use::Named,
            };
            let is_bare = !word.contains('/');
            let mut paths = Vec::from_iter(match how {
                Use::Run | Use::Sourced if is_bare && self.is_shell => self.search(word, variables),
                _ => None,
            });
            if paths.is_empty() && (index > 0 || !is_bare) {
                paths.extend(self.mention(word, variables));
            }
            let is_placed = paths.iter().any(|path| self.disk.is_local(path));
            for part in parts(word).filter(|part| part != word && part.starts_with(['/', '~'])) {
                paths.extend(self.mention(part, variables));
            }
            let mut is_found = false;
            for path in &paths {
                is_found |= self.follow(path, how, &words[index + 1..], variables, depth);
            }
            // A script may try a fixed path at which nothing is, but a job's own line does not.
            let is_top = self.running.is_empty();
            let is_path = !is_bare || ((is_top || how == Use::Sourced) && word.starts_with(UNKNOWN));
            let is_lost = self.is_shell && is_path && !is_found && !is_in_system(word.as_ref());
            if is_lost && how == Use::Sourced && (!is_placed || word.contains(UNKNOWN)) {
                self.lose_track("it reads a file that has no fixed path");
            } else if is_lost && index == 0 && (is_top || !is_placed || word.contains(UNKNOWN)) {
                self.lose_track("it runs a program that Holdfast cannot find");
            }
        }
    }

    /// Returns the path with which a word begins, up to its first pattern or unknown value.
    fn locate(&mut self, word: &str, variables: &Variables) -> Option<PathBuf> {
        let (first, rest) = word.split_once('/').unwrap_or((word, ""));
        let whole = match first.strip_prefix('~') {
            Some("") => format!("{}/{rest}", variables["HOME"]),
            Some(user) => format!("{}/{rest}", self.disk.home(user)?),
            None if word.starts_with('/') => word.to_owned(),
            // These are an option, an unknown value, a shell's syntax and a path on another host.
            None if word.is_empty() || word.starts_with(['-', '$', '[', '{']) || first.contains(':') => return None,
            None => format!("{}/{word}", variables["PWD"]),
        };
        let fixed = whole.split(['*', '?', '[', '{', '$']).next()?;
        let path = PathBuf::from_iter(path_of(fixed).components());
        let path = match path.components().any(|part| part == Component::ParentDir) {
            true => self.disk.resolve(&path),
            false => path,
        };
        self.usage.named.insert(path.clone());
        path.is_absolute().then_some(path)
    }

    /// Notes that the job uses the path that a word names, and returns it. Most words could be relative paths, so one of
    /// those must begin with something that exists.
    fn mention(&mut self, word: &str, variables: &Variables) -> Option<PathBuf> {
        let disk = self.disk;
        let path = self.locate(word, variables)?;
        if !word.starts_with(['/', '~']) && !disk.has(&self.locate(word.split('/').next()?, variables)?) {
            return None;
        }
        if disk.is_replicated(&path) {
            self.usage.uses_data = true;
        } else if disk.is_replicated(&disk.resolve(&path)) {
            self.usage.uses_data = true;
            let link = path.ancestors().find(|it| links::leads_into(it, &disk.replicated));
            self.usage.needs.extend(link.map(Path::to_owned));
        }
        Some(path)
    }

    /// Looks a program up in the job's `PATH`.
    fn search(&mut self, name: &str, variables: &Variables) -> Option<PathBuf> {
        variables["PATH"].split(':').find_map(|directory| {
            let candidate = format!("{directory}/{name}");
            let path = self.locate(&candidate, variables)?;
            (path.ends_with(name) && self.disk.has(&path)).then(|| self.mention(&candidate, variables))?
        })
    }

    /// Reads the file at this path if it is a script of the site. Returns false if there is no such file.
    fn follow(&mut self, path: &Path, how: Use, arguments: &[String], variables: &mut Variables, depth: usize) -> bool {
        let real = self.disk.resolve(path);
        if self.disk.is_replicated(&real) || self.running.iter().any(|script| script == path) {
            return true;
        }
        if !self.disk.is_local(&real) || !real.is_file() {
            return false;
        }
        let is_run = how == Use::Run && is_executable(&real);
        let extension = path.extension().unwrap_or_default();
        let is_code = is_run || how == Use::Sourced || ["sh", "php", "pl", "py"].iter().any(|it| extension == *it);
        match read(&real).filter(|text| is_code || text.starts_with("#!")) {
            Some(_) if is_in_system(&real) && self.disk.is_packaged(&real) => {}
            Some(text) if how == Use::Sourced => {
                self.need(path);
                *variables = self.run(path, &text, arguments, variables.clone(), depth);
            }
            Some(text) => {
                self.need(path);
                let mut own = variables.clone();
                own.retain(|name, _| name.parse::<u32>().is_err());
                self.run(path, &text, arguments, own, depth);
            }
            None if is_run && !is_in_system(&real) && name_of(path) != "holdfast" => {
                self.need(path);
                if !is_in(COPIERS, &name_of(path)) {
                    self.usage.doubt = Some("it runs a program that Holdfast cannot read");
                }
            }
            None => {}
        }
        true
    }

    /// What the job does from here on is unknown, and so are the files that another server would need for it.
    fn lose_track(&mut self, why: Obstacle) {
        self.usage.doubt = Some(why);
        self.usage.obstacle = Some(why);
    }

    fn need(&mut self, file: &Path) {
        if is_in_system(file) {
            self.usage.obstacle = Some("one of its files is among those of packages, and not in /usr/local");
        }
        self.usage.named.insert(file.to_owned());
        self.usage.needs.insert(file.to_owned());
    }
}
