//! Writers that follow the active node and remember what was acknowledged.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::Lab;
use parking_lot::Mutex;

use crate::common::apart::apart;
use crate::common::classes::directory_of;
use crate::common::{PATIENCE, Pending, content, ready};

/// Writes one file after another, and syncs each append.
#[derive(Default)]
struct Writer {
    class: &'static str,
    append_bytes: usize,
    appends_per_file: usize,
    interval: Duration,
    /// The synced length of each file, by its path in the mount.
    acknowledged: Mutex<BTreeMap<String, usize>>,
    appends: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Writer {
    fn file_content(&self, name: &str) -> Vec<u8> {
        let mut bytes = vec![0; self.append_bytes * self.appends_per_file];
        blake3::Hasher::new()
            .update(name.as_bytes())
            .finalize_xof()
            .fill(&mut bytes);
        bytes
    }

    fn write_file(&self, mount: &Path, name: &str) -> io::Result<()> {
        let mut file = File::create_new(mount.join(name))?;
        for piece in self.file_content(name).chunks(self.append_bytes) {
            file.write_all(piece)?;
            file.sync_all()?;
            *self.acknowledged.lock().entry(name.to_owned()).or_default() += piece.len();
            self.appends.fetch_add(1, Ordering::SeqCst);
            pause(self.interval);
        }
        Ok(())
    }

    fn start(self, lab: &Lab) -> (Arc<Self>, Pending<()>) {
        directory_of(self.class, &ready(lab).mnt());
        let (writer, mut nodes) = (Arc::new(self), lab.nodes().to_vec());
        let shared = Arc::clone(&writer);
        let ended = apart(move || {
            for number in (0_u64..).take_while(|_| !writer.is_stopped.load(Ordering::SeqCst)) {
                let name = format!("{}/{number}", writer.class);
                if writer.write_file(&nodes[0].mnt(), &name).is_err() {
                    nodes.rotate_left(1);
                    pause(writer.interval);
                }
            }
        });
        (shared, ended)
    }
}

pub(super) struct Workload([(Arc<Writer>, Pending<()>); 3]);

impl Workload {
    /// Starts writing small records, whole files and large appends.
    pub(super) fn start(lab: &Lab) -> Self {
        let kinds = [
            ("database", 512, 50, 10),
            ("recordings", 20_000, 1, 50),
            ("default", (1 << 20) + 77, 16, 100),
        ];
        Self(kinds.map(|(class, append_bytes, appends_per_file, interval_ms)| {
            let writer = Writer {
                class,
                append_bytes,
                appends_per_file,
                interval: Duration::from_millis(interval_ms),
                ..Writer::default()
            };
            writer.start(lab)
        }))
    }

    /// Waits until each writer has synced more than a whole file's worth of new data.
    pub(super) fn wait_progress(&self) {
        for (writer, _) in &self.0 {
            let goal = writer.appends.load(Ordering::SeqCst) + writer.appends_per_file;
            wait_for(&format!("writes in the class {}", writer.class), PATIENCE, || {
                Ok((writer.appends.load(Ordering::SeqCst) > goal).then_some(()))
            })
            .unwrap();
        }
    }

    /// Stops the writers. Each file must have all its acknowledged bytes, and only bytes that were written.
    pub(super) fn verify(self, lab: &Lab) {
        for (writer, _) in &self.0 {
            writer.is_stopped.store(true, Ordering::SeqCst);
        }
        for (writer, ended) in self.0 {
            ended.within(PATIENCE).expect("the writer stops");
            let (mount, files) = (ready(lab).mnt(), writer.acknowledged.lock());
            for (name, len) in files.iter() {
                let found = content(&mount.join(name));
                assert!(found.len() >= *len, "{name} has {} of {len} bytes", found.len());
                assert!(writer.file_content(name).starts_with(&found), "{name} is corrupt");
            }
            let bytes: usize = files.values().sum();
            println!("verified {bytes} bytes in {} files in {}/", files.len(), writer.class);
        }
    }
}
