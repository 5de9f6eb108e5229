//! Checks `[classes]`: the directories that get a class when they are created.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::document::{Document, shorten};
use crate::{CLASSES, ClassRule, key};

pub(crate) fn check(document: &Document, raw: BTreeMap<String, String>) -> Vec<ClassRule> {
    let mut rules: BTreeMap<PathBuf, String> = BTreeMap::new();
    let known = format!("one of {}", CLASSES.join(", "));
    for (text, class) in raw {
        let key = key::join("classes", &text);
        let path = Path::new(&text);
        let report = |what: &str| document.reject(&key, what, format!("{:?}", shorten(&text)));
        if text.is_empty() || !path.components().all(|part| matches!(part, Component::Normal(_))) {
            report("a relative directory below the mount point without \"..\", such as \"pbx/recordings\"");
        }
        let parse = |class: &str| CLASSES.contains(&class).then(|| class.to_owned());
        if let Some(class) = document.optional(&key, Some(class), &known, parse)
            // Repeated slashes are dropped, so that one directory has one path.
            && rules.insert(path.components().collect(), class).is_some()
        {
            report("each directory only once");
        }
    }
    rules
        .into_iter()
        .map(|(path, class)| ClassRule { path, class })
        .collect()
}
