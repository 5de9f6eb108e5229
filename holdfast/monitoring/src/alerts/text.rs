//! The line that a chat service shows for an event. It may quote a unit's output, which must stay text there.

use crate::events::{Event, kind};

/// Returns the cluster, the severity, the message and the advice.
pub(super) fn plain(event: &Event) -> String {
    let is_cleared = [kind::PROBLEM_CLEARED, kind::RECOVERED].contains(&event.kind.as_str());
    let label = if is_cleared { "ok" } else { event.severity.as_str() };
    let advice = event
        .details
        .get("advice")
        .or_else(|| event.details.get("problem")?.get("advice"));
    let text = format!("[{}] {label}: {}", event.cluster, event.message);
    match advice.and_then(|advice| advice.as_str()).filter(|_| !is_cleared) {
        Some(advice) => format!("{}. {advice}", text.trim_end_matches('.')),
        None => text,
    }
}

/// Returns the text of `plain`, escaped so that a chat service finds no mention or disguised link in it.
pub(super) fn for_chat(event: &Event) -> String {
    // The entities keep Slack from reading links and mentions. A zero-width space does the same in Markdown.
    let replacements = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("](", "]\u{200b}(")];
    replacements
        .iter()
        .fold(without_mentions(&plain(event)), |text, (from, to)| {
            text.replace(from, to)
        })
}

/// Puts a zero-width space after each `@` that could begin a mention. One inside a name, such as
/// `postgresql@15-main.service`, stays as it is, so that the name can be copied.
fn without_mentions(text: &str) -> String {
    let mut safe = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('@') {
        let is_inside_name = before.ends_with(|c: char| c.is_ascii_alphanumeric());
        // Discord finds these two even inside a word.
        let calls_everyone = after.starts_with("everyone") || after.starts_with("here");
        safe.push_str(before);
        safe.push_str(if is_inside_name && !calls_everyone {
            "@"
        } else {
            "@\u{200b}"
        });
        rest = after;
    }
    safe + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::Draft;
    use holdfast_health::catalog::Severity;

    fn text(kind: &'static str, message: &str) -> String {
        let draft = Draft::new(kind, Severity::Critical, message.to_owned())
            .with("problem", serde_json::json!({ "advice": "Fix it." }));
        for_chat(&Event::new(draft, "pbx", "n1", 0))
    }

    #[test]
    fn an_alarm_has_its_advice_and_a_recovery_reads_as_one() {
        assert_eq!(text(kind::PROBLEM_RAISED, "down"), "[pbx] critical: down. Fix it.");
        assert_eq!(text(kind::PROBLEM_CLEARED, "cleared"), "[pbx] ok: cleared");
    }

    #[test]
    fn the_name_of_a_unit_can_be_copied() {
        let command = "systemctl status postgresql@15-main.service";
        assert!(text(kind::PROBLEM_RAISED, command).contains(command));
    }

    #[test]
    fn output_becomes_neither_a_mention_nor_a_disguised_link() {
        for output in [
            "<!channel>",
            "@all",
            "a-@all",
            "a@everyone",
            "[here](http://example.com)",
        ] {
            assert!(!text(kind::PROBLEM_RAISED, output).contains(output));
        }
    }
}
