//! Fuzzes a peer's repair requests and the scrub's state file.

use super::record::Record;
use super::scrub::decode_hex;
use super::wire;
use holdfast_proto::repair::{BlockRequest, ExamineRequest, MendAnswer, MendRequest, ValueRequest};
use holdfast_replicator::NodeId;
use prost::Message as _;

pub(in super::super) fn requests(data: &[u8]) {
    if let Ok(request) = MendRequest::decode(data) {
        let id = |_: &str| Some(NodeId(2));
        if let Ok(order) = wire::decode(&request, id) {
            let again = wire::decode(&wire::encode(order.clone(), |node| node.to_string()), id);
            assert_eq!(again.ok(), Some(order));
        }
        assert_eq!(MendRequest::decode(&request.encode_to_vec()[..]), Ok(request));
    }
    let _ = BlockRequest::decode(data);
    let _ = ExamineRequest::decode(data);
    let _ = ValueRequest::decode(data);
    let _ = MendAnswer::decode(data);
}

pub fn scrub_record(data: &[u8]) {
    let Ok(record) = serde_json::from_slice::<Record>(data) else {
        return;
    };
    let text = serde_json::to_vec(&record).expect("plain numbers and texts");
    assert_eq!(serde_json::from_slice::<Record>(&text).ok(), Some(record.clone()));
    if let Some(next) = record.next {
        let _ = decode_hex(&next);
    }
}
