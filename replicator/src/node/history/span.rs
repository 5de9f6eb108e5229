//! Converts a span of the ancestry between its stored form and its message.
//!
//! A span is a range of log entries of one term. A store's ancestry is its list of spans, by which the nodes detect
//! forks.

use holdfast_proto::history as proto;
use holdfast_storage::store::ancestry::Span;
use holdfast_storage::types::{LogIndex, Term};

pub(crate) fn encode(span: Span) -> proto::Span {
    proto::Span {
        term: span.term.0,
        first: span.first.0,
        last: span.last.0,
        fingerprint: span.fingerprint,
        section: span.section,
    }
}

pub(crate) fn decode(span: &proto::Span) -> Span {
    Span {
        term: Term(span.term),
        first: LogIndex(span.first),
        last: LogIndex(span.last),
        fingerprint: span.fingerprint,
        section: span.section,
    }
}
