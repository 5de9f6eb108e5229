//! The file in which a node keeps its peers' store ids. Saving it takes no time.

use holdfast_replicator::node::store_ids::{Saver, StoreIds};
use parking_lot::Mutex;
use std::sync::Arc;

#[derive(Clone, Default)]
pub struct StoreIdFile {
    text: Arc<Mutex<String>>,
    revision: u64,
}

impl StoreIdFile {
    pub fn fork(&self) -> Self {
        let text = Arc::new(Mutex::new(self.text.lock().clone()));
        Self { text, ..*self }
    }

    pub fn load(&self) -> StoreIds {
        let text = self.text.lock().clone();
        StoreIds::restore(&text, Box::new(self.clone())).expect("a node has written it")
    }
}

impl Saver for StoreIdFile {
    fn save(&mut self, revision: u64, text: &str) {
        text.clone_into(&mut self.text.lock());
        self.revision = revision;
    }

    fn saved(&self) -> u64 {
        self.revision
    }
}
