//! JSON to protobuf and back, by the descriptors of `proto/`. Names stay as they are written there; unknown ones are passed over.

use crate::metrics::{Method, Shape};
use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MethodDescriptor, SerializeOptions};
use std::sync::LazyLock;
use tonic::Status;

/// By [`Method`].
static METHODS: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(&include_bytes!(concat!(env!("OUT_DIR"), "/descriptors"))[..])
        .expect("the build has made them");
    let find = |method: Method| {
        pool.get_service_by_name(method.service())?.methods().find(|each| each.name() == method.name())
    };
    Method::all().map(|method| find(method).expect("each method stands in proto/")).collect()
});

/// A request as gRPC has it: behind a flag and its length.
pub(crate) fn request(method: Method, object: &[u8]) -> Result<Bytes, Status> {
    let (kind, options) =
        (METHODS[method as usize].input(), DeserializeOptions::new().deny_unknown_fields(false));
    let message = DynamicMessage::deserialize_with_options(
        kind,
        &mut serde_json::Deserializer::from_slice(object),
        &options,
    );
    let message =
        message.map_err(|error| Status::invalid_argument(format!("proto: {error}")))?.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    Ok([&[0][..], &length.to_be_bytes(), &message].concat().into())
}

pub(super) fn of_reply(method: Method, message: Bytes) -> Result<Vec<u8>, Status> {
    let (before, behind) = if method.shape() == Shape::Unary { ("", "") } else { ("{\"result\":", "}\n") };
    let message = DynamicMessage::decode(METHODS[method as usize].output(), message)
        .map_err(|error| Status::internal(error.to_string()))?;
    // the hash of an empty store is 0 here, and scripts expect one
    let is_hash = matches!(method, Method::Hash | Method::HashKv);
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(!is_hash);
    let mut out = Vec::from(before);
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut out), &options)
        .map_err(|error| Status::internal(error.to_string()))?;
    out.extend(behind.bytes());
    Ok(out)
}

pub(super) fn of_status(status: &Status, shape: Shape) -> Bytes {
    let error = serde_json::json!({ "code": status.code() as i32, "message": status.message() });
    if shape == Shape::Unary { error.to_string() } else { format!("{{\"error\":{error}}}\n") }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb as pb;

    #[test]
    fn what_etcd_takes_is_taken() {
        let read = |field: &str| {
            request(Method::Range, format!("{{{field}}}").as_bytes())
                .ok()
                .map(|bytes| pb::RangeRequest::decode(&bytes[5..]).unwrap())
        };
        let none = pb::RangeRequest::default;
        for (fields, meant) in [
            (
                &[r#""limit":100"#, r#""limit":"100""#, r#""limit":1e2"#, r#""limit":100.0"#][..],
                Some(pb::RangeRequest { limit: 100, ..none() }),
            ),
            (
                &[r#""range_end":"+/8=""#, r#""rangeEnd":"-_8""#],
                Some(pb::RangeRequest { range_end: vec![0xfb, 0xff].into(), ..none() }),
            ),
            (
                &[r#""sort_order":"DESCEND""#, r#""sortOrder":2"#],
                Some(pb::RangeRequest { sort_order: 2, ..none() }),
            ),
            (&[r#""key":null"#, r#""other":[{}]"#, r#""sort_order":"x""#], Some(none())),
            (&[r#""limit":1.5"#, r#""limit":"""#, r#""keys_only":"true""#, r#""key":"!""#, r#""key""#], None),
        ] {
            fields.iter().for_each(|field| assert_eq!(read(field), meant, "{field}"));
        }
    }

    #[test]
    fn each_field_of_each_rpc_refuses_what_is_not_of_its_kind() {
        for method in Method::all() {
            for field in METHODS[method as usize].input().fields() {
                for value in ["[[]]", "0.5", "1e400", "99999999999999999999", "\"\\ud800\""] {
                    let refused = request(method, format!("{{\"{}\":{value}}}", field.name()).as_bytes());
                    assert_eq!(
                        refused.map_err(|status| status.code()),
                        Err(tonic::Code::InvalidArgument),
                        "{} {value}",
                        field.full_name()
                    );
                }
            }
        }
        let deep = "{\"success\":[{\"request_txn\":".repeat(10_000) + "{}" + &"}]}".repeat(10_000);
        assert!(request(Method::Txn, deep.as_bytes()).unwrap_err().message().contains("recursion"));
    }
}
