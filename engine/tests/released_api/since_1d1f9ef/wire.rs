//! The codec of the wire protocol.

use ringlite::wire::{
    self, ClusterFormat, DumpFile, FrameHeader, MemberEntry, Password, Principal, Request,
    Response, ServerEntry, TypeCode, WireError,
};
use ringlite::{RowBatch, Value};

type Encoded = Result<(), WireError>;
type Around = Result<(Vec<u8>, Vec<u8>), WireError>;

const _: fn(&mut Vec<u8>, u32, u32, &[Value]) -> Encoded = wire::encode_execute;
const _: fn(&mut Vec<u8>, u32, u32, &[Value]) -> Encoded = wire::encode_query;
const _: fn(&mut Vec<u8>, u64, &str, &[Value]) -> Encoded = wire::encode_execute_sql;
const _: fn(&RowBatch, &mut Vec<u8>) -> Encoded = wire::encode_rows;
const _: fn(&str, u64) -> Around = wire::dump_around;
const _: fn(ClusterFormat, &[u8]) -> Result<Vec<ServerEntry>, WireError> = wire::decode_servers;
const _: fn(u8, u8, &[u8]) -> Result<Response, WireError> = Response::decode;
const _: fn(&Response, &mut Vec<u8>) -> Encoded = Response::encode;
const _: fn(u8) -> Option<TypeCode> = TypeCode::from_code;

#[test]
fn a_request_is_encoded_and_decoded() {
    let mut message = Vec::new();
    wire::encode_query_sql(&mut message, 0_u64, "SELECT ?", &[Value::Integer(1)]).unwrap();
    let (header, body) = message.split_at(wire::FRAME_HEADER_BYTES);
    let header = FrameHeader::parse(header.try_into().unwrap());
    assert_eq!(header.body_bytes(wire::BODY_BYTES_MAX).unwrap(), body.len());
    let request = Request::decode(header.kind, header.schema, body).unwrap();
    let mut again = Vec::new();
    request.encode(&mut again).unwrap();
    assert_eq!(again, message);
}

#[test]
fn constants_keep_their_values() {
    assert_eq!(wire::PROTOCOL_VERSION, 1_u64);
    assert_eq!(wire::PROTOCOL_LEGACY, 0x8610_4dd7_6043_3fe5_u64);
    assert_eq!(wire::WORD_BYTES, 8_usize);
    assert_eq!(wire::PARAMETERS_MAX, 32_766_usize);
    assert_eq!(wire::FRAME_BYTES_MAX, 0xffff_fff8_u64);
    assert_eq!(wire::VFS_NAME, "volatile");
    let number = |format| match format {
        ClusterFormat::WithoutRoles => 0,
        ClusterFormat::WithRoles => 1,
    };
    assert_eq!(number(ClusterFormat::default()), 1);
}

#[test]
fn structs_and_variants_keep_their_fields() {
    let name = || "ada".to_owned();
    let member = MemberEntry {
        id: 1_u64,
        incarnation: 2_u64,
        address: name(),
    };
    assert_eq!(member.clone(), member);
    let file = DumpFile {
        name: name(),
        bytes: vec![0_u8; 8],
    };
    assert_eq!(file.clone(), file);
    assert!(!format!("{:?}", Password(name())).contains("ada"));
    assert_ne!(Principal::Node, Principal::Stranger);
    let user = Principal::User {
        name: name(),
        id: 1_i64,
    };
    assert_ne!(Principal::Certificate { name: name() }, user);
}
